import type { AppHome, HomeFolderState } from "../../proto/gen/hypercore/v1/home_pb.ts";

/** Returns what `apps` and `check` say about a folder in place: where its files are, and its original. */
export function homeFolderText({ folder, absence }: HomeFolderState, { node, isLost }: AppHome): string {
  const { path, original } = folder!;
  const state = absence === "" ? "has the live files" : `is unavailable: ${absence}`;
  const rest = original === "" || isLost
    ? ""
    : `; the original from before the move is ${original}, which you can delete once you have checked the data`;
  return `${path} on ${node} ${state}${rest}`;
}
