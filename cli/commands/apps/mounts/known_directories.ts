/** Looks up what the cluster and this node have recorded about a project's host directories. */

import { AppService, type GetFoldersResponse } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import { type Api, connectApi } from "../../../client/mod.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { checkoutCommand } from "../../../../agent/spec/advice.ts";
import { rootAccess } from "../deployment/root.ts";

/** Fetches what the cluster has recorded about a project's directories and home node. */
export function knownDirectories(
  { application }: ComposeApplication,
  { api, action }: { api: Api; action: string },
): Promise<GetFoldersResponse> {
  return api.client(AppService).getFolders({ application: application.name }).catch(api.failure(action));
}

/**
 * Reads a project. If an interrupted command left directories half converted to managed directories, lets the
 * agent finish the conversion, and reads the project again.
 */
export async function readSettled(
  read: () => Promise<ComposeApplication>,
  { options, io }: Pick<Deployment, "options" | "io">,
): Promise<ComposeApplication> {
  const project = await read();
  const application = project.application.name;
  const managedDirectories = await rootAccess({ project, options, io })?.managedDirectories() ?? [];
  if (managedDirectories.every(({ isTaken }) => isTaken)) return project;
  const api = connectApi(options, io);
  await api.client(CoverService).settle({ application, awaitsInspection: true }, { timeoutMs: 0 })
    .catch(api.failure(`Cannot deploy "${application}"`));
  return await read();
}

/**
 * Throws {@linkcode CommandError} if the path of a managed directory does not show the files that the
 * services would get, for example because the volume is not mounted there.
 */
export async function requireLivePaths(
  deployment: Pick<Deployment, "project" | "known" | "options" | "action" | "io">,
): Promise<void> {
  const { project, known, options, action } = deployment;
  const refuse = (reason: string) => new CommandError(printable(`${action}: ${reason}`, Infinity));
  const managed = known.folders?.volumes ?? [];
  if (options.inPlace === false && managed.length > 0) {
    throw refuse(
      `${
        managed[0].path
      } is a managed directory; before you use --no-in-place, make it a plain directory with "hypercore down --to-docker"`,
    );
  }
  const root = rootAccess(deployment);
  if (root === undefined) return;
  for (const { path, mountPath } of await root.strayPaths()) {
    const reason = mountPath === path
      ? "its disk is missing or another mount hides it; fix that"
      : `they were renamed to ${mountPath}; rename them back`;
    throw refuse(`${path} no longer shows the application's live files, because ${reason}, and try again`);
  }
  const mounted = (await root.managedDirectories()).filter(({ isTaken }) => isTaken).map(({ volume }) =>
    volume
  );
  const bare = managed.find(({ volume }) => !mounted.includes(volume));
  // Report a managed directory whose volume is not mounted, unless another node is the application's home
  // node. The volume is mounted only on the home node, which has the project directory.
  if (bare === undefined || (known.home && known.folders?.home?.nodeId !== known.nodeId)) return;
  throw refuse(
    `the files of ${bare.path} are in the volume ${bare.volume}, which is not mounted there; ` +
      `mount it with ${checkoutCommand(project.application.name, known.folders?.home)}`,
  );
}
