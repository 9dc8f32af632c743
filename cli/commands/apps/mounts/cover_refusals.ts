import { commonFolder } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { PathRow } from "./decide.ts";
import { type CoverFacts, obstacleOf } from "./folders_to_cover.ts";

type Checked = Deployment & { facts: CoverFacts };

/**
 * Throws {@linkcode CommandError} if the user asked to mirror or back up a directory that this command cannot
 * convert to a managed directory.
 */
export function requireCovers(rows: readonly PathRow[], deployment: Checked): void {
  const problem = [
    ...deployment.facts.included.map((folder) => inclusionProblem(folder, { ...deployment, rows })),
    ...rows.map((row) => remoteProblem(row, deployment)),
  ].find(Boolean);
  if (problem !== undefined) throw new CommandError(printable(`${deployment.action}: ${problem}`, Infinity));
}

function inclusionProblem(
  folder: string,
  { rows, facts, known, isAtHome }: Checked & { rows: readonly PathRow[] },
): string | undefined {
  const isCovered = rows.some((row) => row.folder !== undefined && isWithin(folder, row.folder));
  if (isCovered || known.folders?.excluded.includes(folder)) return undefined;
  const reason = isAtHome
    ? obstacleOf(folder, facts) ?? "no service that has mirrors or backups mounts it or a path in it"
    : "this needs root on the node that has the directory, and does not work with --no-in-place";
  return `--include-folder cannot convert ${folder} to a managed directory: ${reason}`;
}

/**
 * Returns an error if a service with mirrors or backups would write to an unprotected host path on another
 * machine. A path that is already in use is reported only if this command has `--copies` or `--backup`.
 */
function remoteProblem(row: PathRow, { facts, known, options }: Checked): string | undefined {
  const { kind, path, mounts } = row;
  if (kind !== "real" || row.facts !== undefined || belongsToNode(path)) return undefined;
  const writer = mounts.find(({ service, isReadOnly }) =>
    !isReadOnly && facts.protectedServices.includes(service)
  );
  if (writer === undefined || commonFolder([path], facts.excluded) !== undefined) return undefined;
  const holder = known.homes.find(({ paths }) => paths.includes(path));
  if (holder !== undefined && options.copies === undefined && options.backup === undefined) return undefined;
  const way = writer.nodes === "each"
    ? "each node has its own directory at that path; use a named volume"
    : `only root on ${
      holder?.node ?? "its node"
    } can convert it to a managed directory, for a service that runs there; deploy on that node`;
  return `${writer.service} would write to ${path} without mirrors or backups, because ${way}, or accept that with --exclude-folder ${path}`;
}
