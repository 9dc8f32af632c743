import type { HomeTie } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppHome, HomeFolderState } from "../../../proto/gen/hypercore/v1/home_pb.ts";

/** Returns what `apps` and `check` say about a covered folder: where its files are, and its original. */
export function homeFolderText({ folder, absence }: HomeFolderState, { node, isLost }: AppHome): string {
  const { path, original, lateChanges } = folder!;
  const state = absence === "" ? "has the live files" : `is unavailable: ${absence}`;
  const advice = absence === "" ? ", which you can delete once you have checked the data" : "";
  const rest = lateChanges.length > 0 && !isLost
    ? `; ${lateChangesText(folder!)}`
    : original === "" || isLost
    ? ""
    : `; the original from before the move is ${original}${advice}`;
  return `${path} on ${node} ${state}${rest}`;
}

/** Names the files that programs of the machine wrote between a folder's copy and its cover. */
export function lateChangesText(
  { path, original, lateChanges }: { path: string; original: string; lateChanges: readonly string[] },
): string {
  return `files such as ${
    lateChanges.map((each) => JSON.stringify(each)).join(", ")
  } changed after ${path} was copied, and may be only in ` +
    `${original || "the file system below that mount"}; copy them over if you need them`;
}

/** Returns the sentence that names the original when its place ends, after which nothing remembers it; none if it is deleted. */
export function originalText({ path, original }: { path: string; original?: string }): string[] {
  return original ? [`the original of ${path} from before the move stays at ${original}`] : [];
}

/** Says why a workload cannot leave its home. */
export function tieText({ node, reason }: HomeTie): string {
  return `it stays on ${node}, because ${reason}`;
}

/** The ways out of a tie to a home, for messages. */
export const HOW_TO_UNTIE =
  "remove that from the Compose file, or choose the nodes that provide the same with deploy.placement.constraints";
