import { statfs } from "node:fs/promises";
import type { Reclaim } from "../../../runtime/kernel/disk_level.ts";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { AbortScope, allDone, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { makeDirectory } from "../../../runtime/lib/files.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import {
  checkContainment,
  type Containment,
  findSources,
  requireLiveFiles,
  resolveSources,
} from "../../../runtime/volumes/node_paths.ts";
import { isAnonymous } from "../../../runtime/volumes/generated_names.ts";
import { IncomingVolumes } from "../../../runtime/volumes/incoming_volumes.ts";
import { volumeSize } from "../../../runtime/volumes/file_tools.ts";
import type { StoredVolume, VolumeCopy, VolumeFilter, VolumeStore } from "../../../runtime/volumes/mod.ts";
import { previousName, setAsideFrom } from "../../../runtime/volumes/names.ts";
import type { SourceDisks } from "../../../runtime/volumes/source_disks.ts";
import { ownMounts, volumeNames } from "../../spec/mounts.ts";
import {
  type AcquiredMounts,
  type AcquireOptions,
  type ListedVolume,
  type MountingWorkload,
  type VolumeProvider,
} from "../../workloads/volume_provider.ts";
import { MOUNT_AND_EMPTY } from "./managed_directory_volumes.ts";
import { remove } from "./core/epochs.ts";
import { boundPaths, type DirectorySharers } from "./directory_sharers.ts";
import { mirrorRequestFor, type PlannedCopies } from "./mirrored_volumes.ts";
import { requirePaths } from "./missing_paths.ts";
import type { ReadDirectories } from "./read_directories.ts";
import { acknowledgeLoss, adviseOnDiscarded, isDiscarded } from "./discarded_volumes.ts";
import { Handover } from "./handover.ts";
import { Leases, type LeasesOptions } from "./leases.ts";
import { createCopy, restoreNotice, Restores } from "./restores.ts";
import { noMajority } from "./registers.ts";
import { Replacements } from "./replacements.ts";
import { type VolumeCluster, VolumeCopies, type VolumeCopiesOptions } from "./volume_copies.ts";
import type { VolumePrimary } from "./volume_records.ts";
import type { Allowlist } from "../../../runtime/access/allowlist.ts";
import { VolumeOperations } from "./operations.ts";
import { SINGLE_IMAGE } from "./core/restore_steps.ts";
import { hasImage, overriddenCopies, wantsImage } from "./core/mirroring.ts";
import type { Mirroring, Register } from "./core/register.ts";
import { writtenVolumes } from "./written_volumes.ts";
import type { VolumeContent } from "./volume_content.ts";
import { MANAGED_DIRECTORY_PREFIX } from "../../../runtime/managed_directories/store.ts";
import { adviseEndOfHome } from "../../spec/advice.ts";

/**
 * How long a volume's removal waits for its files to be deleted, in milliseconds. The deletion then continues
 * in the background.
 */
const DELETE_MS = 2_000;

export interface NodeVolumesOptions extends VolumeCopiesOptions, LeasesOptions {
  allowlist: Pick<Allowlist, "paths">;
  sourceDisks: SourceDisks;
  /** Fraction of the disk that must stay free when volumes are copied to this node. */
  diskReserve: number;
  reclaim?: Reclaim;
}

/**
 * Manages the volumes of this node. Creates a new volume only if the cluster has no record of its name. Otherwise, an empty volume
 * could replace data that is on another node or was lost.
 */
export class NodeVolumes implements VolumeProvider, AsyncDisposable {
  /** Volumes that are copied to this node while their workloads move here. */
  readonly taken: IncomingVolumes;
  readonly handover: Handover;
  readonly restores: Restores;
  readonly replacements: Replacements;
  readonly store: VolumeStore;
  readonly copies: VolumeCopies;
  readonly operations: VolumeOperations;
  /**
   * Interrupts workloads whose bind mounts overlap a managed directory that has changed. This field and
   * `readDirectories` are set once the node has loaded its records.
   */
  sharers: DirectorySharers | undefined;
  readDirectories: ReadDirectories | undefined;
  readonly #leases: Leases;
  /** The last state of each new volume whose directory is deleted, while no majority has confirmed its removal. */
  readonly #halfRemoved = new Map<string, Register>();
  readonly #options: NodeVolumesOptions;

  constructor(options: NodeVolumesOptions) {
    const { store, nodeId, nodeName, evict, fence, leaseMs, users, interrupt, nowMs, log } = this.#options =
      options;
    const requireFree = this.#requireFree.bind(this);
    const requireUnused = this.#requireUnused.bind(this);
    const copies = this.copies = new VolumeCopies({ store, nodeId, nodeName, evict, nowMs, log });
    this.#leases = new Leases({
      nodeId,
      store,
      fence,
      leaseMs,
      users: () => [...users(), ...copies.managedDirectories?.users() ?? []],
      // Shortly before a volume's lease expires, stop the workloads that use the volume. Managed directories
      // are also listed as its users, but are skipped here. They need no time to shut down, so the watchdog
      // unmounts them when the lease expires.
      interrupt: (id, how) =>
        id.startsWith(MANAGED_DIRECTORY_PREFIX) ? Promise.resolve() : interrupt(id, how),
      log,
    }, copies);
    this.store = store;
    this.operations = new VolumeOperations(nodeName);
    this.taken = new IncomingVolumes(store);
    this.handover = new Handover({ store, taken: this.taken, copies, nowMs });
    this.replacements = new Replacements({ store, copies, requireFree, nowMs, log });
    this.restores = new Restores({ store, copies, requireFree, requireUnused, nowMs });
  }

  /** Starts following the replicated state of the cluster's volumes. No volume can be mounted before this. */
  async join(cluster: VolumeCluster): Promise<void> {
    const { store, nowMs, log } = this.#options;
    await this.taken.clean(nowMs());
    // Finish deleting previously removed volumes in the background, because that may take long, or fail for
    // files that cannot be deleted.
    const completeRemovals = await store.clean();
    completeRemovals().catch(onFailure(log).error("cannot delete removed volumes"));
    await this.copies.join(cluster);
    await this.#leases.join();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#leases[Symbol.asyncDispose]();
    await this.copies[Symbol.asyncDispose]();
  }

  /**
   * Checks that this node can provide these mounts to a workload, given the workload's isolation settings
   * (`containment`). Creates nothing. Otherwise throws `precondition` with the reason.
   */
  async check(
    mounts: readonly ContainerMount[],
    { volumeCopies = 0, volumeMinCopies = 0, application, job, ...containment }:
      & Containment
      & MountingWorkload = {},
  ): Promise<void> {
    for (const name of volumeNames(mounts)) await this.#find(name);
    const options = { copies: volumeCopies, minCopies: volumeMinCopies };
    await this.copies.mirrors?.check(mirrorRequestFor(ownMounts({ mounts, job }), options));
    const binds = (await this.#resolve(mounts, application)).filter((mount) => mount.type === "bind");
    if (binds.length > 0) {
      await checkContainment(binds, { ...containment, allowed: this.#options.allowlist.paths(application) });
    }
  }

  /**
   * Resolves once this node holds the lease that it needs to mount a volume at a managed directory. Unlike
   * {@linkcode requireCurrent}, it does not cancel a move of the volume, and mounts nothing.
   */
  async requireLease(name: string, signal: AbortSignal): Promise<void> {
    await this.#leases.require((await this.copies.require(name, { signal })).volume);
  }

  dataPath(name: string): string {
    return this.store.dataPath(name);
  }

  /** Returns the given host paths that exist with files on this node. See {@linkcode findSources}. */
  findSources(paths: readonly string[], application?: string): Promise<string[]> {
    return findSources(paths, this.#options.allowlist.paths(application));
  }

  /**
   * Prepares the mounts of a workload that is about to start, and creates missing volumes. Throws the errors
   * of {@linkcode check} and {@linkcode requireCurrent}.
   */
  async acquire(
    mounts: readonly ContainerMount[],
    { takenFrom, isShared = () => false, volumeCopies = 0, volumeMinCopies = 0, application, job, signal }:
      AcquireOptions = {},
  ): Promise<AcquiredMounts> {
    const { store, nowMs, log } = this.#options;
    const copies = this.copies;
    const created: string[] = [];
    const undo = async () => {
      for (const name of created) {
        if (isShared(name)) continue;
        await this.remove(name, { isNew: true }).catch(
          onFailure(log).warn("cannot remove the new volume of a failed start", { name }),
        );
      }
    };
    const createIfMissing = async (name: string) => {
      if (await this.#find(name, takenFrom) !== undefined) return;
      const objection = await copies.cluster.objection(name);
      if (objection !== undefined) throw refusal(name, objection);
      const volume = { name, createdAtMs: nowMs(), workload: "", target: "" };
      created.push(name);
      await copies.register(volume, (copy) => store.put({ ...volume, copy }));
    };
    try {
      const own: string[] = [];
      for (const name of volumeNames(mounts)) {
        const found = await this.#find(name, takenFrom);
        if (found === undefined) await copies.lock.run(name, () => createIfMissing(name), { signal });
        if (found?.takenFrom === undefined) own.push(name);
        else await this.#leases.forget(name);
      }
      const requireAll = (names: string[]) => allDone(names.map((name) => this.#require(name, signal)));
      await requireAll(own);
      await requireAll(await this.#restOfGroup(mounts));
      if (takenFrom === undefined) {
        const options = { copies: volumeCopies, minCopies: volumeMinCopies };
        await copies.mirrors?.configure(mirrorRequestFor(ownMounts({ mounts, job }), options), signal);
      }
      // The call above may have just turned on mirroring. Mirrored volumes need a lease, so check the volumes
      // again.
      if (this.areMirrored(mounts) && takenFrom === undefined) {
        await this.requireCurrent(mounts.filter(({ type }) => type !== "bind"), signal);
      }
      const resolved = await this.#resolve(mounts, application);
      if (takenFrom === undefined) await requirePaths(resolved, this.#options);
      return { mounts: resolved, undo };
    } catch (error) {
      await undo();
      throw error;
    }
  }

  /**
   * Resolves once a process may start with these mounts. For each of their volumes, and each volume that
   * fails over with them, this node must have the current copy, and a lease if one is needed. Throws
   * `unavailable` with the reason if it does not. Waits until the node has joined its cluster.
   */
  async requireCurrent(mounts: readonly ContainerMount[], signal?: AbortSignal): Promise<void> {
    const requireAll = (names: string[]) => allDone(names.map((name) => this.#require(name, signal)));
    await this.#requireLive(mounts);
    await requireAll(volumeNames(mounts));
    await requireAll(await this.#restOfGroup(mounts));
    await requirePaths(mounts, this.#options);
  }

  async flush(mounts: readonly ContainerMount[], signal: AbortSignal): Promise<void> {
    const { copies, copies: { mirrors } } = this;
    if (mirrors === undefined || !copies.hasJoined) return;
    const directories = copies.cluster.registers.records.homes.all()
      .filter(({ nodeId }) => nodeId === this.#options.nodeId).flatMap(({ folders }) => folders);
    const names = await writtenVolumes(mounts, directories);
    await allDone(names.map((name) => mirrors.images.flush(name, signal)));
  }

  /**
   * Returns a notice for each of these volumes that was restored from a backup, until an operator
   * acknowledges the restore.
   */
  restoreNotices(mounts: readonly ContainerMount[]): string[] {
    return volumeNames(mounts).map((name) => ({ name, restoredAtMs: this.copies.restoredAtMs(name) }))
      .filter(({ restoredAtMs }) => restoredAtMs > 0).map(restoreNotice);
  }

  /** Returns a warning if these volumes do not get the number of copies that their workload asks for. */
  copyWarning(
    mounts: readonly ContainerMount[],
    request: { volumeCopies?: number; volumeMinCopies?: number },
  ): string | undefined {
    const { records } = this.copies.cluster.registers;
    return overriddenCopies(volumeNames(mounts).flatMap((name) => records.registers(name)), request);
  }

  /** Reports whether there are named volumes among these mounts, and all are mirrored. */
  areMirrored(mounts: readonly ContainerMount[]): boolean {
    const names = volumeNames(mounts);
    return names.length > 0 && names.every((name) => this.copies.isMirrored(name));
  }

  /**
   * Asks the nodes that vote on a volume's state whether this node is still its primary, and throws
   * `unavailable` if not. If the volume has a lease, a majority must confirm this.
   */
  async confirm(name: string, signal: AbortSignal): Promise<void> {
    if (isAnonymous(name)) return;
    const { register } = await this.copies.require(name, { signal });
    const { value, isCurrent } = await this.copies.cluster.registers.read(register);
    if (!isCurrent && value.leaseMs > 0) throw noMajority(value);
    await this.copies.require(name, { signal });
  }

  /**
   * Throws if a bind mount is in a managed directory whose volume is not mounted here. See {@linkcode
   * requireLiveFiles}.
   */
  async #requireLive(mounts: readonly ContainerMount[]): Promise<void> {
    const paths = boundPaths(mounts);
    if (paths.length === 0) return;
    void this.sharers?.refresh();
    await requireLiveFiles(paths);
  }

  /**
   * Returns the mounts, with symbolic links resolved in the host paths of the bind mounts. Throws the errors
   * of {@linkcode resolveSources}.
   */
  async #resolve(
    mounts: readonly ContainerMount[],
    application: string | undefined,
  ): Promise<ContainerMount[]> {
    const binds = mounts.filter((mount) => mount.type === "bind");
    if (binds.length === 0) return [...mounts];
    await this.#requireLive(binds);
    return [
      ...mounts.filter(({ type }) => type !== "bind"),
      ...await resolveSources(binds, this.#options.allowlist.paths(application)),
    ];
  }

  /**
   * Creates a new volume with data. Throws `exhausted` if the disk has no space for it, because a full disk
   * would fail the writes of all workloads. Throws `precondition` if a member already has a volume with this
   * name.
   *
   * With `isImage`, the volume becomes a disk image if this node can store one, so that adding mirrors needs
   * no conversion. `mirroring` has further mirror settings.
   */
  async create(
    name: string,
    content: VolumeContent,
    { isImage = false, mirroring }: { isImage?: boolean; mirroring?: Mirroring } = {},
  ): Promise<void> {
    const { sizeBytes = 0, workload, target } = content;
    const { store, nowMs } = this.#options;
    await this.#requireUnused(name);
    await this.#requireFree(sizeBytes, `create volume "${name}"`);
    const volume = { workload, target, name, createdAtMs: nowMs() };
    const { copies } = this;
    const write = async (copy: VolumeCopy) => {
      await createCopy(
        { ...volume, copy },
        {
          store,
          copies,
          content,
          mirroring: isImage ? mirroring ?? SINGLE_IMAGE : undefined,
          // After the data is written, check again that the name is unused, because another node may have
          // created a volume with this name in the meantime.
          whenRestored: () => this.#requireUnused(name),
        },
      );
    };
    await copies.lock.run(name, () => copies.register({ ...volume, mirroring }, write));
    if (isImage) await copies.mirrors?.open(name);
  }

  /**
   * Throws `exhausted` or `precondition` unless this node has space to import these volumes, and other nodes
   * can then mirror the ones with several `copies`. A volume to be mirrored needs twice its size for the
   * conversion to a disk image, unless its data is written directly into an image (`isDirect`).
   */
  async checkRoom(
    volumes: readonly (PlannedCopies & { sizeBytes: number; isDirect?: boolean })[],
  ): Promise<void> {
    const { mirrors } = this.copies;
    const mirrored = volumes.filter(({ copies }) => (copies || mirrors?.byDefault() || 1) > 1);
    const sum = (some: typeof volumes) => some.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    await this.#requireFree(
      sum(volumes) + sum(mirrored.filter(({ isDirect }) => !isDirect)),
      `store the volumes on node "${this.#options.nodeName}"`,
    );
    for (const each of mirrored) await mirrors?.checkRoom({ ...each, neededBytes: sum(mirrored) });
  }

  /** Returns the volumes of this node, including those whose data is missing. Omits copies that are about to be set aside. */
  async list(isWanted: VolumeFilter = () => true): Promise<ListedVolume[]> {
    const { store, nodeId } = this.#options;
    const copies = this.copies;
    const primaries = copies.hasJoined ? copies.cluster.registers.records.holders() : [];
    const stored = await store.list(isWanted);
    const own = stored.filter((volume) =>
      volume.takenFrom === undefined && !["pending", "outdated"].includes(copies.stateOf(volume) ?? "")
    );
    const names = new Set(stored.map(({ name }) => name));
    const lost = primaries.filter((primary) =>
      primary.nodeId === nodeId && isWanted(primary.name) && !names.has(primary.name)
    );
    return [
      ...own.map((volume) => this.#listed(volume)),
      ...lost.map(({ id, name, createdAtMs }) => {
        // Right after a failover, the volume has no directory on this node yet, but its data is not missing:
        // it is in the disk image that was the mirror.
        const isImage = hasImage(copies.cluster.registers.records.get(id));
        const mirror = isImage ? copies.mirrors?.status(name) : undefined;
        return { id, name, createdAtMs, workload: "", target: "", ...mirror && { mirror } };
      }),
    ];
  }

  /**
   * Deletes a volume of this node and its data. The volume must not be mounted. If no majority of the nodes
   * that vote on its state responds, throws `unavailable` and deletes nothing. Also throws that if the majority
   * is lost after the data is deleted. `isNew` says that a failed start has created the volume; nobody would repeat
   * its removal, so the next use of the name finishes it.
   */
  async remove(name: string, { isNew = false } = {}): Promise<void> {
    const { copies } = this;
    if (isAnonymous(name)) return await this.#delete(name);
    const wasUsed = await this.#freeName(name, async (volume, register) => {
      if (volume.isMirrored) await copies.mirrors?.close(name);
      if (copies.stateOf(volume) === "current") {
        await this.#delete(name);
        // A disk image outlives the directory, and brings the volume back.
        if (isNew && !volume.isMirrored) this.#halfRemoved.set(name, register);
      }
      return volume.workload !== "";
    });
    this.#halfRemoved.delete(name);
    // Whoever deletes a workload's data expects an empty volume next, even if an earlier volume of this name was
    // lost. A volume that was never used may instead be the remains of a failed attempt to bring the data back.
    if (wasUsed) await acknowledgeLoss(name, copies.cluster.registers);
  }

  /**
   * Removes a volume but keeps its data as a new volume without mirrors. Returns the new volume's name.
   * Throws `precondition` while the volume is in use, and `unavailable` unless this node's copy is known to
   * have all writes.
   */
  async setAside(name: string, { isRenewal = false } = {}): Promise<string> {
    const { copies, copies: { mirrors, reserved } } = this;
    const renamed = await this.#renamedCopy(name);
    if (renamed !== undefined && await this.store.get(name) === undefined) {
      await this.#freeName(name, () => Promise.reject(refusal(name, "it has data again; try again")));
      return renamed;
    }
    await copies.require(name);
    try {
      // Mount the volume, because mounting is the only operation that checks that no mirror has newer data.
      await mirrors?.open(name);
    } catch (error) {
      // The volume cannot be mounted. With `not-found`, an interrupted earlier call may already have moved
      // its disk image to the new volume `renamed`. Then only the old, empty volume remains to be removed.
      if (renamed === undefined || !(error instanceof RuntimeError) || error.code !== "not-found") {
        throw error;
      }
      await this.remove(name);
      return renamed;
    }
    if (reserved.has(name)) throw refusal(name, reserved.get(name)!);
    if (this.#options.users().some(({ volumes }) => volumes.includes(name))) {
      throw refusal(name, "a workload uses it");
    }
    reserved.set(name, "it is being set aside");
    const keptAs = await this.#freeName(name, async (volume) => {
      if (volume.isMirrored) {
        await mirrors!.images.unmount(name);
        if (!await mirrors!.images.retire(volume)) throw refusal(name, "its disk image is missing");
      }
      return await copies.setAside(volume, "was set aside", isRenewal ? { nameAt: previousName } : {});
    }).finally(() => reserved.delete(name));
    if (keptAs === undefined) throw refusal(name, "it was removed meanwhile");
    await mirrors?.open(keptAs).catch(
      onFailure(this.#options.log).warn(
        "cannot mount the disk image of a volume that was set aside, will retry",
        { name: keptAs },
      ),
    );
    return keptAs;
  }

  /**
   * Returns the name under which a volume's data was set aside, if any. This detects a {@linkcode setAside}
   * that the agent's death interrupted, which leaves the volume itself without data.
   */
  async #renamedCopy(name: string): Promise<string | undefined> {
    const { store, nodeId } = this.#options;
    const { records } = this.copies.cluster.registers;
    const own = records.holders(name).find((primary) => primary.nodeId === nodeId);
    if (own === undefined) return undefined;
    const { createdAtMs } = records.get(own.id)!;
    return (await store.list())
      .findLast((each) => setAsideFrom(each.name) === name && each.createdAtMs === createdAtMs)?.name;
  }

  /**
   * If a local volume is mounted at a managed directory and is empty, turns that directory back into an
   * ordinary one, so that the volume can be removed. Throws `unavailable` if no majority of the nodes that
   * vote on the volume's state responds. With `isRequired`, throws `precondition` if it releases nothing.
   */
  async releaseEmpty(
    { id, name }: Pick<VolumePrimary, "id" | "name">,
    { isRequired }: { isRequired: boolean },
  ): Promise<void> {
    const { managedDirectories, cluster: { registers } } = this.copies;
    if (managedDirectories !== undefined && (await managedDirectories.pathsOf(name)).length > 0) {
      const { value, isCurrent } = await registers.read(registers.records.get(id)!);
      if (!isCurrent) throw noMajority(value);
      if (await managedDirectories.releaseEmpty(name)) return;
    }
    if (!isRequired) return;
    await this.#requireUnmanaged(name);
    // The directory has lost its home node since the called node looked, and may still have its files.
    throw cannot(`remove volume "${name}"`, "precondition", `it is a managed directory; ${MOUNT_AND_EMPTY}`);
  }

  /**
   * Throws `precondition` if a volume backs a managed directory on any node, even a lost one. Those files may
   * be deleted only by the user with `rm`.
   */
  async #requireUnmanaged(name: string): Promise<void> {
    const { managedDirectories, cluster: { registers } } = this.copies;
    const refuse = (reason: string) => cannot(`remove volume "${name}"`, "precondition", reason);
    for (const { application, node, folders, isLost } of registers.records.homes.all()) {
      const directory = folders.find(({ volume }) => volume === name);
      if (directory === undefined) continue;
      const wayOut = isLost
        ? `bring it to another node with "${commandLine`hypercore checkout ${application} DIR`}", and delete its files there first`
        : `delete its files there first, or keep them: ${adviseEndOfHome(node)}`;
      throw refuse(`it is the managed directory ${directory.path} on ${node}; ${wayOut}`);
    }
    const [path] = await managedDirectories?.pathsOf(name) ?? [];
    if (path === undefined) return;
    throw refuse(
      `its node still has it mounted as the managed directory ${path}; as root there, run "${commandLine`hypercore volume remove ${path}`}", which deletes only that path`,
    );
  }

  /**
   * Removes a volume from the cluster's records, after the callback `vacate` has deleted or renamed its
   * directory. Returns the result of `vacate`, or undefined if there was no directory.
   */
  async #freeName<T>(
    name: string,
    vacate: (volume: StoredVolume, register: Register) => Promise<T>,
  ): Promise<T | undefined> {
    const { store, nodeId } = this.#options;
    const copies = this.copies;
    const { registers } = copies.cluster;
    await this.#requireUnmanaged(name);
    return await copies.lock.run(name, async () => {
      const own = registers.records.holders(name).find((primary) => primary.nodeId === nodeId);
      if (own === undefined) return undefined;
      const { value, isCurrent } = await registers.read(registers.records.get(own.id)!);
      if (!isCurrent) throw noMajority(value);
      if (value.holder !== nodeId) throw refusal(name, "it no longer belongs to this node");
      // Remove the data first, and only then mark the volume as removed in its register (its replicated
      // state). A change of the register can time out and still take effect later. In the opposite order,
      // workloads could meanwhile use the volume again.
      const volume = await store.get(name);
      const result = volume && await vacate(volume, value);
      // For a mirrored volume, ignore a change of its epoch as long as this node is still the primary.
      // Repairs of the mirrors also increase the epoch, which must not make the removal fail.
      await registers.change(
        value,
        (current) =>
          remove(volume?.isMirrored && current.holder === nodeId ? current : value, nodeId)(current),
      );
      return result;
    });
  }

  /**
   * Repeats the last step of a {@linkcode remove} that has lost its majority. Changes nothing if the volume's epoch
   * has changed since.
   */
  async #finishRemoval(name: string): Promise<void> {
    const { registers } = this.copies.cluster;
    const register = this.#halfRemoved.get(name);
    if (register === undefined || !registers.records.get(register.id)?.holder) return;
    await registers.change(register, remove(register, this.#options.nodeId));
    this.#halfRemoved.delete(name);
  }

  /**
   * Discards a volume of this node whose data is missing, so that its name becomes free. If the data
   * reappears, it is set aside. Throws `unavailable` without a majority of the voters, and `precondition` if
   * the volume now has another primary.
   */
  async giveUp({ id, name }: Pick<VolumePrimary, "id" | "name">): Promise<void> {
    const { cluster, cluster: { registers } } = this.copies;
    const { nodeId, nowMs } = this.#options;
    const after = await registers.change(
      registers.records.get(id)!,
      (current) =>
        current.holder === nodeId
          ? { ...remove(current, nodeId)(current)!, givenUpAtMs: nowMs() }
          : undefined,
    );
    if (after.holder !== "") {
      const reason = `it is on node "${after.holderName}" now`;
      throw cannot(`discard volume "${name}"`, "precondition", reason);
    }
    cluster.note(`volume "${name}" was discarded`, name);
  }

  /** Returns the names of a workload's volumes, including those that its image declares. */
  async of({ id, mounts }: { id: string; mounts: readonly ContainerMount[] }): Promise<string[]> {
    const anonymous = await this.#options.store.list((name) => isAnonymous(name) && name.startsWith(id));
    return [...new Set([...volumeNames(mounts), ...anonymous.map(({ name }) => name)])];
  }

  /**
   * Deletes old copies from failed moves. Keeps the copies of moves whose outcome is unknown, because this
   * node may still have to accept them.
   */
  async removeAbandonedCopies(): Promise<void> {
    const deleteData = await this.taken.clean(this.#options.nowMs());
    await deleteData();
  }

  /**
   * Checks that volumes of another node can be copied here. Throws `precondition` if this node has a different volume with one of
   * the names, and `exhausted` if there is not enough free space.
   */
  async requireSpace(volumes: readonly { name: string; sizeBytes: number }[]): Promise<void> {
    const { store } = this.#options;
    let neededBytes = 0;
    for (const { name, sizeBytes } of volumes) {
      const present = await store.get(name);
      if (present !== undefined && present.takenFrom === undefined) {
        throw refusal(name, "this node has another volume with this name");
      }
      const path = await this.taken.begin(name);
      neededBytes += Math.max(0, sizeBytes - await volumeSize(path));
    }
    await this.#requireFree(neededBytes, "copy the volumes");
  }

  /**
   * Removes a volume immediately, and deletes its files in the background. Waits briefly for the deletion,
   * because a full disk needs the space for the next step.
   */
  async #delete(name: string): Promise<void> {
    const { store, log } = this.#options;
    const deleted = (await store.hide(name))();
    deleted.catch(onFailure(log).error("cannot delete a removed volume", { name }));
    using patience = new AbortScope([], { timeoutMs: DELETE_MS });
    await untilAborted(deleted, patience.signal).catch((error) => {
      if (!patience.signal.aborted) throw error;
    });
  }

  #listed(volume: StoredVolume): ListedVolume {
    const { copies } = this;
    const id = volume.copy?.volumeId ?? volume.name;
    const path = this.store.dataPath(volume.name);
    const settings = copies.hasJoined ? copies.cluster.registers.records.get(id)?.mirroring : undefined;
    if (!volume.isMirrored && !wantsImage(settings)) return { ...volume, id, path };
    const mirror = copies.mirrors?.status(volume.name);
    return { ...volume, id, mirror, ...(mirror !== undefined && mirror.problem === undefined && { path }) };
  }

  async #requireFree(neededBytes: number, action: string): Promise<void> {
    const { store, diskReserve, reclaim } = this.#options;
    await reclaim?.("volumes", neededBytes);
    await makeDirectory(store.dir, { mode: 0o700 });
    const { bavail, blocks, bsize } = await statfs(store.dir);
    const freeBytes = bavail * bsize - diskReserve * blocks * bsize;
    if (neededBytes < freeBytes) return;
    const [needed, free] = [neededBytes, freeBytes].map((bytes) => Math.max(0, Math.ceil(bytes / 2 ** 20)));
    const reason = `${needed} MiB are needed, ${free} MiB are free`;
    throw cannot(action, "exhausted", reason, { tag: "volume-disk-full" });
  }

  /**
   * Returns this node's other volumes that fail over together with the volumes in these mounts. A workload's
   * start must check those volumes too: they need leases, and a failed move may have left them marked as
   * handed over to another node.
   */
  async #restOfGroup(mounts: readonly ContainerMount[]): Promise<string[]> {
    const { store, users, nodeId } = this.#options;
    const own = volumeNames(mounts);
    const member = own.length > 0
      ? users().find(({ volumes, isOfGroup }) => isOfGroup && volumes.some((name) => own.includes(name)))
      : undefined;
    if (member === undefined) return [];
    const others = this.copies.cluster.registers.records.holders().filter(({ name, ...primary }) =>
      primary.nodeId === nodeId && !own.includes(name) && member.isOfGroup!(name)
    );
    const stored = await Promise.all(others.map(({ name }) => store.get(name)));
    return stored.flatMap((volume) =>
      volume !== undefined && volume.takenFrom === undefined ? volume.name : []
    );
  }

  /**
   * Waits until a workload's process may start with a volume: this node must have the volume and, if it needs
   * a lease, a valid one. Also mounts a mirrored volume.
   */
  async #require(name: string, signal: AbortSignal | undefined): Promise<void> {
    if (isAnonymous(name)) return;
    const { volume, register } = await this.copies.require(name, { signal, takesBack: true });
    await this.#leases.require(volume);
    if (volume.isMirrored || register.mirroring !== undefined) await this.copies.mirrors?.open(name);
    await this.copies.mirrors?.beforeStart(name, signal);
    this.copies.managedDirectories?.wake(name);
  }

  /** Throws `precondition` if any member has, or may have, a volume with this name. */
  async #requireUnused(name: string): Promise<void> {
    const { cluster } = this.copies;
    await cluster.catchUp();
    const primaries = cluster.registers.records.holders(name);
    if (primaries.length > 0) {
      const nodes = primaries.map(({ nodeName }) => `"${nodeName}"`).join(" and ");
      const reason = `it exists already, on ${nodes}; choose another name`;
      throw cannot(`create volume "${name}"`, "precondition", reason);
    }
    const reason = cluster.uncertainty() ?? await cluster.objection(name);
    if (reason !== undefined) throw refusal(name, reason);
  }

  /**
   * Returns a volume of this node; undefined if no member has a volume with this name. Throws if the volume cannot be used on this
   * node.
   */
  async #find(name: string, takenFrom?: string): Promise<StoredVolume | undefined> {
    const { store, nodeId } = this.#options;
    const volume = await store.get(name);
    if (volume?.takenFrom !== undefined && volume.takenFrom !== takenFrom) {
      throw refusal(name, "it is being moved to this node");
    }
    if (volume !== undefined) {
      this.#halfRemoved.delete(name);
      return volume;
    }
    if (isAnonymous(name)) throw refusal(name, "this node does not have it");
    if (!this.copies.hasJoined) throw refusal(name, "this node is joining the cluster");
    const { cluster } = this.copies;
    await cluster.catchUp();
    await this.#finishRemoval(name);
    const primaries = cluster.registers.records.holders(name);
    if (primaries.some((primary) => primary.nodeId === nodeId)) {
      throw refusal(
        name,
        "its data is missing on this node; `volume remove --lost` discards that data, and allows an empty volume",
      );
    }
    if (primaries.length > 0) throw refusal(name, dataIsOn(primaries));
    const reason = cluster.uncertainty();
    if (reason !== undefined) throw refusal(name, `it may exist on another node: ${reason}`);
    if (cluster.registers.records.registers(name).some(isDiscarded)) {
      throw refusal(name, `its data was lost with its node; ${adviseOnDiscarded(name)}`);
    }
  }
}

/** Returns an error reason with the names of the nodes that have the data of a volume. */
export function dataIsOn(primaries: readonly Pick<VolumePrimary, "nodeName">[]): string {
  return `its data is on ${primaries.map(({ nodeName }) => `"${nodeName}"`).join(" and ")}`;
}

function refusal(name: string, reason: string): RuntimeError {
  return cannot(`use volume "${name}"`, "precondition", reason);
}
