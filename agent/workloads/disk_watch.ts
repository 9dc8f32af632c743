import {
  BYTES_PER_INODE,
  type DiskAmount,
  type DiskLevel,
  type DiskLevels,
  type DiskUsage,
  formatSize,
  reserveOf,
  RESOURCES,
  sumOf,
} from "../../runtime/kernel/disk_level.ts";
import { AbortScope } from "../../runtime/lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { Semaphore } from "../../runtime/lib/locks.ts";
import { untilTickMs } from "../../runtime/lib/repeat.ts";
import type { Supervisor } from "./supervisor.ts";
import type { WorkloadContext } from "./context.ts";
import { DiskGuard } from "./disk_guard.ts";
import type { Workload } from "./workload.ts";

/**
 * Interval between readings of the free disk space, in milliseconds. The shorter one applies while free space
 * is close to the reserve.
 */
export const [DISK_POLL_MS, FAST_POLL_MS] = [1_000, 100];
/**
 * How much a workload can write within {@linkcode DISK_POLL_MS} on a fast machine. With less headroom than
 * this, the disk is polled faster.
 */
const MAX_WRITE_PER_POLL: DiskAmount = { bytes: 2 * 2 ** 30, inodes: 100_000 };
/**
 * Interval between routine measurements of a workload's disk usage, in milliseconds: for a workload with a
 * disk limit, and for one without. The interval of the latter starts as short, and doubles with each measurement.
 */
export const [LIMITED_INTERVAL_MS, IDLE_INTERVAL_MS] = [60_000, 3_600_000];
/**
 * Minimum interval between two measurements of a workload's disk usage, as a multiple of how long the last
 * one took. `FAST_FACTOR` applies after the disk's free space has dropped, and `SLOW_FACTOR` otherwise.
 */
const [FAST_FACTOR, SLOW_FACTOR] = [10, 50];
/**
 * A measurement of a workload's disk usage counts as long if it takes at least this many milliseconds. Long
 * measurements are spaced out, so that all of them together take only the fraction of the node's time that
 * {@linkcode SLOW_FACTOR} sets.
 */
const LONG_MS = 1_000;
/** Minimum delay before retrying a failed measurement of a workload's disk usage, in milliseconds. */
const RETRY_MS = 5_000;
const CONCURRENT_MEASUREMENTS = 8;
/**
 * Time after which a running measurement of disk usage stops counting toward `CONCURRENT_MEASUREMENTS`, so
 * that it does not block the others, in milliseconds.
 */
const TURN_MS = 5 * 60_000;
/** Fraction of its disk limit at which a workload gets a warning. */
const NEAR_LIMIT = 0.9;

/** The kept files of moved containers are deleted while less than this multiple of the reserve is free. */
const KEPT_FACTOR = 1.5;
/**
 * How long a stop waits for one deletion of kept files, and how soon to look for them again if there were none, in
 * milliseconds.
 */
const FREEING_MS = 10_000;

/** How much a workload or volume may still grow while its scope stores too much, in bytes. */
export const SCOPE_STEP_BYTES = 16 << 20;
/** The fraction of the reserve that stays, however much space scopes hold beyond their bounds. */
const LEAST_RESERVE = 1 / 4;

const NEVER = { atMs: -Infinity, tookMs: 0, hasFailed: false };

export interface DiskWatchOptions {
  /** Fraction of the bytes and inodes of a disk that workloads must leave free; 0 for no check. */
  reserve: number;
  /**
   * Resolves once the node has started. Routine measurements of disk usage wait for this promise, so that
   * they do not slow the start. Measurements after a drop in free space do not wait.
   */
  started?: Promise<void>;
  /**
   * Called with each reading of the free space after the node has started. Returns whether garbage is being
   * deleted to free space.
   */
  reclaimIfLow?: (levels: DiskLevels) => boolean;
}

/** The `DiskGuard` for one resource (bytes or inodes) of one file system. */
interface Watched {
  disk: keyof DiskLevels;
  resource: keyof DiskAmount;
  guard: DiskGuard;
}

/** The latest and the pending measurement of a workload's disk usage. */
interface Measured {
  /**
   * The workload's change counter (`version`) when its disk usage was last measured. If the counter has
   * changed, the workload may have run and written files since.
   */
  version?: number;
  /**
   * The workload's disk usage measurement that is in progress. `beganMs` is infinite while the measurement is
   * still queued.
   */
  pending?: { beganMs: number; canceled: AbortController };
  /**
   * End time and duration of the last measurement of the workload's disk usage, in milliseconds. Absent
   * before the first measurement.
   */
  last?: { atMs: number; tookMs: number; hasFailed: boolean };
}

/**
 * Watches the bytes and inodes of the node's disks. Stops a workload permanently if it uses up their reserve, or if its volumes exceed
 * its disk limit. See docs/explanations/applications.md.
 */
export class DiskWatch implements AsyncDisposable {
  readonly #context: WorkloadContext;
  readonly #options: DiskWatchOptions;
  readonly #supervisor: Pick<Supervisor, "fail">;
  readonly #closing = new AbortController();
  readonly #measurements = new Semaphore(CONCURRENT_MEASUREMENTS);
  readonly #pending = new Set<Promise<void>>();
  readonly #measured = new Map<string, Measured>();
  /** Measurements that have finished since the last poll. Failed ones have no `usage`. */
  readonly #results: { id: string; usage?: DiskUsage }[] = [];
  #watched?: Watched[];
  #cancelTimer = () => {};
  #hasFailed = false;
  #hasStarted: boolean;
  #polling?: Promise<void>;
  /** The latest deletion of kept files, unless it has ended and left some. */
  #freeing?: { beganMs: number; isRunning: boolean };

  constructor(context: WorkloadContext, options: DiskWatchOptions, supervisor: Pick<Supervisor, "fail">) {
    this.#context = context;
    this.#options = options;
    this.#supervisor = supervisor;
    this.#hasStarted = options.started === undefined;
    void options.started?.then(() => this.#hasStarted = true);
    this.#schedule(0);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(cannot("measure files", "canceled", "the agent is stopping"));
    this.#cancelTimer();
    await this.#polling;
    await Promise.all(this.#pending);
  }

  #schedule(delayMs: number): void {
    if (this.#closing.signal.aborted) return;
    const { setTimer, log } = this.#context.options;
    this.#cancelTimer();
    this.#cancelTimer = setTimer(() => {
      this.#polling = this.#poll().then(() => this.#hasFailed = false, (error) => {
        // Logged only for the first of several consecutive failures, because the poll is repeated every second.
        if (!this.#hasFailed) log.warn("cannot check the free space of the disk", { error: reasonOf(error) });
        this.#hasFailed = true;
      }).then(() => {
        this.#polling = undefined;
        const isNear = this.#measured.size > 0 &&
          this.#watched?.some(({ guard, resource }) => guard.headroom < MAX_WRITE_PER_POLL[resource]);
        this.#schedule(
          isNear || this.#results.length > 0
            ? FAST_POLL_MS
            : untilTickMs(DISK_POLL_MS, this.#context.options.steadyMs()),
        );
      });
    }, delayMs);
  }

  async #poll(): Promise<void> {
    const { engine, steadyMs } = this.#context.options;
    // Count the finished measurements of workloads' disk usage before reading the disks' free space.
    // Measurements that finish later are left for the next poll.
    const resultCount = this.#results.length;
    const levels = await engine.diskLevels();
    const workloads = this.#activity();
    const watched = this.#watched ??= watchedOf(
      levels,
      (resource, total) => this.#reserveOf(resource, total),
    );
    for (const { disk, resource, guard } of watched) {
      const { free, total } = levels[disk]!;
      guard.observe({ free: free[resource], total: total[resource] }, { nowMs: steadyMs(), workloads });
    }
    const results = this.#results.splice(0, resultCount);
    for (const { id, usage } of results) {
      for (const { disk, resource, guard } of watched) {
        guard.finish(id, usage && usageOn(disk, { usage, levels })[resource]);
      }
      const measured = this.#measured.get(id);
      if (measured !== undefined) measured.pending = undefined;
      const workload = this.#context.workloads.get(id);
      if (workload !== undefined && usage !== undefined) workload.diskUsage = usage;
    }
    const longCount =
      [...this.#measured].filter(([id, { last = NEVER }]) => workloads.get(id) && last.tookMs >= LONG_MS)
        .length;
    for (const [id, isActive] of workloads) {
      if (isActive && this.#isDue(id, longCount)) this.#measure(id);
      else this.#cancelIfEnded(id);
    }
    const isReclaiming = this.#hasStarted && this.#options.reclaimIfLow?.(levels);
    const canReclaim = isReclaiming && watched.every(({ guard }) => guard.canWait);
    const isFreeing = !canReclaim && this.#freeKeptDisks(levels);
    for (const each of watched) {
      const awaitsFreeing = isFreeing && each.disk === (levels.layers ? "layers" : "data");
      if (!awaitsFreeing && !(isReclaiming && each.guard.canWait)) this.#stopFilling(each);
    }
    for (const { id, usage } of results) if (usage !== undefined) this.#checkVolumes(id, usage.volumes);
    await this.#warn();
  }

  /** What scopes hold beyond their bounds comes out of the reserve, so that no neighbor is stopped for it. */
  #reserveOf(resource: keyof DiskAmount, total: number): number {
    const reserve = reserveOf(resource, { total, share: this.#options.reserve });
    const excess = resource === "bytes" ? this.#context.options.later.scopeRoom?.excessBytes ?? 0 : 0;
    return Math.max(LEAST_RESERVE * reserve, reserve - excess);
  }

  /**
   * Starts deleting the oldest kept files of moved containers if their disk is close to its reserve. Returns
   * whether to wait for that before a workload is stopped.
   */
  #freeKeptDisks({ data, layers: { free, total } = data }: DiskLevels): boolean {
    const { engine, steadyMs, log } = this.#context.options;
    const [bytes, inodes] = (["bytes", "inodes"] as const).map((resource) =>
      KEPT_FACTOR * reserveOf(resource, { total: total[resource], share: this.#options.reserve })
    );
    if (free.bytes >= bytes && free.inodes >= inodes) return false;
    const { beganMs = -Infinity, isRunning = false } = this.#freeing ?? {};
    if (steadyMs() - beganMs < FREEING_MS) return isRunning;
    if (isRunning) return false;
    const freeing = { beganMs: steadyMs(), isRunning: true };
    this.#freeing = freeing;
    this.#track(
      engine.freeKeptDisks({ bytes, inodes }).then((hasMore) => {
        if (hasMore) this.#freeing = undefined;
      }, (error) => {
        log.warn("cannot delete the kept files of replaced containers", { error: reasonOf(error) });
      }).finally(() => freeing.isRunning = false),
    );
    return true;
  }

  /**
   * Maps the id of each workload to whether it could have used disk space since its last measurement.
   * Starting and sleeping workloads count, because a process can fill the disk before its workload is
   * considered running.
   */
  #activity(): Map<string, boolean> {
    const activity = new Map<string, boolean>();
    for (const { id, phase, version, record } of this.#context.workloads.values()) {
      if (phase === "stopping") continue;
      const measured = this.#measured.getOrInsert(id, {});
      activity.set(
        id,
        record.outcome === undefined || measured.pending !== undefined || measured.version !== version,
      );
    }
    for (const [id, { pending }] of this.#measured) {
      if (activity.has(id)) continue;
      pending?.canceled.abort();
      this.#measured.delete(id);
    }
    return activity;
  }

  /**
   * Cancels a slow measurement of a workload's disk usage if the workload has exited, unless the disk is
   * filling up. Otherwise the measurements of frequently run jobs would pile up.
   */
  #cancelIfEnded(id: string): void {
    const { record, version } = this.#context.workloads.get(id)!;
    const measured = this.#measured.get(id)!;
    const { pending } = measured;
    if (pending === undefined || record.outcome === undefined) return;
    if (this.#context.options.steadyMs() - pending.beganMs < LONG_MS) return;
    if (this.#watched!.some(({ guard }) => guard.urgency(id) !== undefined)) return;
    pending.canceled.abort();
    measured.version = version;
  }

  /**
   * Whether a workload's disk usage should be measured now. `longCount` is the number of workloads whose last
   * measurement was long.
   */
  #isDue(id: string, longCount: number): boolean {
    const workload = this.#context.workloads.get(id)!;
    const { pending, last = NEVER, version } = this.#measured.get(id)!;
    const usage = workload.diskUsage;
    if (pending !== undefined || workload.container === undefined) return false;
    const elapsedMs = this.#context.options.steadyMs() - last.atMs;
    if (last.hasFailed && elapsedMs < RETRY_MS) return false;
    const urgencies = this.#watched!.map(({ guard }) => guard.urgency(id));
    if (urgencies.includes("now")) return true;
    const limit = limitOf(workload);
    const mayExceed = limit !== undefined && usage !== undefined &&
      this.#watched!.some(({ resource, guard }) =>
        usage.volumes.inodes > 0 &&
        usage.volumes[resource] + guard.lostSince(id) > limit[resource]
      );
    const room = Math.max(SCOPE_STEP_BYTES, workload.scopeRoomBytes ?? Infinity);
    const mayExceedScope = this.#watched!.some(({ resource, guard }) =>
      resource === "bytes" && guard.lostSince(id) > room
    );
    if (last.hasFailed || mayExceed || mayExceedScope || urgencies.includes("soon")) {
      return elapsedMs >= Math.max(DISK_POLL_MS, FAST_FACTOR * last.tookMs);
    }
    if (!this.#hasStarted || workload.phase !== "running" && version === workload.version) return false;
    const ageMs = this.#context.options.nowMs() - workload.record.startedAtMs;
    const isLimited = limit !== undefined || room < Infinity;
    const intervalMs = Math.max(LIMITED_INTERVAL_MS, isLimited ? 0 : Math.min(ageMs / 2, IDLE_INTERVAL_MS));
    return elapsedMs >=
      Math.max(intervalMs, SLOW_FACTOR * last.tookMs * (last.tookMs >= LONG_MS ? longCount : 1));
  }

  /** Starts measuring a workload's disk usage. A later poll handles the result. */
  #measure(id: string): void {
    const { steadyMs, setTimer } = this.#context.options;
    const measured = this.#measured.get(id)!;
    const pending = { beganMs: Infinity, canceled: new AbortController() };
    Object.assign(measured, { pending, version: this.#context.workloads.get(id)?.version });
    for (const { guard } of this.#watched!) guard.begin(id);
    const measure = async () => {
      pending.beganMs = steadyMs();
      const usage = await this.#usageOf(id, measured);
      measured.last = {
        atMs: steadyMs(),
        tookMs: steadyMs() - pending.beganMs,
        hasFailed: usage === undefined,
      };
      // Discard the result if the id now belongs to another instance of the workload.
      if (this.#measured.get(id) === measured) this.#results.push({ id, usage });
      if (this.#polling === undefined) this.#schedule(0);
    };
    this.#track(this.#measurements.run(() => {
      const turn = Promise.withResolvers<void>();
      const cancelTimer = setTimer(turn.resolve, TURN_MS);
      this.#track(measure().finally(turn.resolve));
      return turn.promise.finally(cancelTimer);
    }));
  }

  /** Measures a workload's disk usage. Returns undefined if the measurement fails or is canceled. */
  async #usageOf(id: string, { pending, last }: Measured): Promise<DiskUsage | undefined> {
    const { engine, log } = this.#context.options;
    using scope = new AbortScope([this.#closing.signal, pending?.canceled.signal]);
    try {
      scope.signal.throwIfAborted();
      return await engine.diskUsage(id, { signal: scope.signal });
    } catch (error) {
      const isRemoved = error instanceof RuntimeError && error.code === "not-found";
      if (isRemoved || scope.signal.aborted || last?.hasFailed) return undefined;
      log.warn("cannot measure the files of a workload", { id, error: reasonOf(error) });
    }
  }

  /**
   * Stops the workloads that are using up the space that a disk must keep free. If the data disk is short of
   * space, then also deletes the node's ballast (placeholder files that reserve space), so that the other
   * workloads can write again.
   */
  #stopFilling({ disk, resource, guard }: Watched): void {
    const ids = guard.judge();
    if (ids.length === 0) return;
    const { ballast } = this.#context.options;
    const stops = ids.map((id) => {
      const usage = this.#context.workloads.get(id)?.diskUsage;
      const used = usage === undefined ? 0 : sumOf(usage.layer, usage.volumes, usage.other)[resource];
      const reason = resource === "bytes"
        ? `it was filling the disk of its node: its files take at least ${formatSize(used)}`
        : `it was using up the inodes of its node's disk: it has at least ${used} files`;
      return { id, reason };
    });
    this.#stop(
      stops,
      disk === "data" && resource === "bytes" ? () => ballast?.freeSpaceForWorkloads() : undefined,
    );
  }

  #checkVolumes(id: string, { bytes, inodes }: DiskAmount): void {
    const limit = limitOf(this.#context.workloads.get(id));
    if (limit === undefined || bytes <= limit.bytes && inodes <= limit.inodes) return;
    const reason = bytes > limit.bytes
      ? `its volumes take ${formatSize(bytes)}, more than its limit of ${formatSize(limit.bytes)} (--disk)`
      : `its volumes have ${inodes} files, more than its limit of ${limit.inodes} (--disk)`;
    this.#stop([{ id, reason }]);
  }

  /**
   * Stops, in the background, workloads that use too much of the disk. `makeSpace` frees disk space. It is
   * called once none of these workloads is running, and before their final status is written to disk.
   */
  #stop(stops: readonly { id: string; reason: string }[], makeSpace?: () => Promise<void> | undefined): void {
    const { log, ballast } = this.#context.options;
    const ends = stops.map(() => Promise.withResolvers<void>());
    const freeSpace = Promise.all(ends.map(({ promise }) => promise)).then(makeSpace);
    this.#track(freeSpace);
    for (const [index, { id, reason }] of stops.entries()) {
      const { resolve } = ends[index];
      const onEnded = async () => {
        resolve();
        await freeSpace;
        await ballast?.makeSpace("routine");
      };
      this.#track(
        this.#supervisor.fail(id, { reason, onEnded }).catch((error) => {
          log.error("cannot stop a workload that takes too much of the disk", { id, error: reasonOf(error) });
        }).finally(resolve),
      );
    }
  }

  /** Sets and clears the warnings of workloads that are near their disk limit. */
  async #warn(): Promise<void> {
    for (const workload of [...this.#context.workloads.values()]) {
      const limit = limitOf(workload);
      if (limit === undefined || workload.phase !== "running") continue;
      const own = await this.#context.options.engine.ownDiskLevel(workload.id);
      const warning = warningOf(limit, { own, volumes: workload.diskUsage?.volumes });
      if (warning !== undefined && workload.diskWarning === undefined) {
        this.#context.emit("disk-nearly-full", workload.id, warning);
      }
      workload.setDiskWarning(warning);
    }
  }

  #track(work: Promise<void>): void {
    this.#pending.add(work);
    void work.finally(() => this.#pending.delete(work));
  }
}

function watchedOf(
  levels: DiskLevels,
  reserve: (resource: keyof DiskAmount, total: number) => number,
): Watched[] {
  return (["data", "layers", "volumes"] as const).filter((disk) => levels[disk] !== undefined).flatMap((
    disk,
  ) =>
    RESOURCES.map((resource) => ({
      disk,
      resource,
      guard: new DiskGuard((total) => reserve(resource, total)),
    }))
  );
}

/** Returns the part of a workload's usage that is on one of the node's file systems. */
export function usageOn(disk: keyof DiskLevels, { usage, levels }: { usage: DiskUsage; levels: DiskLevels }) {
  const parts = [["data", usage.other], ["layers", usage.layer], ["volumes", usage.volumes]] as const;
  return sumOf(
    ...parts.filter(([name]) => (name in levels ? name : "data") === disk).map(([, part]) => part),
  );
}

function limitOf(workload: Workload | undefined): DiskAmount | undefined {
  const bytes = workload?.spec.diskBytes;
  return bytes === undefined ? undefined : { bytes, inodes: Math.floor(bytes / BYTES_PER_INODE) };
}

/**
 * Returns the warning for a workload that is near its disk limit. The text omits the current usage, because
 * every change of the warning's text is sent to all nodes.
 */
function warningOf(limit: DiskAmount, { own, volumes }: { own?: DiskLevel; volumes?: DiskAmount }) {
  const names = { bytes: formatSize(limit.bytes), inodes: `${limit.inodes} files` };
  for (const resource of RESOURCES) {
    const share = `over ${100 * NEAR_LIMIT} % of ${names[resource]} (--disk)`;
    const filled = (volumes?.[resource] ?? 0) / limit[resource];
    if (filled >= NEAR_LIMIT && filled <= 1) {
      return `its volumes take ${share}, beyond which it is stopped`;
    }
    if (own !== undefined && own.free[resource] <= (1 - NEAR_LIMIT) * own.total[resource]) {
      return `its files take ${share}, beyond which writes fail`;
    }
  }
}
