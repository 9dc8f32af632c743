import { statfs } from "node:fs/promises";
import type { ContainerMount } from "../../runtime/engine.ts";
import { RuntimeError } from "../../runtime/errors.ts";
import type { Log } from "../../runtime/log.ts";
import { reasonOf } from "../../runtime/reason.ts";
import { isAnonymous } from "../../runtime/volumes/names.ts";
import { volumeSize } from "../../runtime/volumes/volume_size.ts";
import { TakenVolumes } from "../../runtime/volumes/taken_volumes.ts";
import type { StoredVolume, VolumeStore } from "../../runtime/volumes/volume_store.ts";
import { volumeNames } from "./mounts.ts";
import type { VolumeHolder, VolumeRecords } from "./volume_records.ts";
import { makeDirectory } from "../../runtime/sync_path.ts";

/** Dependencies of {@linkcode NodeVolumes}. */
export interface NodeVolumesParts {
  store: VolumeStore;
  nodeId: string;
  nodeName: string;
  /** Directories of this node that workloads can bind-mount, including their subdirectories. */
  allowedDirs: readonly string[];
  /** Fraction of the disk that must stay free when volumes are copied to this node. */
  diskReserve: number;
  nowMs: () => number;
  log: Log;
}

/** Information about the cluster that {@linkcode NodeVolumes} needs. */
export interface VolumeCluster {
  records: VolumeRecords;
  /** Returns the reason why this node may not know all volumes of the cluster; undefined if it knows them all. */
  uncertainty(): string | undefined;
  /** Asks other members whether a volume with this name can be created. Returns the reason if it cannot. */
  objection(name: string): Promise<string | undefined>;
  /** Reports whether a member is reachable. */
  isLive(nodeId: string): boolean;
}

/** Result of {@linkcode NodeVolumes.acquire}. */
export interface AcquiredMounts {
  /** The requested mounts, with symbolic links in the sources of bind mounts resolved. */
  mounts: ContainerMount[];
  /** Removes the volumes that were created for these mounts, except shared ones. Called if the workload cannot start. */
  undo(): Promise<void>;
}

/**
 * Manages the volumes of this node. Creates a new volume only if the cluster has no record of its name. Otherwise, an empty volume
 * could replace data that is on another node or was lost.
 */
export class NodeVolumes {
  /** Volumes that are copied to this node while their workloads move here. */
  readonly taken: TakenVolumes;
  readonly #parts: NodeVolumesParts;
  #cluster: VolumeCluster | undefined;

  constructor(parts: NodeVolumesParts) {
    this.#parts = parts;
    this.taken = new TakenVolumes(parts.store);
  }

  /** Registers this node's volumes in the cluster's records: adds missing records, and removes outdated ones. */
  async join(cluster: VolumeCluster): Promise<void> {
    const { store, nodeId, nowMs, log } = this.#parts;
    this.#cluster = cluster;
    const announce = async (volume: StoredVolume) => {
      try {
        await this.#announce(volume);
      } catch (error) {
        log.error("cannot announce a volume", { volume: volume.name, reason: reasonOf(error) });
      }
    };
    cluster.records.onRemoved(async ({ name, nodeId: holder }) => {
      if (holder !== nodeId) return;
      // If the volume still exists, another member has removed its record because it considered this node lost. The record is then
      // restored.
      const kept = await store.get(name).catch(() => undefined); // a removed volume
      if (kept !== undefined) await announce(kept);
    });
    await this.taken.clean(nowMs(), (name) => cluster.records.holders(name).length > 0);
    // In the background, because it may take long, or fail for files that cannot be deleted.
    const completeRemovals = await store.clean();
    completeRemovals().catch((error) =>
      log.error("cannot delete removed volumes", { reason: reasonOf(error) })
    );
    for (const volume of await store.list()) {
      if (volume.takenFrom !== undefined) continue;
      if (volume.isProvisional) {
        // The agent was killed before the workload started. The volume would block a later failover, which restores it again.
        await this.discard(volume.name);
        continue;
      }
      await announce(volume);
      await this.#forgetFormerNode(volume, cluster.records);
    }
  }

  /** Checks that this node can provide these mounts, without creating anything. Otherwise throws `precondition` with the reason. */
  async check(mounts: readonly ContainerMount[]): Promise<void> {
    for (const name of volumeNames(mounts)) await this.#find(name);
    for (const mount of mounts) if (mount.type === "bind") await this.#realPath(mount.source);
  }

  /**
   * Prepares the mounts of a workload that is about to start. Creates missing volumes, and announces them to the members. Throws
   * like {@linkcode check}.
   *
   * - `takenFrom`: source node, if the workload is moving to this node. Volumes copied from there can be used before the handover.
   * - `isShared`: reports whether another workload uses a volume too. After a failure, such volumes are kept.
   */
  async acquire(
    mounts: readonly ContainerMount[],
    { takenFrom, isShared = () => false }: { takenFrom?: string; isShared?: (name: string) => boolean } = {},
  ): Promise<AcquiredMounts> {
    const { store, nowMs } = this.#parts;
    const created: string[] = [];
    const undo = async () => {
      for (const name of created) if (!isShared(name)) await this.remove(name);
    };
    try {
      for (const name of volumeNames(mounts)) {
        if (await this.#find(name, takenFrom) !== undefined) continue;
        const objection = await this.#cluster?.objection(name);
        if (objection !== undefined) throw refusal(name, objection);
        const volume = { name, createdAtMs: nowMs(), workload: "", target: "" };
        created.push(name);
        await store.put(volume);
        await this.#announce(volume);
      }
      return { mounts: await this.resolve(mounts), undo };
    } catch (error) {
      await undo();
      throw error;
    }
  }

  /** Returns the mounts with symbolic links in the sources of bind mounts resolved. Throws `precondition` for a forbidden source. */
  resolve(mounts: readonly ContainerMount[]): Promise<ContainerMount[]> {
    return Promise.all(
      mounts.map(async (mount) =>
        mount.type === "bind" ? { ...mount, source: await this.#realPath(mount.source) } : mount
      ),
    );
  }

  /**
   * Creates a volume with data, and announces it to the members. `fill` receives a directory and writes the data to its
   * subdirectory `data`. Throws `exhausted` if the disk has no space for `sizeBytes`, because a full disk would fail the writes of all
   * workloads. Throws `precondition` if a member already has a volume with this name. The failed node whose volume is being replaced,
   * given as `replaced`, is exempt. So are other unreachable nodes, on which a failover of that volume has failed.
   */
  async create(
    volume: Pick<StoredVolume, "name" | "workload" | "target">,
    { sizeBytes = 0, fill, replaced }: {
      sizeBytes?: number;
      fill: (dir: string) => Promise<void>;
      replaced?: string;
    },
  ): Promise<void> {
    const { store, nowMs } = this.#parts;
    const { name } = volume;
    const check = async () => {
      const all = this.#cluster?.records.holders(name) ?? [];
      // Once a failover has succeeded, the replaced node is no longer recorded as a holder.
      const isReplaceable = all.some(({ nodeId }) => nodeId === replaced);
      const holders = all.filter(({ nodeId }) => {
        return nodeId !== replaced && !(isReplaceable && !this.#cluster!.isLive(nodeId));
      });
      if (holders.length > 0) throw refusal(name, dataIsOn(holders));
      const reason = this.#cluster?.uncertainty() ?? await this.#cluster?.objection(name);
      if (reason !== undefined) throw refusal(name, reason);
    };
    await check();
    await makeDirectory(store.dir, { mode: 0o700 });
    await this.#requireFree(sizeBytes, `create volume "${name}"`);
    const isProvisional = replaced !== undefined;
    await store.create({ ...volume, createdAtMs: nowMs(), isProvisional }, async (dir) => {
      await fill(dir);
      // Checked again, because another node may have created a volume with this name in the meantime.
      await check();
    });
    await this.#announce((await store.get(name))!);
  }

  /** Returns the volumes of this node; `path` is absent if the data is missing. */
  async list(): Promise<(StoredVolume & { path?: string })[]> {
    const { store, nodeId } = this.#parts;
    const stored = await store.list();
    const lost =
      this.#cluster?.records.holders().filter((holder) =>
        holder.nodeId === nodeId && !stored.some(({ name }) => name === holder.name)
      ) ?? [];
    return [
      ...stored.filter(({ takenFrom }) => takenFrom === undefined).map((volume) => ({
        ...volume,
        path: store.dataPath(volume.name),
      })),
      ...lost.map(({ name, createdAtMs }) => ({ name, createdAtMs, workload: "", target: "" })),
    ];
  }

  /** Renames a volume that no workload uses, and announces it. */
  async rename(name: string, newName: string): Promise<void> {
    const { store, nodeId } = this.#parts;
    await store.rename(name, newName);
    await this.#announce((await store.get(newName))!);
    await this.#cluster?.records.remove({ name, nodeId });
  }

  /** Deletes a volume and its data. It must not be mounted. */
  async remove(name: string): Promise<void> {
    const { store, nodeId } = this.#parts;
    // Deletes the data first. An interruption then leaves at most a record without data, which only reserves the name.
    await store.remove(name);
    await this.#cluster?.records.remove({ name, nodeId });
  }

  /** Returns the names of a workload's volumes, including those that its image declares. */
  async of({ id, mounts }: { id: string; mounts: readonly ContainerMount[] }): Promise<string[]> {
    const stored = await this.#parts.store.list();
    const anonymous = stored.filter(({ name }) => isAnonymous(name) && name.startsWith(id));
    return [...new Set([...volumeNames(mounts), ...anonymous.map(({ name }) => name)])];
  }

  // ---- Moves of workloads with their volumes.

  /** Deletes old copies from failed moves. Keeps those of undecided moves, which this node may still have to accept. */
  async removeAbandonedCopies(): Promise<void> {
    const deleteData = await this.taken.clean(this.#parts.nowMs(), () => false);
    await deleteData();
  }

  /**
   * Checks that volumes of another node can be copied here. Throws `precondition` if this node has a different volume with one of
   * the names, and `exhausted` if there is not enough free space.
   */
  async requireRoom(volumes: readonly { name: string; sizeBytes: number }[]): Promise<void> {
    const { store } = this.#parts;
    let neededBytes = 0;
    for (const { name, sizeBytes } of volumes) {
      const present = await store.get(name);
      if (present !== undefined && present.takenFrom === undefined) {
        throw refusal(name, "this node has another one with this name");
      }
      const path = await this.taken.begin(name);
      neededBytes += Math.max(0, sizeBytes - await volumeSize(path));
    }
    await this.#requireFree(neededBytes, "copy the volumes");
  }

  async #requireFree(neededBytes: number, action: string): Promise<void> {
    const { store, diskReserve } = this.#parts;
    const { bavail, blocks, bsize } = await statfs(store.dir);
    const freeBytes = bavail * bsize - diskReserve * blocks * bsize;
    if (neededBytes < freeBytes) return;
    const [needed, free] = [neededBytes, freeBytes].map((bytes) => Math.max(0, Math.ceil(bytes / 2 ** 20)));
    throw new RuntimeError(
      "exhausted",
      `Cannot ${action}: ${needed} MiB are needed, ${free} MiB are free`,
    );
  }

  /** Reports whether this node has and owns all of these volumes. */
  async areOwn(names: readonly string[]): Promise<boolean> {
    const volumes = await Promise.all(names.map((name) => this.#parts.store.get(name)));
    return names.length > 0 &&
      volumes.every((volume) => volume !== undefined && volume.takenFrom === undefined);
  }

  /**
   * Reports whether this node can take ownership of received volumes without a handover. This is the case if their sender, node
   * `from`, has failed, and the cluster's records contain no owner.
   */
  areGivenUp(names: readonly string[], from: string): boolean {
    const named = names.filter((name) => !isAnonymous(name));
    const cluster = this.#cluster;
    if (cluster === undefined || named.length === 0 || cluster.isLive(from)) return false;
    return cluster.uncertainty() === undefined &&
      named.every((name) => cluster.records.holders(name).length === 0);
  }

  /**
   * Takes ownership of volumes that node `from` has sent and handed over. Returns the names of the volumes that this node now owns.
   * Idempotent.
   */
  async accept(names: readonly string[], from: string): Promise<string[]> {
    const { store, log } = this.#parts;
    const accepted: string[] = [];
    for (const name of names) {
      if (!await this.taken.accept(name, from)) continue;
      accepted.push(name);
      await this.#announce((await store.get(name))!).catch((error) => {
        log.error("cannot announce a volume", { volume: name, reason: reasonOf(error) });
      });
    }
    return accepted;
  }

  /** Deletes a volume that another node has taken over. Its data is deleted in the background. */
  async discard(name: string): Promise<void> {
    const { store, nodeId, log } = this.#parts;
    const deleteData = await store.hide(name);
    deleteData().catch((error) =>
      log.error("cannot delete a moved volume", { name, reason: reasonOf(error) })
    );
    if (!isAnonymous(name)) await this.#cluster?.records.remove({ name, nodeId });
  }

  /**
   * Returns a volume of this node; undefined if no member has a volume with this name. Throws if the volume cannot be used on this
   * node.
   */
  async #find(name: string, takenFrom?: string): Promise<StoredVolume | undefined> {
    const { store, nodeId } = this.#parts;
    const volume = await store.get(name);
    if (volume?.takenFrom !== undefined && volume.takenFrom !== takenFrom) {
      throw refusal(name, "it is being moved to this node");
    }
    if (volume !== undefined) return volume;
    if (isAnonymous(name)) throw refusal(name, "this node does not have it");
    if (this.#cluster === undefined) throw refusal(name, "this node is joining the cluster");
    const holders = this.#cluster.records.holders(name);
    if (holders.some((holder) => holder.nodeId === nodeId)) {
      throw refusal(name, "its data is missing on this node; `volume remove --lost` allows a new, empty one");
    }
    if (holders.length > 0) throw refusal(name, dataIsOn(holders));
    const reason = this.#cluster.uncertainty();
    if (reason !== undefined) throw refusal(name, `it may exist on another node: ${reason}`);
  }

  async #announce({ name, createdAtMs }: StoredVolume): Promise<void> {
    if (isAnonymous(name) || this.#cluster === undefined) return;
    const { records } = this.#cluster;
    const { nodeId, nodeName } = this.#parts;
    // A volume that was restored on another node is not announced, because this node's copy will be renamed.
    if (records.restored(nodeId).some((each) => each.name === name)) return;
    if (!records.holders(name).some((holder) => holder.nodeId === nodeId)) {
      await records.put({ name, nodeId, nodeName, createdAtMs });
    }
  }

  /**
   * Removes outdated records that assign this volume to another node id. They exist if this node had a different id before, or if
   * its disk was in another node.
   */
  async #forgetFormerNode({ name, createdAtMs }: StoredVolume, records: VolumeRecords): Promise<void> {
    for (const holder of records.holders(name)) {
      const isSame = holder.createdAtMs === createdAtMs && createdAtMs !== 0;
      if (isSame && holder.nodeId !== this.#parts.nodeId) await records.remove(holder);
    }
  }

  async #realPath(source: string): Promise<string> {
    const refuse = (reason: string) =>
      new RuntimeError("precondition", `Cannot mount directory "${source.slice(0, 256)}": ${reason}`);
    const { allowedDirs } = this.#parts;
    if (allowedDirs.length === 0) throw refuse("this node allows none (agent --allow-mount)");
    const resolve = (path: string) => Deno.realPath(path).catch(() => undefined); // does not exist
    const real = await resolve(source);
    const allowed = await Promise.all(allowedDirs.map(resolve));
    // Missing and forbidden paths cause the same error, which therefore does not reveal whether a path exists.
    if (real === undefined || !allowed.some((dir) => dir !== undefined && isWithin(real, dir))) {
      throw refuse(`it is no directory within ${allowedDirs.join(", ")}`);
    }
    if (!(await Deno.stat(real)).isDirectory) throw refuse("it is no directory");
    return real;
  }
}

/** Returns an error reason with the names of the nodes that have the data of a volume. */
export function dataIsOn(holders: readonly Pick<VolumeHolder, "nodeName">[]): string {
  return `its data is on ${holders.map(({ nodeName }) => `"${nodeName}"`).join(" and ")}`;
}

function isWithin(path: string, dir: string): boolean {
  return path === dir || path.startsWith(dir.endsWith("/") ? dir : `${dir}/`);
}

function refusal(name: string, reason: string): RuntimeError {
  return new RuntimeError("precondition", `Cannot use volume "${name}": ${reason}`);
}
