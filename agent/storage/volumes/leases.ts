import { isDeepStrictEqual } from "node:util";
import type { Deadline, Deadlines, Fence } from "../../../runtime/container/fence.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { StoredVolume, VolumeCopy, VolumeStore } from "../../../runtime/volumes/mod.ts";
import type { VolumeUser } from "../../workloads/volume_provider.ts";
import { canFailOver, isConfirmed, isRenewedByWrites, leaseEndMs, workloadEndMs } from "./core/lease.ts";
import { majorityOf, type Register, type Voter } from "./core/register.ts";
import type { VolumeCopies } from "./volume_copies.ts";

/**
 * Duration of a volume's lease, in milliseconds. An agent that was killed must be back before the lease ends,
 * unless heartbeat writes renew it. Otherwise the volume's workloads are stopped.
 */
export const LEASE_MS = 25_000;
/**
 * Duration of the longer volume lease that an agent takes before it stops, so that a restart or upgrade stops
 * no workload, in milliseconds. If it expires, the workloads are killed. It matters only if a mirror fails
 * while the agent is down, because heartbeat writes to the mirrors otherwise renew the lease.
 */
const RESTART_LEASE_MS = 120_000;
/**
 * Number of attempts to extend the volumes' leases for a restart of the agent. An attempt can time out,
 * because each voter must write the extension to its disk, which can be briefly slow.
 */
const EXTEND_ATTEMPTS = 3;
/**
 * `RENEW_SHARE` is the interval between renewals of a volume's lease. `STOP_SHARE` is how long before the
 * lease ends the agent stops the volume's workloads. Both are fractions of the lease's duration.
 */
const [RENEW_SHARE, STOP_SHARE] = [1 / 4, 1 / 8];
/**
 * How often the deadlines of volume leases are checked and failed lease renewals are retried, in
 * milliseconds.
 */
const TICK_MS = 500;

export interface LeasesOptions {
  nodeId: string;
  store: VolumeStore;
  fence: Fence;
  /** Duration of the lease that a primary must hold to use a volume, in milliseconds. */
  leaseMs: number;
  users: () => VolumeUser[];
  /** Stops a workload's process within `graceMs`. The workload restarts once its volumes are usable again. */
  interrupt: (id: string, options: { reason: string; graceMs: number }) => Promise<void>;
  log: Log;
}

/**
 * This node's lease on a volume that is in use. Also exists for a volume that needs a lease but has none yet.
 */
interface Lease {
  name: string;
  copy: VolumeCopy;
  /**
   * Whether this node must hold a lease to use the volume. The flag is set before the volume's replicated
   * state starts to require a lease, and cleared only after that state no longer requires one.
   */
  isLeased: boolean;
  /**
   * End of the lease that a majority has granted, in milliseconds on the clock of the fence (the watchdog
   * that kills workloads whose lease has expired). Absent until this agent has renewed the lease.
   */
  endMs?: number;
  /**
   * Whether this volume lease was inherited from the previous agent process, whose workloads may still be
   * using the volume.
   */
  isAdopted?: boolean;
}

/**
 * Renews the leases of mirrored volumes (see `core/lease.ts`), and stops their workloads before a lease
 * expires. If the agent fails to do so, the fence (a watchdog outside the agent) kills them. One call to a
 * voter renews all leases of this node.
 */
export class Leases implements AsyncDisposable {
  readonly #options: LeasesOptions;
  readonly #copies: VolumeCopies;
  readonly #leases = new Map<string, Lease>();
  readonly #lock = new KeyedLock();
  readonly #closing = new AbortController();
  readonly #joined = Promise.withResolvers<void>();
  /** Ids of the voters that did not respond when this node last renewed the leases on its volumes. */
  readonly #silent = new Set<string>();
  readonly #interrupted = new Set<string>();
  /**
   * For each workload id, the time at which the watchdog kills the workload unless the leases on its volumes
   * are renewed. These deadlines were set before the agent restarted.
   */
  #inherited: ReadonlyMap<string, number> = new Map();
  /**
   * The deadlines at which the watchdog kills workloads whose volume leases were not renewed, as this agent
   * last set them. Undefined until the agent first sets them.
   */
  #deadlines: Deadlines | undefined;
  #running: Promise<unknown> | undefined;

  constructor(options: LeasesOptions, copies: VolumeCopies) {
    this.#options = options;
    this.#copies = copies;
  }

  /**
   * Starts renewing the leases of the volumes that running workloads use. Until this is called, the leases
   * expire at the times that the previous agent set.
   */
  async join(): Promise<void> {
    const { store, fence } = this.#options;
    this.#inherited = await fence.read();
    for (const volume of await store.list()) if (volume.takenFrom === undefined) this.#track(volume);
    for (const lease of this.#leases.values()) lease.isAdopted = true;
    this.#joined.resolve();
    this.#running = Promise.all([this.#keepRenewing(), this.#keepWatching().ended]);
  }

  /**
   * Resolves once a workload may start with a volume: either the volume needs no lease, or its lease is valid
   * and the watchdog (`fence`) enforces it.
   *
   * Without a majority, a mirrored volume may still be used if it is mounted and its mirrors acknowledge the
   * heartbeat writes. Otherwise throws `unavailable`.
   */
  async require(volume: StoredVolume): Promise<void> {
    const { fence, leaseMs } = this.#options;
    await this.#joined.promise;
    const lease = this.#track(volume);
    // This volume needs no lease. Still update the deadlines at which the watchdog stops workloads, to remove
    // any deadline left over from an earlier copy of the volume.
    if (lease === undefined) return await this.#setFence();
    const lasts = (endMs: number) => endMs - fence.nowMs() > 2 * STOP_SHARE * leaseMs;
    const isValid = () => !lease.isLeased || lasts(lease.endMs ?? 0);
    if (!isValid()) await this.#renewOne(lease);
    if (isValid()) await this.#adjust(lease);
    if (!isValid() && !lasts(await this.#endMs([this.#deadline(lease, lease.endMs ?? 0)]))) {
      const reason = this.#whyUnconfirmed(this.#valueOf(lease)!);
      throw cannot(`use volume "${volume.name}"`, "unavailable", reason);
    }
    // The watchdog, which kills workloads whose lease has expired, needs a deadline for each leased volume.
    // Only a renewal by a majority of the voters sets one. If there has been none, use a time in the past,
    // and rely on the heartbeat writes to the mirrors to extend it.
    if (lease.isLeased && !lease.isAdopted) lease.endMs ??= 0;
    await this.#setFence();
  }

  /** Forgets the lease of a volume that has moved away, so that its deadline does not apply when the volume moves back. */
  async forget(name: string): Promise<void> {
    if (this.#leases.delete(name)) await this.#setFence();
  }

  /** Extends the volume leases of running workloads, so that they last through a restart of the agent. */
  async [Symbol.asyncDispose](): Promise<void> {
    const { users, log } = this.#options;
    if (this.#closing.signal.aborted) return;
    this.#closing.abort();
    if (this.#running === undefined) return;
    await this.#running;
    const used = new Set(users().filter(({ isRunning }) => isRunning).flatMap(({ volumes }) => volumes));
    const leased = [...this.#leases.values()].filter(({ name, isLeased }) => isLeased && used.has(name));
    await Promise.all(leased.map((lease) => this.#lock.run(lease.name, () => this.#extend(lease))));
    await this.#setFence().catch(onFailure(log).error("cannot extend the leases on volumes"));
  }

  /**
   * Extends a volume's lease, and the deadline at which the watchdog kills its workloads, to last through a
   * restart of the agent. Never throws.
   */
  async #extend(lease: Lease): Promise<void> {
    const { fence, log } = this.#options;
    for (let attempt = 1; attempt <= EXTEND_ATTEMPTS; attempt++) {
      if (attempt > 1) await sleep(TICK_MS);
      try {
        const askedMs = fence.nowMs();
        const value = await this.#setLease(lease, RESTART_LEASE_MS);
        this.#renewed(lease, value, { askedMs, leaseMs: RESTART_LEASE_MS });
        return await this.#setFence();
      } catch (error) {
        log.warn("cannot extend the lease on a volume", {
          volume: lease.name,
          attempt,
          reason: reasonOf(error),
        });
      }
    }
  }

  /**
   * Returns the state of this node's lease on a volume, and starts tracking the lease if necessary. Returns
   * undefined if the volume needs no lease.
   */
  #track({ name, copy, isLeased: isMarked = false }: StoredVolume): Lease | undefined {
    const known = this.#leases.get(name);
    if (copy === undefined) return undefined;
    if (known?.copy.id === copy.id) return known;
    const isLeased = isMarked || (this.#valueOf({ copy })?.leaseMs ?? 0) > 0;
    if (!isLeased && !this.#mayFailOver(name)) return void this.#leases.delete(name);
    const lease = { name, copy, isLeased };
    this.#leases.set(name, lease);
    return lease;
  }

  async #keepRenewing(): Promise<void> {
    const { users, leaseMs, log } = this.#options;
    const { signal } = this.#closing;
    let isRenewed = false;
    await repeat(async () => {
      isRenewed = false;
      const isUsed = usedBy(users());
      for (const name of this.#leases.keys()) if (!isUsed(name)) this.#leases.delete(name);
      await this.#trackNewlyMirrored();
      // Tell the watchdog when to kill the workloads of expired leases before renewing the leases for the
      // first time, because the renewal may have to wait for other nodes.
      if (this.#deadlines === undefined) await this.#setFence();
      const all = [...this.#leases.values()];
      isRenewed = await this.#renewAll(all.filter(({ isLeased }) => isLeased));
      await this.#setFence();
      const mayFailOver = usedBy(users().filter(({ mayFailOver }) => mayFailOver));
      const changed = all.filter((lease) => this.#wantedMs(lease, mayFailOver(lease.name)) !== undefined);
      for (const lease of changed) if (!this.#lock.isBusy(lease.name)) void this.#adjust(lease);
    }, {
      pauseMs: () => isRenewed ? RENEW_SHARE * leaseMs : TICK_MS,
      startsNow: true,
      onError: onFailure(log).error("cannot renew the leases on volumes"),
      signal,
    }).ended;
    await this.#lock.idle();
  }

  /**
   * Starts taking leases on volumes that have gained mirrors while their workloads are running, so that these
   * volumes can fail over.
   */
  async #trackNewlyMirrored(): Promise<void> {
    const { users, store } = this.#options;
    for (const name of users().flatMap((each) => each.mayFailOver && each.isRunning ? each.volumes : [])) {
      if (this.#leases.has(name) || !this.#copies.isMirrored(name)) continue;
      const volume = await store.get(name);
      // Start tracking a lease for a volume that has none yet. Skip a volume that is already marked as leased
      // on disk: it has just moved here from another node, and its lease is tracked once its workload starts.
      if (volume?.copy && !volume.isLeased && this.#valueOf({ copy: volume.copy })?.leaseMs === 0) {
        this.#track(volume);
      }
    }
  }

  /**
   * Stops workloads gracefully shortly before their leases expire, at which point the watchdog would kill
   * them.
   */
  #keepWatching(): Loop {
    const { users, interrupt, leaseMs, log } = this.#options;
    const { signal } = this.#closing;
    const earlyMs = STOP_SHARE * leaseMs;
    return repeat(async () => {
      const expiring = await this.#expiring(earlyMs);
      for (const { id, isRunning } of expiring.size > 0 ? users() : []) {
        if (!isRunning || !expiring.has(id) || this.#interrupted.has(id)) continue;
        this.#interrupted.add(id);
        interrupt(id, {
          reason: "its node cannot renew the lease on its volume, so another node may take over",
          graceMs: earlyMs / 3,
        })
          .catch(onFailure(log).warn("cannot stop a workload whose volume lease has expired", { id }))
          .finally(() => this.#interrupted.delete(id));
      }
    }, { pauseMs: () => this.#deadlines?.size === 0 ? earlyMs : TICK_MS, signal });
  }

  /**
   * Returns the ids of the workloads that the watchdog kills within this time, unless their leases are
   * renewed.
   */
  async #expiring(withinMs: number): Promise<Set<string>> {
    const ids = new Set<string>();
    // Read the clock before reading the lease renewals. In the opposite order, a stall of the agent between
    // the two reads would make valid leases look about to expire.
    const soonMs = this.#options.fence.nowMs() + withinMs;
    const due = (id: string) => this.#deadlines?.get(id)?.filter(({ atMs }) => atMs <= soonMs) ?? [];
    for (const id of this.#deadlines?.keys() ?? []) if (await this.#endMs(due(id)) <= soonMs) ids.add(id);
    return ids;
  }

  /**
   * Returns when a workload must stop because the earliest of these volume leases expires. Heartbeat writes
   * that the mirrors have acknowledged extend a lease. Never throws.
   */
  async #endMs(deadlines: readonly Deadline[]): Promise<number> {
    const { fence, leaseMs, log } = this.#options;
    const renewals = deadlines.map(async ({ atMs, heartbeat }) => ({
      majorityEndMs: atMs,
      heartbeatSentMs: heartbeat &&
        await fence.heartbeatSentMs(heartbeat.copyId).catch((error) =>
          void log.warn("cannot read the heartbeat of a volume", { reason: reasonOf(error) })
        ),
    }));
    return workloadEndMs(await Promise.all(renewals), leaseMs);
  }

  #deadline(lease: Lease, atMs: number): Deadline {
    const { nodeId: holder, leaseMs } = this.#options;
    const value = this.#valueOf(lease);
    const copyId = lease.copy.id;
    return value !== undefined && isRenewedByWrites(value, { holder, copyId })
      ? { atMs, heartbeat: { copyId, leaseMs } }
      : { atMs };
  }

  /**
   * Renews the leases of volumes with as few calls as possible, by first asking only a bare majority of the
   * nodes that vote on each volume. Returns whether all leases were renewed.
   */
  async #renewAll(leases: readonly Lease[]): Promise<boolean> {
    const { fence, leaseMs } = this.#options;
    const { registers } = this.#copies.cluster;
    let open = leases.map((lease) => ({ lease, value: this.#valueOf(lease)! }))
      .filter(({ lease, value }) => this.#holds(lease, value));
    if (open.length === 0) return true;
    const askedMs = fence.nowMs();
    const answers = new Map<string, ReadonlySet<string>>();
    const rank = ({ id }: Voter) => id === registers.voter.id ? 0 : this.#silent.has(id) ? 2 : 1;
    for (const isBare of [true, false]) {
      const voters = open.flatMap(({ value }) =>
        value.voters.toSorted((a, b) => rank(a) - rank(b)).slice(0, isBare ? majorityOf(value) : undefined)
      );
      const asked = new Map(voters.filter(({ id }) => !answers.has(id)).map((voter) => [voter.id, voter]));
      await Promise.all(Array.from(asked.values(), async (voter) => {
        const stamps = await registers.confirmed(voter);
        if (stamps === undefined) return void this.#silent.add(voter.id);
        this.#silent.delete(voter.id);
        answers.set(voter.id, stamps);
      }));
      open = open.filter(({ lease, value }) => {
        if (!isConfirmed(value, answers)) return true;
        this.#renewed(lease, value, { askedMs, leaseMs });
      });
      // Tell the watchdog, which stops a volume's users when its lease expires, about the leases renewed so
      // far. The remaining renewals may have to wait for slow nodes.
      if (open.length > 0) await this.#setFence();
    }
    // Find the volume leases that were not renewed although a majority of voters responded. Those voters
    // disagree with this node about the volume's state, so renew each such lease with a full quorum read.
    const disputed = open.filter(({ value }) =>
      value.voters.filter(({ id }) => answers.has(id)).length >= majorityOf(value)
    );
    await Promise.all(disputed.map(({ lease }) => this.#renewOne(lease)));
    return open.length === 0;
  }

  async #renewOne(lease: Lease): Promise<void> {
    const { fence, leaseMs } = this.#options;
    const askedMs = fence.nowMs();
    const { value, isCurrent } = await this.#copies.cluster.registers.read(this.#valueOf(lease)!);
    if (isCurrent) this.#renewed(lease, value, { askedMs, leaseMs });
  }

  #renewed(lease: Lease, value: Register, renewal: { askedMs: number; leaseMs: number }): void {
    if (this.#holds(lease, value)) lease.endMs = leaseEndMs(value, renewal);
  }

  /**
   * Returns the lease duration that should be stored in the volume's replicated state, where zero means no
   * lease. Returns undefined if the stored duration needs no change.
   */
  #wantedMs(lease: Lease, mayFailOver: boolean): number | undefined {
    const value = this.#valueOf(lease);
    if (value === undefined || !this.#holds(lease, value)) return undefined;
    if (!mayFailOver || !canFailOver(value)) return lease.isLeased ? 0 : undefined;
    return value.leaseMs === this.#options.leaseMs ? undefined : this.#options.leaseMs;
  }

  /**
   * Starts, shortens or ends a volume's lease in the volume's replicated state, depending on whether its
   * workloads may fail over. Never throws, because a failure is retried periodically.
   */
  #adjust(lease: Lease): Promise<void> {
    const { store, log } = this.#options;
    const { name } = lease;
    return this.#lock.run(name, async () => {
      const wantedMs = this.#wantedMs(lease, this.#mayFailOver(name));
      if (wantedMs === undefined || this.#closing.signal.aborted) return;
      if (wantedMs > 0) {
        if (!lease.isLeased) {
          lease.endMs = undefined;
          await this.#renewOne(lease);
        }
        if (lease.endMs === undefined) return;
        // Note on disk that the volume needs a lease, and tell the watchdog that stops its workloads when the
        // lease expires. Do both before the volume's replicated state shows the lease, because from then on
        // other nodes may take the volume over when the lease expires.
        lease.isLeased = true;
        await store.mark(name, "leased", true);
        await this.#setFence();
      }
      const value = await this.#setLease(lease, wantedMs);
      if (wantedMs > 0 || !this.#holds(lease, value)) return;
      await store.mark(name, "leased", false);
      lease.isLeased = false;
      await this.#setFence();
    }).catch(onFailure(log).debug("cannot change the lease on a volume, will retry", { volume: name }));
  }

  /**
   * Stores a lease duration in the volume's replicated state. Writes it even if it is unchanged, so that an
   * earlier, unfinished Paxos proposal for another duration cannot take effect afterwards.
   */
  #setLease(lease: Lease, leaseMs: number): Promise<Register> {
    return this.#copies.cluster.registers.change(
      this.#valueOf(lease)!,
      (current) => this.#holds(lease, current) ? { ...current, leaseMs } : undefined,
    );
  }

  /**
   * Tells the fence (the watchdog outside the agent) when to kill each workload unless its leases are
   * renewed.
   */
  #setFence(): Promise<void> {
    const { users, fence } = this.#options;
    // Serialize the updates of the watchdog's deadlines with the lock for the empty key. The other keys of
    // this lock are volume names, which are never empty.
    return this.#lock.run("", async () => {
      const deadlines = new Map<string, Deadline[]>();
      for (const { id, volumes } of this.#leases.size > 0 ? users() : []) {
        const leased = volumes.flatMap((name) => this.#leases.get(name) ?? []).filter(({ isLeased }) =>
          isLeased
        );
        const ends = leased.flatMap((lease) => {
          const atMs = lease.endMs ?? (lease.isAdopted ? this.#inherited.get(id) ?? 0 : undefined);
          return atMs === undefined ? [] : this.#deadline(lease, atMs);
        });
        if (ends.length > 0) deadlines.set(id, ends);
      }
      if (isDeepStrictEqual(deadlines, this.#deadlines)) return;
      await fence.set(deadlines);
      this.#deadlines = deadlines;
    });
  }

  /**
   * Returns a message for the operator about a volume lease that cannot be renewed. It says which nodes must
   * respond before the volume can be used.
   */
  #whyUnconfirmed(value: Register): string {
    const { cluster } = this.#copies;
    const { nodeId } = this.#options;
    const others = value.voters.filter(({ id }) => id !== cluster.registers.voter.id);
    const needed = majorityOf(value) - (value.voters.length - others.length);
    const failure = `${cluster.nodeName(nodeId)} cannot renew its lease`;
    if (needed === 0) return failure;
    const names = others.map((voter) => cluster.nodeName(voter.nodeId)).sort().join(" and ");
    const enough = needed === 1 ? "one of them responds" : `${needed} of them respond`;
    return `${failure} with ${names}, so another node may be using it; its workloads start when ${enough}`;
  }

  #mayFailOver(name: string): boolean {
    return this.#options.users().some(({ volumes, isOfGroup, mayFailOver }) =>
      mayFailOver && (volumes.includes(name) || isOfGroup?.(name))
    );
  }

  #valueOf({ copy }: Pick<Lease, "copy">): Register | undefined {
    return this.#copies.cluster.registers.records.get(copy.volumeId);
  }

  #holds({ copy }: Lease, value: Register | undefined): boolean {
    return value?.holder === this.#options.nodeId && value.copyId === copy.id && value.priorLeaseMs === 0;
  }
}

/**
 * Returns a function that tests whether one of these workloads uses a volume, or fails over together with it.
 */
function usedBy(users: readonly VolumeUser[]): (name: string) => boolean {
  const mounted = new Set(users.flatMap(({ volumes }) => volumes));
  const groups = users.flatMap(({ isOfGroup }) => isOfGroup ?? []);
  return (name) => mounted.has(name) || groups.some((isOfGroup) => isOfGroup(name));
}
