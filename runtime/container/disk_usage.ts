import { statfs } from "node:fs/promises";
import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { NO_TIMEOUT } from "../containerd/client.ts";
import { isNotFound } from "../containerd/errors.ts";
import { cgroupHierarchies } from "../kernel/cgroups.ts";
import {
  type DiskAmount,
  diskLevelOf,
  type DiskLevels,
  type DiskUsage,
  sumOf,
} from "../kernel/disk_level.ts";
import { readIfThere } from "../kernel/kernel_files.ts";
import { allDone } from "../lib/async.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { snapshotLayers } from "../oci/rootfs.ts";
import { mountsOf } from "../volumes/container_mounts.ts";
import { imageUsage, treeUsage } from "../volumes/file_tools.ts";
import { VOLUMES_DIR } from "../volumes/mod.ts";
import { type EngineContext, snapshotKey } from "./context.ts";
import { decodeJson, type EngineRecord } from "./record.ts";
import { originalSpec } from "./task_namespace.ts";

/** Maximum number of file descriptors per container that are checked for deleted files. */
export const MAX_EXAMINED_FILES = 16_384;
/** Unit of a file's `blocks` in stat(2), in bytes. */
const BLOCK_BYTES = 512;
/**
 * Magic numbers by which statfs(2) identifies tmpfs and hugetlbfs. These in-memory file systems hold memfds
 * and the files in /dev/shm.
 */
const MEMORY_MAGICS = [0x01021994, 0x958458f6];

type UsageContext = Pick<EngineContext, "client" | "snapshotter" | "mounts" | "specs" | "vms" | "io" | "log">;

/**
 * Returns the disk space and inodes that a container uses on the node, including deleted files that its
 * processes still have open.
 *
 * Throws `unavailable` while one of the container's mirrored volumes is not mounted. Otherwise the volume
 * would count as empty, and the usage would seem to jump when the volume is mounted again.
 */
export async function diskUsage(
  context: UsageContext,
  { container: { id, spec }, record }: { container: Container; record: Pick<EngineRecord, "options" | "vm"> },
  signal?: AbortSignal,
): Promise<DiskUsage> {
  const { mounts, specs, io } = context;
  const hasOwnDisk = record.options.diskBytes !== undefined;
  const paths = mounts.writableVolumes(mountsOf(originalSpec(decodeJson(spec!) as Record<string, unknown>)));
  await mounts.requireMounted(paths);
  const images = await Promise.all(paths.map(imageUsage));
  const isPlain = (_: unknown, index: number) => images[index] === undefined;
  const [layer, plain, files, deleted, vmDisk] = await allDone([
    hasOwnDisk ? sumOf() : layerUsage(context, id, signal),
    treeUsage(paths.filter(isPlain), signal),
    Promise.all([io.logPath(id), ...specs.files(id)].map(statIfThere)),
    processIds(context.client.namespace, id).then(deletedFiles),
    record.vm && statIfThere(context.vms.diskPath(id)),
  ]);
  await mounts.requireMounted(paths);
  const devices = (await Promise.all(paths.map(statIfThere))).map((stat) => stat?.dev);
  const inLayer = deleted.filter(({ dev, isInMemory }) =>
    !hasOwnDisk && !isInMemory && !devices.includes(dev)
  );
  const inVolumes = deleted.filter(({ dev }) => devices.filter(isPlain).includes(dev));
  return {
    layer: sumOf(layer, amountOf(inLayer), amountOf(vmDisk ? [vmDisk] : [])),
    volumes: sumOf(plain, amountOf(inVolumes), ...images.filter((usage) => usage !== undefined)),
    other: amountOf(files.filter((stat) => stat !== undefined)),
  };
}

async function layerUsage(context: UsageContext, id: string, signal?: AbortSignal): Promise<DiskAmount> {
  const { client, snapshotter, log } = context;
  const request = { snapshotter, key: snapshotKey(id) };
  try {
    const { size, inodes } = await client.snapshots.usage(request, { signal, timeoutMs: NO_TIMEOUT });
    return { bytes: Number(size), inodes: Number(inodes) };
  } catch (error) {
    // containerd cannot measure a layer if a file disappears during its scan, or if a path is very long. Fall
    // back to `du` then, but not if the layer is missing or containerd is unreachable.
    const isAbsent = isNotFound(error) || error instanceof RuntimeError && error.code === "unavailable";
    if (isAbsent || signal?.aborted) throw error;
    const [top] = snapshotLayers((await client.snapshots.mounts(request, { signal })).mounts) ?? [];
    if (top === undefined) throw error;
    log.debug("containerd cannot measure a layer, using du", { id, reason: reasonOf(error).slice(0, 256) });
    return await treeUsage([top], signal);
  }
}

/** The node's file systems to which containers write. */
export class NodeDisks {
  readonly #context: Pick<EngineContext, "client" | "snapshotter">;
  readonly #dataDir: string;
  /**
   * Names and paths of the directories for writable layers and volumes that are not on the same file system
   * as the agent's data directory. Undefined until they have been looked up.
   */
  #apart?: [name: string, path: string][];

  constructor(context: Pick<EngineContext, "client" | "snapshotter">, dataDir: string) {
    this.#context = context;
    this.#dataDir = dataDir;
  }

  async levels(): Promise<DiskLevels> {
    this.#apart ??= await this.#findApart();
    const levels = this.#apart.map(async ([name, path]) => [name, await diskLevelOf(path)]);
    return { ...Object.fromEntries(await Promise.all(levels)), data: await diskLevelOf(this.#dataDir) };
  }

  async #findApart(): Promise<[name: string, path: string][]> {
    const { dev } = await Deno.stat(this.#dataDir);
    const dirs = Object.entries({
      layers: await this.#findLayers(),
      volumes: `${this.#dataDir}/${VOLUMES_DIR}`,
    });
    const stats = await Promise.all(dirs.map(([, path]) => statIfThere(path)));
    return dirs.filter((_, index) => (stats[index]?.dev ?? dev) !== dev);
  }

  /**
   * Returns the snapshotter's root directory. The agent cannot access that directory if containerd runs in a
   * container.
   */
  async #findLayers(): Promise<string> {
    const { client, snapshotter } = this.#context;
    const filters = [`type==io.containerd.snapshotter.v1,id==${snapshotter}`];
    const { plugins } = await client.introspection.plugins({ filters });
    return plugins[0]?.exports.root ?? "";
  }
}

/**
 * Returns the pids of a container's processes, from its cgroup. Asking containerd would run the OCI runtime,
 * which can fail or hang.
 */
async function processIds(namespace: string, id: string): Promise<number[]> {
  for (const hierarchy of await cgroupHierarchies()) {
    const pids = (await readIfThere(`${hierarchy}/${namespace}/${id}/cgroup.procs`)).match(/\d+/g);
    if (pids !== null) return pids.map(Number);
  }
  return [];
}

/** A deleted file that a process has open. */
export interface DeletedFile extends Pick<Deno.FileInfo, "dev" | "blocks"> {
  isInMemory: boolean;
}

/** Returns the deleted files that the processes have open, without duplicates. */
export async function deletedFiles(pids: readonly number[]): Promise<DeletedFile[]> {
  const found = new Map<string, DeletedFile>();
  let examined = 0;
  for (const pid of pids) {
    try {
      for await (const { name } of Deno.readDir(`/proc/${pid}/fd`)) {
        if (++examined > MAX_EXAMINED_FILES) break;
        const path = `/proc/${pid}/fd/${name}`;
        // Detect a deleted file by its link count. The target of the link in /proc cannot be read if it is
        // very long.
        const stat = await statIfThere(path);
        if (stat === undefined || !stat.isFile || stat.nlink !== 0) continue;
        const isInMemory = await statfs(path).then(({ type }) => MEMORY_MAGICS.includes(type), () => true); // statfs fails if the process has closed the file meanwhile
        found.set(`${stat.dev} ${stat.ino}`, { dev: stat.dev, blocks: stat.blocks, isInMemory });
      }
    } catch (error) {
      // NotFound means that the process has exited.
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
  }
  return [...found.values()];
}

function amountOf(files: readonly Pick<Deno.FileInfo, "blocks">[]): DiskAmount {
  return {
    bytes: files.reduce((sum, { blocks }) => sum + (blocks ?? 0) * BLOCK_BYTES, 0),
    inodes: files.length,
  };
}

/**
 * Like `Deno.stat`, but returns undefined on any error, for example if a file in /proc was closed or its
 * process has exited.
 */
function statIfThere(path: string): Promise<Deno.FileInfo | undefined> {
  return Deno.stat(path).catch(() => undefined);
}
