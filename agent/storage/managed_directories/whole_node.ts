/**
 * Operations on all managed directories of a node, for the commands that affect a whole node. None of them
 * needs the agent.
 */

import { exists } from "../../../runtime/lib/files.ts";
import { ManagedDirectoryTransitions } from "../../../runtime/managed_directories/transitions.ts";
import { locationOf, ManagedDirectoryStore } from "../../../runtime/managed_directories/store.ts";
import { adviseEndOfHome, RELEASE_DIRECTORIES } from "../../spec/advice.ts";
import { oldDirectoryText } from "../../spec/home/home_text.ts";
import { ManagedMounts } from "../../../runtime/managed_directories/mod.ts";

export { blockAtBoot, endLeftJobs } from "../../../runtime/managed_directories/systemd.ts";

/**
 * Returns why a node must keep its agent and its data directory, with possible remedies. Returns undefined if
 * the node has no managed directories.
 */
export async function managedDirectoriesBlocker(dataDir: string): Promise<string | undefined> {
  const taken = (await new ManagedDirectoryStore(dataDir).list()).filter(({ isTaken, original }) =>
    isTaken || original
  );
  if (taken.length === 0) return undefined;
  const paths = taken.map((managed) => `${locationOf(managed)} (${managed.application})`).join(", ");
  return `this node has managed directories: ${paths}; ${
    adviseEndOfHome("it")
  }; without the project or an agent, ${RELEASE_DIRECTORIES}`;
}

/**
 * Unmounts the volumes from all managed directories and stops managing those paths. The data stays in the
 * volumes. Yields a message for each directory.
 */
export async function* releaseManagedDirectories(dataDir: string): AsyncGenerator<string> {
  const store = new ManagedDirectoryStore(dataDir);
  const transitions = new ManagedDirectoryTransitions(new ManagedMounts(dataDir));
  for (const managed of await store.list()) {
    await transitions.end(managed.id, "nothing");
    const state = managed.isMountPoint
      ? "shows the outdated files from before its conversion again"
      : "is removed";
    if (managed.isTaken) {
      yield `${locationOf(managed)} ${state}; its data stays in the volume ${managed.volume}`;
    }
    if (managed.original && await exists(managed.original)) yield* oldDirectoryText(managed);
  }
}
