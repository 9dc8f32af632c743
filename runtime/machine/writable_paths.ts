import { Allowlist } from "../access/allowlist.ts";
import { locationOf, ManagedDirectoryStore } from "../managed_directories/store.ts";
import { type WritablePath, WriteHistory } from "../access/write_history.ts";

/**
 * Returns every path of a node that a workload can write now, or could write earlier. A workload gets a host path only through the
 * allowlist or a managed directory, so the list depends on no application, and needs no running agent.
 */
export async function writablePathsOf(dataDir: string): Promise<WritablePath[]> {
  // Read the allowlist of host paths before the history of formerly writable paths. A path is added to the
  // history before it is removed from the allowlist, so this order misses no path.
  const allowed = new Allowlist({ dataDir }).writablePaths();
  const managed = (await new ManagedDirectoryStore(dataDir).list()).filter(({ isTaken }) => isTaken);
  const volumes = [`${await Deno.realPath(dataDir)}/volumes`, ...managed.map(locationOf)];
  return [
    ...allowed,
    ...volumes.map((path) => ({ path, fileId: "", hasUnknownWriters: true })),
    ...new WriteHistory(dataDir).list(),
  ];
}
