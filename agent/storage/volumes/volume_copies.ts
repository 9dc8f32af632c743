import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { KeyedLock, Semaphore } from "../../../runtime/lib/locks.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { isAnonymous } from "../../../runtime/volumes/generated_names.ts";
import { nameWithTime } from "../../../runtime/volumes/names.ts";
import type { StoredVolume, VolumeCopy, VolumeStore } from "../../../runtime/volumes/mod.ts";
import {
  type CopyState,
  copyState,
  endWait,
  firstValue,
  type Holding,
  takeBack,
  takeOver,
} from "./core/epochs.ts";
import { waitMsOf } from "./core/lease.ts";
import { isMirrored } from "./core/mirroring.ts";
import { compareValues, majorityOf, type Register, type Voter } from "./core/register.ts";
import { type Electorate, nextVoters, wantedVoters } from "./core/voter_choice.ts";
import type { MirroredVolumes } from "./mirrored_volumes.ts";
import type { ManagedDirectoryVolumes } from "./managed_directory_volumes.ts";
import type { Registers } from "./registers.ts";
import { randomId } from "./vote_store.ts";
import { withImage } from "./core/restore_steps.ts";

/**
 * How often the replicated state of this node's volumes is checked and repaired, in milliseconds. Also the
 * retry interval for local copies that could not be brought into line with that state.
 */
const MAINTENANCE_MS = 2_000;
/** Maximum number of volumes whose replicated state is read concurrently after the agent starts. */
const MAX_FIRST_READS = 32;
/**
 * How long a node that votes on a volume's replicated state can be unreachable before another node replaces
 * it as a voter, in milliseconds.
 */
const REPLACE_VOTER_MS = 600_000;
/**
 * Time after which any node that votes on a volume's state repairs it, in milliseconds. It publishes the
 * state again if the published record is stale, and finishes an interrupted transaction.
 */
const REPAIR_MS = 10_000;
/**
 * Time after which a node forgets its vote on the state of a removed volume, in milliseconds. The tombstone
 * of the volume's record stays.
 */
const FORGET_MS = 30 * 86_400_000;

/**
 * The reason stored in {@linkcode VolumeCopies.reserved} for a volume that is moving to another node without
 * a workload.
 */
export const BEING_SENT = "it is being moved to another node";

/** Advice for a volume that is unavailable, as it is for a few seconds during a move or a failback. */
export const IF_MOVING = "; if the volume is moving to another node, wait until it has arrived and try again";

/** What the volumes of a node need from its cluster. */
export interface VolumeCluster {
  registers: Registers;
  /** Whether this node has yet to receive the cluster's records. */
  readonly isBehind: boolean;
  /** Whether this node reaches a majority of the members. */
  readonly hasMajority: boolean;
  /** Tries to fetch the cluster's records if this node is behind. */
  catchUp(): Promise<void>;
  /** Returns why this node may not know all volumes of the cluster, or undefined if it knows them all. */
  uncertainty(): string | undefined;
  /** Asks other members whether a volume with this name can be created. Returns the reason if it cannot. */
  objection(name: string): Promise<string | undefined>;
  /** Reports whether a member is reachable. */
  isLive(nodeId: string): boolean;
  isRevoked(nodeId: string): boolean;
  /** Returns the ids of the other nodes from which `node remove` is moving data. */
  leaving(): string[];
  /** Returns a node's name for messages, or the start of its id if the name is unknown. */
  nodeName(nodeId: string): string;
  /** Returns all other live members as possible voters on a volume's state, in order of preference. */
  voters(): Voter[];
  /** Emits a message to `hypercore events`. */
  note(text: string, volume: string): void;
}

export interface VolumeCopiesOptions {
  store: VolumeStore;
  nodeId: string;
  nodeName: string;
  /** Stops and removes the workloads that use a volume of this node (`WorkloadManager.evict`). `reason` is for the operator. */
  evict: (name: string, reason: string) => Promise<void>;
  nowMs: () => number;
  log: Log;
}

/**
 * Keeps the volume copies on this node's disk consistent with each volume's replicated state (its register).
 * Only the copy that this state names as current is mounted. An outdated copy is "set aside", which means
 * that it is kept as a new volume named `NAME-YYYYMMDD-HHMMSS`.
 */
export class VolumeCopies implements AsyncDisposable {
  /** Serializes the changes to this node's copy of each volume, by volume name. */
  readonly lock = new KeyedLock();
  /**
   * The volumes whose copies are being replaced or moved, by name, with the reason. Meanwhile they are not
   * mounted, and the periodic maintenance leaves them alone.
   */
  readonly reserved = new Map<string, string>();
  /** The mirroring feature. Set by agent/storage/mirrors before this node joins the cluster. */
  mirrors: MirroredVolumes | undefined;
  /** The managed directories. Set by agent/storage/mod.ts before this node joins the cluster. */
  managedDirectories: ManagedDirectoryVolumes | undefined;
  readonly #options: VolumeCopiesOptions;
  readonly #joined = Promise.withResolvers<void>();
  readonly #closing = new AbortController();
  readonly #reads = new Semaphore(MAX_FIRST_READS);
  /**
   * For each volume id, this agent's first read of the volume's replicated state from the nodes that vote on
   * it.
   */
  readonly #asked = new Map<string, Promise<unknown>>();
  /** Names of the volumes whose local copies may not yet match the volumes' replicated state. */
  readonly #unsettled = new Set<string>();
  /** When the leases of former primaries expire, by volume and epoch, in monotonic milliseconds. */
  readonly #waits = new Map<string, number>();
  readonly #settling = new Set<Promise<void>>();
  /**
   * Cached results of {@linkcode restoredAtMs} for all volumes. Cleared when a volume's replicated state
   * changes.
   */
  #restored: ReadonlyMap<string, number> | undefined;
  /** Cached names of the mirrored volumes. Cleared when the replicated state of any volume changes. */
  #mirrored: ReadonlySet<string> | undefined;
  #member: { cluster: VolumeCluster; maintenance: RegisterMaintenance } | undefined;
  #running: Promise<void> = Promise.resolve();

  constructor(options: VolumeCopiesOptions) {
    this.#options = options;
  }

  get hasJoined(): boolean {
    return this.#member !== undefined;
  }

  /** This node's view of the cluster. Throws `unavailable` until the node has joined. */
  get cluster(): VolumeCluster {
    if (this.#member !== undefined) return this.#member.cluster;
    throw cannot("use volumes", "unavailable", "this node is joining the cluster");
  }

  /**
   * Reads from disk which volumes are mirrored, so that {@linkcode isMirrored} works before this node has
   * joined. The node publishes its workloads before the join, and they must fail over if it dies at that
   * moment.
   */
  async findMirrored(): Promise<void> {
    const volumes = await this.#options.store.list();
    this.#mirrored = new Set(
      volumes.filter(({ isMirrored, isSingle }) => isMirrored && !isSingle).map(({ name }) => name),
    );
  }

  /**
   * Connects this node's volumes to the cluster, and starts reacting to changes of their replicated state.
   */
  async join(cluster: VolumeCluster): Promise<void> {
    const { store, nodeId, nowMs, log } = this.#options;
    const { records, votes } = cluster.registers;
    const maintenance = new RegisterMaintenance({ nodeId, cluster, nowMs, log });
    const volumes = await store.list();
    this.#member = { cluster, maintenance };
    this.#mirrored = undefined;
    // For each volume whose primary is this node, copy its replicated state from the cluster's records into
    // this node's store of Paxos votes. That store may be new and empty.
    for (const value of records.registers()) if (value.holder === nodeId) void votes.learn(value);
    votes.onChosen = ({ id, name, holder }) => {
      if (holder !== nodeId) this.#asked.delete(id);
      this.#restored = this.#mirrored = undefined;
      this.settleSoon(name);
    };
    const stop = records.listen((value) => {
      if (value.holder === nodeId || votes.get(value.id) !== undefined) void votes.learn(value);
      else this.settleSoon(value.name);
    });
    this.#closing.signal.addEventListener("abort", stop);
    for (const { name } of volumes) this.settleSoon(name);
    cluster.registers.recovery.join();
    this.#joined.resolve();
    const { signal } = this.#closing;
    this.#running = repeat(async () => {
      await Promise.all([maintenance.run(signal), maintenance.recoverVotes(signal)]);
      for (const name of [...this.#unsettled]) this.settleSoon(name);
    }, { everyMs: MAINTENANCE_MS, startsNow: true, signal }).ended;
  }

  /**
   * Returns whether a local copy of a volume is current, outdated and so on, according to the volume's latest
   * known replicated state. Returns undefined if the volume is not known to the cluster.
   */
  stateOf({ copy }: Pick<StoredVolume, "copy">): CopyState | undefined {
    const register = copy && this.#member?.cluster.registers.records.get(copy.volumeId);
    return register && copyState(copy!, { register, nodeId: this.#options.nodeId });
  }

  /**
   * Returns the time of the data to which a volume of this node was restored. Returns 0 if it was not
   * restored, or an operator has acknowledged the restore.
   */
  restoredAtMs(name: string): number {
    if (this.#member === undefined) return 0;
    this.#restored ??= new Map(
      this.cluster.registers.records.holders().filter(({ nodeId }) => nodeId === this.#options.nodeId)
        .map((primary) => [primary.name, primary.restoredAtMs]),
    );
    return this.#restored.get(name) ?? 0;
  }

  /**
   * Returns whether the volume with this name is mirrored. Reliable only if this node is or was its primary.
   */
  isMirrored(name: string): boolean {
    if (this.#member === undefined) return this.#mirrored?.has(name) ?? false;
    this.#mirrored ??= new Set(
      this.cluster.registers.records.registers().filter(isMirrored).map(({ name }) => name),
    );
    return this.#mirrored.has(name);
  }

  /**
   * Returns the fields of a volume's replicated state that make this node the primary with the given copy.
   */
  holding({ id }: Pick<VolumeCopy, "id">): Holding {
    return { holder: this.#options.nodeId, holderName: this.#options.nodeName, copyId: id };
  }

  /**
   * Resolves once this node is a volume's primary, and no former primary can still serve the volume. A
   * majority of the voting nodes is needed only if this node has just taken over, or had released its copy
   * for a move to another node.
   *
   * Throws `unavailable` if the local copy is outdated. Also throws if the copy was released for a move,
   * unless `takesBack` allows aborting that move.
   */
  async require(
    name: string,
    { signal = this.#closing.signal, takesBack = false }: { signal?: AbortSignal; takesBack?: boolean } = {},
  ): Promise<{ volume: StoredVolume; register: Register }> {
    const { store } = this.#options;
    await untilAborted(this.#joined.promise, signal);
    const { registers } = this.cluster;
    for (;;) {
      const volume = await store.get(name);
      await this.#askOnce(volume?.copy);
      if (this.reserved.has(name)) {
        throw cannot(`use volume "${name}"`, "unavailable", this.reserved.get(name)!);
      }
      if (volume === undefined || volume.isReleased || this.stateOf(volume) !== "current") {
        await this.lock.run(name, () => this.#reclaim(name, takesBack), { signal });
        continue;
      }
      const register = registers.records.get(volume.copy!.volumeId)!;
      if (register.joint !== undefined) {
        await this.lock.run(name, () => registers.change(register, () => undefined), { signal });
      } else if (register.priorLeaseMs === 0) return { volume, register };
      else await this.#awaitPriorLease(register, signal);
    }
  }

  /** Runs `work` while holding the locks of several volume names. */
  lockAll<T>(names: readonly string[], work: () => Promise<T>): Promise<T> {
    // Always take the locks in the same order, to prevent deadlocks.
    return [...new Set(names)].sort().reduceRight((inner, name) => () => this.lock.run(name, inner), work)();
  }

  /**
   * Registers a new volume with the cluster. `write` must create the volume's directory, with files or a disk
   * image, and label it with the ids that it is passed. The caller must hold the lock for the volume's name.
   */
  async register(
    { name, createdAtMs, mirroring }: Pick<Register, "name" | "createdAtMs" | "mirroring">,
    write: (copy: VolumeCopy) => Promise<void>,
  ): Promise<void> {
    const { registers } = this.cluster;
    const copy = { id: randomId(), volumeId: randomId(), generation: 0, epoch: 1 };
    await write(copy);
    const voters = wantedVoters([], this.#member!.maintenance.electorate());
    this.#asked.set(copy.volumeId, Promise.resolve());
    const value = {
      ...firstValue({ id: copy.volumeId, name, createdAtMs, ...this.holding(copy) }, voters),
      ...mirroring && { mirroring },
    };
    const dir = this.#options.store.path(name);
    const image = await this.mirrors?.images.inspect(dir);
    await registers.create(image === undefined ? value : withImage(value, image));
    if (image !== undefined) await this.mirrors?.images.adopt(dir, copy);
  }

  /**
   * Checks in the background whether this node's copy of a volume is still current, according to the volume's
   * replicated state, and acts on the result. Retries until that succeeds.
   */
  settleSoon(name: string): void {
    const { signal } = this.#closing;
    if (signal.aborted || isAnonymous(name)) return;
    this.#unsettled.delete(name);
    const work = this.settle(name).catch((error) => {
      this.#unsettled.add(name);
      const level = error instanceof RuntimeError && error.code === "unavailable" ? "debug" : "warn";
      if (!signal.aborted) {
        this.#options.log[level]("cannot check yet whether the local copy of a volume is current", {
          name,
          reason: reasonOf(error),
        });
      }
    }).finally(() => this.#settling.delete(work));
    this.#settling.add(work);
  }

  /**
   * Compares this node's copy of a volume with the volume's replicated state. If the copy is outdated, stops
   * the workloads that use it, and keeps its data as a separate volume. An operation on such a workload must
   * not await this, or it deadlocks.
   */
  async settle(name: string): Promise<void> {
    const { store, evict } = this.#options;
    const seen = await store.get(name);
    // Skip a volume that is still being moved to this node. The move itself either accepts or withdraws the
    // local copy.
    if (seen === undefined || seen.takenFrom !== undefined) return;
    await this.#askOnce(seen.copy);
    if (this.reserved.has(name) || this.stateOf(seen) === "current") return;
    const options = { signal: this.#closing.signal };
    const outdated = await this.lock.run(name, () => this.#checkOutdated(name), options);
    if (outdated === undefined) return;
    this.managedDirectories?.unmountLive(name);
    // Unmount before stopping the workloads, because a process that is waiting for a write cannot exit.
    if (outdated.volume.isMirrored) await this.mirrors?.vacate(name);
    // Evict the workloads without holding the volume's lock. Stopping a workload that has moved deletes its
    // volumes, which needs that lock.
    await evict(name, `its volume "${name}" ${outdated.reason}`);
    await this.lock.run(name, async () => {
      const still = await this.#checkOutdated(name);
      if (still === undefined || still.volume.copy?.id !== outdated.volume.copy?.id) return;
      // Set the outdated directory aside, unless it has nothing worth keeping. That is the case for a
      // provisional volume, and for a mirrored volume, whose data is in a disk image elsewhere.
      if (still.volume.isProvisional || still.volume.isMirrored) await this.discard(name);
      else await this.setAside(still.volume, still.reason);
    }, options);
  }

  /**
   * Renames an outdated copy, registers it as a new volume, and returns the new name. The caller must hold
   * the lock for the old name.
   */
  async setAside(volume: StoredVolume, reason: string, { nameAt = nameWithTime } = {}): Promise<string> {
    const { store, nowMs, log } = this.#options;
    const { name } = volume;
    let atMs = nowMs();
    while (await store.get(nameAt(name, atMs)) !== undefined) atMs += 1_000;
    const newName = nameAt(name, atMs);
    await this.lock.run(newName, async () => {
      this.managedDirectories?.unmountLive(name);
      await store.rename(name, newName);
      await this.managedDirectories?.evictShells(volume, newName);
      log.warn("an outdated copy of a volume is kept under another name", { name, newName });
      const text = `volume "${name}" ${reason}; the data that this node had is kept as "${newName}"`;
      this.cluster.note(text, name);
      await this.#registerExisting({ ...volume, name: newName }).catch((error) => {
        this.#unsettled.add(newName);
        throw error;
      });
    });
    return newName;
  }

  /**
   * Removes this node's copy of a volume, and deletes its data in the background. The caller must hold the
   * lock for the volume's name.
   */
  async discard(name: string): Promise<void> {
    const { store, log } = this.#options;
    this.managedDirectories?.unmountLive(name);
    const deleteData = await store.hide(name);
    deleteData().catch(onFailure(log).error("cannot delete a copy of a volume", { name }));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(cannot("go on", "canceled", "the agent is stopping"));
    await this.#running;
    await Promise.all(this.#settling);
  }

  /**
   * Asks the reachable voters for a volume's replicated state, once per agent start. Another node may have
   * taken over the volume while this node was down.
   */
  async #askOnce(copy: VolumeCopy | undefined): Promise<void> {
    const { registers } = this.cluster;
    const known = copy && registers.records.get(copy.volumeId);
    if (known === undefined) return;
    if (!this.#asked.has(known.id)) {
      this.#asked.set(known.id, this.#reads.run(() => registers.peek(known), this.#closing.signal));
    }
    await this.#asked.get(known.id);
  }

  /**
   * Waits until the lease of the volume's former primary has certainly ended, and records that in the
   * volume's replicated state.
   */
  async #awaitPriorLease(register: Register, signal: AbortSignal): Promise<void> {
    const { id, name, generation, epoch } = register;
    const key = `${id}/${generation}/${epoch}`;
    const endMs = this.#waits.get(key) ?? performance.now() + waitMsOf(register);
    if (!this.#waits.has(key)) {
      this.#options.log.info("waiting until the lease of a volume's previous node has expired", { name });
    }
    this.#waits.set(key, endMs);
    await sleep(Math.max(0, endMs - performance.now()), signal);
    await this.cluster.registers.change(register, endWait(register));
    this.#waits.delete(key);
  }

  /**
   * Makes this node's copy of a volume usable, or throws an error that says why it cannot be mounted. If the
   * copy was released for a move to another node and `takesBack` is set, aborts that move. The caller must
   * hold the lock for the volume's name.
   */
  async #reclaim(name: string, takesBack: boolean): Promise<void> {
    const { store } = this.#options;
    const { registers } = this.cluster;
    const refuse = (reason: string) => cannot(`use volume "${name}"`, "unavailable", reason);
    let outdated = await this.#checkOutdated(name);
    const volume = await store.get(name);
    if (volume === undefined) throw refuse("this node does not have it");
    if (volume.takenFrom !== undefined) throw refuse("it is being moved to this node");
    const copy = volume.copy!;
    if (outdated === undefined && volume.isReleased) {
      if (!takesBack) throw refuse("it is being moved to another node");
      await registers.change(registers.records.get(copy.volumeId)!, takeBack(this.holding(copy)));
      outdated = await this.#checkOutdated(name);
      if (outdated === undefined) await store.mark(name, "released", false);
    }
    if (outdated === undefined) return;
    this.settleSoon(name);
    throw refuse(`it ${outdated.reason}`);
  }

  /**
   * Checks whether this node's copy of a volume is outdated. Returns the reason if it is, or undefined if the
   * copy is current or missing. Throws `unavailable` if that cannot be decided yet. The caller must hold the
   * lock for the volume's name.
   */
  async #checkOutdated(name: string): Promise<{ volume: StoredVolume; reason: string } | undefined> {
    const { cluster, cluster: { registers } } = this;
    const volume = await this.#options.store.get(name);
    if (volume === undefined || volume.takenFrom !== undefined) return undefined;
    const { copy } = volume;
    let register = copy && registers.records.get(copy.volumeId);
    if (copy === undefined || register?.name !== name) return await this.#identify(volume);
    if (this.stateOf(volume) === "pending") {
      // This copy of the volume was created by an operation that may or may not have committed. Settle that
      // by rewriting the volume's replicated state unchanged. Afterwards, the operation has either committed
      // or never will.
      register = await registers.change(register, (current) => current);
    }
    if (this.stateOf(volume) === "foreign") {
      if (cluster.isLive(register.holder)) return { volume, reason: `is on node "${register.holderName}"` };
      register = await registers.change(register, takeOver(register, this.holding(copy)));
    }
    if (this.stateOf(volume) === "current") return undefined;
    const reason = register.copyId === "" ? "was discarded" : `is on node "${register.holderName}" now`;
    return { volume, reason };
  }

  /**
   * Handles a volume directory that matches no volume known to the cluster: finds the volume that it belongs
   * to, or registers it as a new one. This happens if the directory's metadata was damaged, its creation or
   * renaming was interrupted, or an operator has put it there. If another volume has the same name, returns
   * why the directory is outdated.
   */
  async #identify(volume: StoredVolume): Promise<{ volume: StoredVolume; reason: string } | undefined> {
    const { store, nodeId } = this.#options;
    const { name } = volume;
    const { registers: { records }, isBehind } = this.cluster;
    const primaries = records.holders(name);
    const own = primaries.find((primary) => primary.nodeId === nodeId);
    if (own !== undefined && volume.copy === undefined) {
      const { copyId: id, generation, epoch } = records.get(own.id)!;
      // The volume has lost its metadata, which may have said that it was released for a move to another
      // node. Assume that it was, so that it is mounted only after a majority has confirmed that this node is
      // still its primary.
      await store.mark(name, "released", true);
      return void await store.put({ ...volume, copy: { id, volumeId: own.id, generation, epoch } });
    }
    if (isBehind) {
      const reason = "this node has not synchronized with the cluster yet";
      throw cannot(`use volume "${name}"`, "unavailable", reason);
    }
    if (primaries.length > 0) return { volume, reason: `is on node "${primaries[0].nodeName}"` };
    if (volume.copy !== undefined && records.get(volume.copy.volumeId) === undefined) {
      // The volume is on this disk, but this node has no cluster record of it. Ask other members before
      // registering it as new, because a node that has just joined may not have received the records yet.
      const doubt = this.cluster.uncertainty() ?? await this.cluster.objection(name);
      if (doubt !== undefined) throw cannot(`use volume "${name}"`, "unavailable", doubt);
    }
    await this.#registerExisting(volume);
  }

  /** Registers an existing directory as a new volume. */
  #registerExisting(volume: StoredVolume): Promise<void> {
    const { store } = this.#options;
    return this.register(volume, async (copy) => {
      await store.put({ ...volume, copy });
      await store.mark(volume.name, "released", false);
      await store.mark(volume.name, "leased", false);
    });
  }
}

interface RegisterMaintenanceOptions {
  nodeId: string;
  cluster: VolumeCluster;
  nowMs: () => number;
  log: Log;
}

/**
 * Replaces the failed nodes among those that vote on the state of this node's volumes, and publishes that
 * state again if its record is stale. Makes no calls while everything is healthy.
 */
class RegisterMaintenance {
  readonly #options: RegisterMaintenanceOptions;
  /**
   * Since when each node that votes on a volume's state has been unreachable, by voter id, in monotonic
   * milliseconds.
   */
  readonly #awayMs = new Map<string, number>();

  constructor(options: RegisterMaintenanceOptions) {
    this.#options = options;
  }

  /** Returns the nodes that could vote on the state of this node's volumes. */
  electorate(): Electorate {
    const { cluster } = this.#options;
    const live = [cluster.registers.voter, ...cluster.voters()];
    const ids = new Map(live.map(({ id, nodeId }) => [nodeId, id]));
    for (const { id } of live) this.#awayMs.delete(id);
    const leaving = cluster.leaving();
    return {
      // Do not choose a node that is being removed as a new voter for a volume. Where it already is a voter,
      // it counts as live until it is replaced.
      live: live.filter(({ nodeId }) => !leaving.includes(nodeId)),
      stateOf: ({ id, nodeId }) => {
        if (id === live[0].id || ids.get(nodeId) === id) return "live";
        if (ids.has(nodeId) || cluster.isRevoked(nodeId)) return "gone";
        return performance.now() - this.#awayMs.getOrInsert(id, performance.now()) < REPLACE_VOTER_MS
          ? "away"
          : "absent";
      },
    };
  }

  /** Checks and repairs the replicated state of each volume on which this node votes, once. Never throws. */
  async run(signal: AbortSignal): Promise<void> {
    const { nodeId, cluster, nowMs, log } = this.#options;
    const { registers, registers: { records, votes } } = cluster;
    if (cluster.isBehind) return;
    let electorate: Electorate | undefined;
    for (const { chosen: { id }, atMs } of votes.list()) {
      if (signal.aborted) return;
      const [value, published] = [records.get(id)!, records.published(id)];
      const isOwn = value.holder === nodeId;
      // Publish the volume's state again if the published record is outdated or missing. Only the primary
      // recreates a missing record, because another node may simply have missed the volume's removal.
      const isLate = published !== undefined && compareValues(published, value) < 0;
      if (isLate ? Math.abs(nowMs() - atMs) > REPAIR_MS : published === undefined && isOwn) {
        await registers.publish(id);
      }
      // If a transaction on several volumes has been open for long, the node that began it may be gone.
      // Reading the volume's replicated state from the voting nodes finishes the transaction.
      if (value.joint !== undefined && Math.abs(nowMs() - atMs) > REPAIR_MS) await registers.read(value);
      if (isOwn) {
        await this.#replaceVoters(value, electorate ??= this.electorate()).catch(
          onFailure(log).debug("cannot replace one of the nodes that track a volume's owner, will retry", {
            volume: value.name,
          }),
        );
      } else if (value.joint === undefined && published === undefined && nowMs() - atMs > FORGET_MS) {
        if (value.holder === "" || !value.voters.some((voter) => voter.id === votes.id)) {
          votes.forget(id);
          registers.recovery.forget(id);
        }
      }
    }
  }

  /**
   * Asks the other nodes for any Paxos votes on volumes that this node may have forgotten, for example
   * because its disk was rolled back to a snapshot. This is done early, because by the time a vote is needed,
   * the only other node that knows it may be gone. Never throws.
   */
  async recoverVotes(signal: AbortSignal): Promise<void> {
    const { cluster: { registers: { records, votes, recovery } }, log } = this.#options;
    // Recover votes on the volumes in the cluster's records too, not only on those in this node's stored
    // votes. If this node's disk was rolled back to before a volume's creation, the stored votes do not
    // mention that volume at all.
    const values = [...votes.list().map(({ chosen }) => chosen), ...records.registers()]
      .filter(({ voters }) => voters.some(({ id }) => id === votes.id));
    for (let at = 0; at < values.length && !signal.aborted; at += MAX_FIRST_READS) {
      await Promise.all(
        values.slice(at, at + MAX_FIRST_READS).map((value) =>
          recovery.recover(value).catch(
            onFailure(log).warn("cannot recover this node's votes on the owners of volumes", {
              volume: value.name,
            }),
          )
        ),
      );
    }
  }

  async #replaceVoters(known: Register, electorate: Electorate): Promise<void> {
    const { nodeId, cluster } = this.#options;
    const update = (current: Register) => {
      const voters = current.holder === nodeId ? nextVoters(current.voters, electorate) : undefined;
      return voters && { ...current, voters };
    };
    for (let value = known; update(value) !== undefined;) {
      const states = value.voters.map((voter) => electorate.stateOf(voter));
      if (states.filter((state) => state === "live").length >= majorityOf(value)) {
        // Do not change the volume's voters while it takes part in a transaction, because that would abort
        // the transaction.
        if (value.joint !== undefined) return;
        value = await cluster.registers.change(value, update);
      } else if (
        states.filter((state) => state !== "gone").length < majorityOf(value) && cluster.hasMajority
      ) {
        // Replace the nodes that vote on the volume's state by force. They can never form a majority again,
        // because an operator has revoked or reinstalled too many of them.
        value = await cluster.registers.force(value, update);
        if (value.joint !== undefined) return;
      } else return;
    }
  }
}
