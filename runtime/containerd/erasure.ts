import { exists, syncDirectory } from "../lib/files.ts";
import { ContainerdClient } from "./client.ts";
import { ContainerdSupervisor, type ContainerdSupervisorOptions, EXTERNAL_FILE } from "./mod.ts";

/** Directory of the private containerd's database, relative to the data directory. */
const DATABASE_DIR = "containerd/root/io.containerd.metadata.v1.bolt";

const IS_SHARED = "the agent does not run that containerd itself";

/**
 * Deletes the database of the private containerd, whose unused pages still hold the variables of removed
 * containers. containerd then no longer knows its images and snapshots, although their files stay. The caller
 * must hold the agent's locks.
 *
 * Changes nothing, and returns the reason, if the database may have records that anyone still needs.
 */
export async function eraseDatabase(options: ContainerdSupervisorOptions): Promise<string | undefined> {
  const directory = `${options.dataDir}/${DATABASE_DIR}`;
  if (await exists(`${directory}/meta.db`)) {
    const obstacle = await findObstacle(options);
    if (obstacle !== undefined) return obstacle;
    await Deno.remove(`${directory}/meta.db`);
    await syncDirectory(directory);
  }
  return await exists(`${options.dataDir}/${EXTERNAL_FILE}`) ? IS_SHARED : undefined;
}

/** Asks containerd what its database contains. A private containerd is stopped afterwards. */
async function findObstacle(options: ContainerdSupervisorOptions): Promise<string | undefined> {
  await using supervisor = new ContainerdSupervisor(options);
  const { socket, isPrivate } = await supervisor.start();
  if (!isPrivate) return IS_SHARED;
  await using client = new ContainerdClient({ socket, namespace: options.namespace });
  const { namespaces } = await client.namespaces.list({});
  const foreign = namespaces.find(({ name }) => name !== options.namespace);
  if (foreign !== undefined) return `another program has created the namespace "${foreign.name}" in it`;
  const { containers } = await client.containers.list({});
  return containers.length > 0 ? `it still has the container "${containers[0].id}"` : undefined;
}
