import { resolve } from "node:path";
import { howToSave, unprotectedPaths } from "../../../../agent/spec/directories.ts";
import { OffsiteService } from "../../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { someOf } from "../../../../runtime/lib/wording/repeats.ts";
import { realPath } from "../../../compose/external_access.ts";
import { isConfirmed } from "../../../input.ts";
import { printable } from "../../../output/mod.ts";
import { type BackupFields, parseBackupPolicy } from "../../../parse/backup.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { protectionOf } from "../deployment/protection.ts";

const OFFERED = "every=1h";

/**
 * Offers to enable `--backup` if offsite backups would miss a path that a service writes. Returns the backup
 * policy if the user accepts. Asks once per path, and only at a terminal. With `--yes`, prints a warning that
 * suggests the flag instead.
 */
export async function offerBackup(deployment: Deployment): Promise<BackupFields | undefined> {
  const { project: { application }, known, options, isInPlace, isDryRun, action, notes, api, io } =
    deployment;
  if (!isInPlace) return undefined;
  const settled = [
    ...[...known.folders?.volumes ?? [], ...known.shared].map(({ path }) => path),
    ...known.folders?.excluded ?? [],
    ...(options.excludeFolder ?? []).map((path) => resolve(io.cwd(), path)),
  ];
  const paths = unprotectedPaths(application.services, settled).map(realPath);
  if (paths.length === 0) return undefined;
  const { target, unprotected } = await api.client(OffsiteService).status({}).catch(api.failure(action));
  if (target === "") return undefined;
  const { copies, hasBackup } = await protectionOf(application, deployment);
  const isDeclared = application.services.some(({ template }) =>
    template.backup || template.volumeCopies > 1
  );
  if (copies > 0 || hasBackup || isDeclared) return undefined;
  const lack = `offsite backups do not include ${printable(someOf(paths), Infinity)}`;
  const isNew = paths.some((path) => !unprotected.some((each) => each.path === path));
  if (isNew && io.stdinIsTerminal && !options.yes && !isDryRun) {
    if (await isConfirmed(`The ${lack}. Add --backup ${OFFERED}?`, io)) return parseBackupPolicy(OFFERED);
  }
  await notes.print([{ kind: "warning", text: `${lack}; ${howToSave(printable(paths[0], Infinity))}` }]);
}
