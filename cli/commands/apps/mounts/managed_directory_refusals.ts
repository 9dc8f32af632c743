import { commonDirectory } from "../../../../agent/spec/directories.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { PathRow } from "./decide.ts";
import { blockerOf, type ManagedDirectoryFacts } from "./directories_to_manage.ts";

type Checked = Deployment & { facts: ManagedDirectoryFacts };

/**
 * Throws {@linkcode CommandError} if the user asked to mirror or back up a directory that this command cannot
 * convert to a managed directory.
 */
export function requireManageable(rows: readonly PathRow[], deployment: Checked): void {
  const problem = [
    ...deployment.facts.included.map((directory) => inclusionProblem(directory, { ...deployment, rows })),
    ...rows.map((row) => remoteProblem(row, deployment)),
  ].find(Boolean);
  if (problem !== undefined) throw new CommandError(printable(`${deployment.action}: ${problem}`, Infinity));
}

function inclusionProblem(
  directory: string,
  { rows, facts, known, isInPlace }: Checked & { rows: readonly PathRow[] },
): string | undefined {
  const isManaged = rows.some((row) => row.folder !== undefined && isWithin(directory, row.folder));
  if (isManaged || known.folders?.excluded.includes(directory)) return undefined;
  const reason = isInPlace
    ? blockerOf(directory, facts) ?? "no service that has mirrors or backups mounts it or a path in it"
    : "this needs root on the node that has the directory, and does not work with --no-in-place";
  return `--include-folder cannot convert ${directory} to a managed directory: ${reason}`;
}

/**
 * For a deployment from another machine, returns an error if a service that has mirrors or backups would
 * write to a host path that gets neither. If the path is already in use, returns the error only if the
 * command has `--copies` or `--backup`.
 */
function remoteProblem(row: PathRow, { facts, known, options }: Checked): string | undefined {
  const { kind, path, mounts } = row;
  if (kind !== "real" || row.facts !== undefined || belongsToNode(path)) return undefined;
  const writer = mounts.find(({ service, isReadOnly }) =>
    !isReadOnly && facts.protectedServices.includes(service)
  );
  if (writer === undefined || commonDirectory([path], facts.excluded) !== undefined) return undefined;
  const holder = known.homes.find(({ paths }) => paths.includes(path));
  if (holder !== undefined && options.copies === undefined && options.backup === undefined) return undefined;
  const way = writer.nodes === "each"
    ? "each node has its own directory at that path; use a named volume"
    : `only root on ${
      holder?.node ?? "its node"
    } can convert it to a managed directory, for a service that runs there; deploy on that node`;
  return `${writer.service} would write to ${path} without mirrors or backups, because ${way}, or accept that with ${commandLine`--exclude-folder ${path}`}`;
}
