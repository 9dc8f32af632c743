import type { HomeTie } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppHome, HomeFolder, HomeFolderState } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";

/**
 * Returns the text that `apps` and `check` print about a managed directory: whether it currently shows the
 * volume's files, and where the directory that it replaced is kept.
 */
export function homeDirectoryText({ folder, absence }: HomeFolderState, { node, isLost }: AppHome): string {
  const { path, original, lateChanges } = folder!;
  const state = absence === "" ? "has the live files" : `is unavailable: ${absence}`;
  const advice = absence === "" ? ", which you can delete once you have checked the data" : "";
  const rest = lateChanges.length > 0 && !isLost
    ? `; ${lateChangesText(folder!, node)}`
    : original === "" || isLost
    ? ""
    : `; the old directory from before the conversion is ${original}${advice}`;
  return `${path} on ${node} ${state}${rest}`;
}

/**
 * Describes what programs on `node` changed in a host directory after it had been copied into its volume: how
 * much changed, where the changes are, and how to list them.
 */
export function lateChangesText(
  directory: Pick<HomeFolder, "path" | "original" | "lateChanges"> & {
    lateEdits?: { files: number; directories: number; list: string };
  },
  node: string,
): string {
  const { path, original, lateChanges, lateEdits } = directory;
  const examples = lateChanges.map((each) => JSON.stringify(each)).join(", ");
  const location = original === ""
    ? `on the file system below the mount at ${path}, which you can mount at a second path`
    : `in the old directory ${original}`;
  const listing = lateEdits
    ? `. To list them all, run this as root on ${node}: ${commandLine`cat ${lateEdits.list}`}`
    : "";
  return `${
    lateEdits ? amountText(lateEdits) : "files"
  } changed in ${path} after it was copied, such as ${examples}. ` +
    `The services do not have these changes. They are ${location}; copy over what you need${listing}`;
}

function amountText({ files, directories }: { files: number; directories: number }): string {
  return [
    ...files > 0 ? [`${files} ${files === 1 ? "file" : "files"}`] : [],
    ...directories > 0 ? [`${directories} ${directories === 1 ? "directory" : "directories"}`] : [],
  ].join(" and ");
}

/**
 * Returns a sentence that says where the old directory is kept, which was at this path before it became a
 * managed directory. Returns no sentence if it was deleted. This is printed when a path stops being a managed
 * directory, because nothing records that location afterwards.
 */
export function oldDirectoryText({ path, original }: { path: string; original?: string }): string[] {
  return original ? [`the old directory of ${path} from before the conversion stays at ${original}`] : [];
}

/**
 * Returns the message that says why a workload cannot leave the node with its application's project directory
 * (the home node).
 */
export function tieText({ node, reason }: HomeTie): string {
  return `it stays on ${node}, because ${reason}`;
}

/**
 * Advice for error messages about a workload that cannot leave its home node, because a setting in the
 * Compose file refers to something on that machine.
 */
export const HOW_TO_UNTIE =
  "remove that from the Compose file, or choose the nodes that provide the same with deploy.placement.constraints";
