/** What the commands about a whole node need from its covered folders. None of it needs the agent. */

import { exists } from "../../../runtime/lib/files.ts";
import { CoverTransitions } from "../../../runtime/covers/transitions.ts";
import { CoverStore, locationOf } from "../../../runtime/covers/cover_store.ts";
import { adviseEndOfHome, RELEASE_FOLDERS } from "../../spec/advice.ts";
import { originalText } from "../../spec/home/home_text.ts";
import { CoverMounts } from "../../../runtime/covers/mod.ts";

export { blockAtBoot, endLeftJobs } from "../../../runtime/covers/systemd.ts";

/** Returns why a node must keep its agent and its data directory, with the ways out; undefined if no folder is covered there. */
export async function coversObstacle(dataDir: string): Promise<string | undefined> {
  const taken = (await new CoverStore(dataDir).list()).filter(({ isTaken, original }) => isTaken || original);
  if (taken.length === 0) return undefined;
  const paths = taken.map((cover) => `${locationOf(cover)} (${cover.application})`).join(", ");
  return `this node has managed directories: ${paths}; ${
    adviseEndOfHome("it")
  }; without the project or an agent, ${RELEASE_FOLDERS}`;
}

/** Ends all covered folders, and leaves their data in the volumes. Yields a sentence for each. */
export async function* releaseCovers(dataDir: string): AsyncGenerator<string> {
  const store = new CoverStore(dataDir);
  const transitions = new CoverTransitions(new CoverMounts(dataDir));
  for (const cover of await store.list()) {
    await transitions.end(cover.id, "nothing");
    const state = cover.isMountPoint
      ? "shows the outdated files from before its conversion again"
      : "is removed";
    if (cover.isTaken) yield `${locationOf(cover)} ${state}; its data stays in the volume ${cover.volume}`;
    if (cover.original && await exists(cover.original)) yield* originalText(cover);
  }
}
