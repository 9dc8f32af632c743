import { allDone } from "../../../runtime/lib/async.ts";
import { isDiskFull, reasonOf } from "../../../runtime/lib/errors.ts";
import { writeAtomically } from "../../../runtime/lib/files.ts";
import { untilTickMs } from "../../../runtime/lib/repeat.ts";
import { type CopyUsage, FORCED_UNMOUNT } from "../../../runtime/mirror/contract.ts";
import { stopInOrder } from "../../workloads/boot_order.ts";
import type { MirrorStatus } from "../../workloads/volume_provider.ts";
import { capacityOf, copiesOf, hasImage, minCopiesOf, mirrorsInSync } from "../volumes/core/mirroring.ts";
import { awaitsDefaultMinimum } from "../volumes/core/spare.ts";
import type { MirrorCopy, Register } from "../volumes/core/register.ts";
import { LEASE_MS } from "../volumes/leases.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { Conversions } from "./conversions.ts";
import { hasRepeatedError, isDisputed } from "./core/disputes.ts";
import { isNearlyFull } from "./core/growth.ts";
import { amend, isPrimary, markSlow, raiseDefaultMinimum } from "./core/steps.ts";
import { NoSpaceError } from "./fetch.ts";
import { Repairs } from "./repairs.ts";
import { ReserveWatch } from "./reserve_watch.ts";
import { Sizing } from "./sizing.ts";
import { BlockedWrites, StallWatch } from "./workload_states/stall_watch.ts";
import { CopiesMissingError, VolumeMount } from "./volume_mount.ts";
import { BEING_SENT } from "../volumes/volume_copies.ts";

/**
 * Interval of {@linkcode HeldVolume.tick}, which checks a mirrored volume's mount and its mirrors, in
 * milliseconds.
 */
export const TICK_MS = 500;
/**
 * How often to check a mirrored volume's free space, and whether it must be converted or compared with its
 * mirrors, in milliseconds.
 */
const MAINTENANCE_MS = 5_000;
/**
 * How often to check a healthy mirrored volume that has no I/O requests, in milliseconds. A new request is
 * noticed within {@linkcode TICK_MS}.
 */
const IDLE_WATCH_MS = 2_000;
/**
 * Minimum interval at which the mirrors shorten their lists of recently written blocks, by dropping the
 * blocks that all copies have, in milliseconds. After a failover, only the blocks still on those lists need
 * to be compared.
 */
const TRACK_MS = 2_000;
/** Delay before a failed conversion, comparison or move of a volume is retried, in milliseconds. */
const RETRY_MS = 60_000;
/**
 * Delay before a failed mount is retried while this node's disk is failing, in milliseconds. Retries are
 * throttled because each attempt changes the volume's register, its replicated state.
 */
const BAD_DISK_REMOUNT_MS = 10_000;
/** How often all data of a volume is compared with its mirrors, in milliseconds. */
const COMPARE_MS = 7 * 86_400_000;
/**
 * Time after which blocked writes to a mirrored volume fail, in milliseconds. While a write is blocked, its
 * process cannot be killed, and the machine cannot shut down.
 */
const MAX_WAIT_MS = LEASE_MS;
/**
 * How long a volume's primary may keep failing to mount it for lack of `min_copies` copies, while enough
 * nodes with copies are reachable, in milliseconds. After that, a mirror takes over.
 */
const MAX_SHORT_MS = 10_000;

const OLD_MOUNT_WARNING =
  "it is still mounted as version 0.4.0 did, so a failover can leave zeros in files that were not synced; " +
  'to mount it again, run "hypercore down" and "hypercore up" for its application, or move its workloads';

type TaskName = "stalls" | "watch" | "slow" | "repair" | "reserve" | "track" | "upkeep" | "spare" | "compare";

/**
 * A periodic task in the supervision of a mirrored volume. Runs of the same task never overlap, and no task
 * waits for another.
 */
interface Task {
  /**
   * Maximum time between two runs of the task, in milliseconds. If `retryMs` is set, it applies instead after
   * a failed run.
   */
  everyMs: number;
  retryMs?: number;
  work(): Promise<void> | undefined;
  running?: Promise<void>;
  /** When the task's latest run ended, in monotonic milliseconds. `failure` is the text of its `error`. */
  endedMs?: number;
  error?: unknown;
  failure?: string;
}

/**
 * Supervises a volume with mirror settings for as long as this node is its primary. The volume stays mounted
 * even if no workload uses it.
 */
export class HeldVolume {
  readonly mount: VolumeMount;
  readonly repairs: Repairs;
  readonly sizing: Sizing;
  readonly conversions: Conversions;
  /** The volume's space usage, as last measured. Undefined if it was not mounted. */
  usage: CopyUsage | undefined;
  /**
   * Whether this node's disk failed to write the volume's data when the volume was last mounted. The node
   * then evicts the volume's workloads.
   */
  hasDiskFailed = false;
  /** Postpones the creation of mirrors until this signal aborts or a workload uses the volume. */
  defersMirrorsUntil: AbortSignal | undefined;
  readonly #context: MirrorContext;
  readonly #stalls: StallWatch;
  readonly #reserve: ReserveWatch;
  readonly #tasks: Record<TaskName, Task> = {
    stalls: { everyMs: TICK_MS, work: () => this.#stalls.look(this.#tasks.watch.error) },
    watch: { everyMs: TICK_MS, work: () => this.#watch() },
    slow: { everyMs: TICK_MS, retryMs: MAINTENANCE_MS, work: () => this.#reportSlowCopies() },
    repair: { everyMs: TICK_MS, work: () => this.#mayRepair ? this.repairs.run() : undefined },
    reserve: { everyMs: MAINTENANCE_MS, work: () => this.#reserve.enforce() },
    track: { everyMs: TRACK_MS, work: () => this.mount.trackWrites() },
    upkeep: { everyMs: MAINTENANCE_MS, retryMs: RETRY_MS, work: () => this.#keepUp() },
    spare: {
      everyMs: MAINTENANCE_MS,
      work: () =>
        this.#mayRepair && !this.#isBusy ? this.#context.spares.review(this.mount.value) : undefined,
    },
    compare: {
      everyMs: MAINTENANCE_MS,
      retryMs: RETRY_MS,
      work: () => this.repairs.compareIf(() => this.#isComparisonDue),
    },
  };
  #hasEnded = false;
  /**
   * Whether the latest maintenance run found that the volume is still mounted as version 0.4.0 mounted it.
   */
  #hasOldMount = false;
  /** Why the volume must not be mounted now. Undefined if it may be. */
  #blocked: string | undefined;
  /** When the supervision of the volume began. This and the next two times are in monotonic milliseconds. */
  readonly #beganMs = performance.now();
  #servedMs = performance.now();
  #nextMoveMs = 0;
  /**
   * Time until which a healthy volume without I/O requests is not checked again, in monotonic milliseconds.
   */
  #healthyUntilMs = 0;
  /**
   * Since when the volume has had fewer than `min_copies` copies, although enough nodes are reachable, in
   * monotonic milliseconds. See {@linkcode MAX_SHORT_MS}.
   */
  #shortSinceMs: number | undefined;
  /**
   * The error of the latest attempt to mount the volume, and when to try again. Undefined if that attempt did
   * not fail.
   */
  #failedMount: { error: unknown; retryAtMs: number } | undefined;

  constructor(context: MirrorContext, value: Register) {
    this.#context = context;
    this.mount = new VolumeMount(context, {
      value,
      replace: (ids) => this.repairs.replace(ids),
      movePeer: () => this.repairs.movePeerId,
    });
    this.repairs = new Repairs(context, this.mount);
    this.#stalls = new StallWatch(context, this.mount);
    this.sizing = new Sizing(context, this);
    this.conversions = new Conversions(context, this);
    this.#reserve = new ReserveWatch(context, this);
  }

  /** Whether this node is still the volume's primary, as far as it knows. */
  get isHeld(): boolean {
    return !this.#hasEnded && isPrimary(this.mount.primary, this.mount.value);
  }

  /**
   * Whether the volume is moving to another node, either on its own or with workloads that are already
   * stopped for the move.
   */
  get isLeaving(): boolean {
    if (this.#context.directories.reserved.get(this.mount.name) === BEING_SENT) return true;
    return this.#context.manager.list().some(({ hold }) => hold?.volumes.includes(this.mount.name));
  }

  get status(): MirrorStatus {
    const { mount, repairs } = this;
    const unmounted = hasImage(mount.value) && !mount.isOpen ? "it is not mounted" : undefined;
    const { filling, fetching } = mount;
    const awaited = filling?.mirror.isInSync ? "a comparison with its copy" : "its copy";
    const waiting = filling
      ? `it waits for ${awaited} on node "${filling.mirror.nodeName}", which min_copies requires`
      : fetching?.status;
    const oldMount = this.#hasOldMount ? OLD_MOUNT_WARNING : undefined;
    const warnings = [repairs.problem, this.#tasks.upkeep.failure, this.#tasks.compare.failure, oldMount];
    return {
      problem: this.#blocked ?? waiting ?? this.#tasks.watch.failure ?? unmounted,
      warnings: warnings.filter((each) => each !== undefined),
      progress: filling ? new Map([[filling.mirror.id, filling.ratio]]) : repairs.progress,
      dataPath: mount.dataPath,
      faults: mount.faults,
    };
  }

  /** Starts each periodic task that would be overdue if it waited for the next tick. */
  tick(): void {
    if (!this.isHeld) return;
    const nextMs = performance.now() + TICK_MS;
    for (const [name, task] of Object.entries(this.#tasks)) {
      const { everyMs, retryMs = everyMs, endedMs = this.#beganMs, failure } = task;
      if (nextMs > endedMs + (failure === undefined ? everyMs : retryMs)) this.#begin(name, task);
    }
  }

  /**
   * Waits until the volume has all its copies, like `Repairs.complete`, but starts the resyncs at once
   * instead of at the next periodic repair.
   */
  completeCopies(signal?: AbortSignal): Promise<void> {
    if (this.isHeld) this.#begin("repair", this.#tasks.repair);
    return this.repairs.complete({ signal });
  }

  /**
   * Stops supervising the volume, and waits for the running tasks. Does not unmount the volume. Never throws.
   */
  async end(): Promise<void> {
    this.#hasEnded = true;
    using _stalls = this.#stalls;
    await Promise.all(Object.values(this.#tasks).map(({ running }) => running));
    await this.repairs.settled();
  }

  /**
   * Unmounts the volume for a shutdown of the machine, and stops supervising it. Forces the unmount if the
   * flush stalls, or when `deadline` aborts.
   */
  async shutDown(deadline: AbortSignal): Promise<void> {
    const { mount } = this;
    try {
      // Stop supervising the volume only after the flush. If a mirror fails meanwhile, the supervision drops
      // that mirror, so that it does not block the flush.
      await mount.flush(deadline).finally(() => void this.end());
    } catch (error) {
      this.#context.note(
        `volume "${mount.name}" ${FORCED_UNMOUNT}, because its node shuts down: ${reasonOf(error)}`,
        mount.name,
      );
      return await mount.force();
    }
    await mount.close().catch(async (error) => {
      await mount.abort();
      throw error;
    });
  }

  /**
   * Makes the volume independent of a mirror whose machine shuts down. Drops the mirror if possible.
   * Otherwise writes are about to block, so stops the workloads and unmounts the volume while the mirror can
   * still take their last writes. The workloads restart once the volume can be mounted again.
   */
  async dismiss({ nodeId, nodeName }: MirrorCopy): Promise<void> {
    const { manager, apps, note, log } = this.#context;
    const { mount, mount: { name } } = this;
    const warn = (message: string) => (error: unknown) =>
      void log.warn(message, { volume: name, reason: reasonOf(error) });
    if (await mount.dropMirrorOn(nodeId).catch(warn("cannot drop a mirror whose node shuts down"))) return;
    const reason = `it needs its copy on node "${nodeName}", which shuts down`;
    note(`the workloads of volume "${name}" are stopped, because ${reason}`, name);
    this.#blocked = reason;
    try {
      await stopInOrder(manager.usersOf(name), {
        dependenciesOf: (replica) => apps.dependenciesOf(replica),
        stop: ({ id, spec }) =>
          Promise.try(() =>
            manager.interrupt(id, {
              reason: `volume "${name}": ${reason}`,
              graceMs: spec.stopGraceMs,
              wakes: true,
            })
          ).catch(warn("cannot stop a workload before its volume is unmounted")),
      });
      await mount.flush();
      await mount.close();
    } finally {
      this.#blocked = undefined;
    }
  }

  /** Mounts the volume at its data directory. Throws `unavailable` if that is not possible now. */
  async open(options?: { isPromoted: boolean }): Promise<void> {
    const { mount } = this;
    await this.conversions.settled();
    // A restore creates a plain directory if the node cannot store a disk image. A plain directory has no
    // mirrors. So if `min_copies` is above 1, no process may use the volume until it is converted to a disk
    // image.
    const needsMirrors = () => minCopiesOf(mount.value) > 1 && !hasImage(mount.value);
    if (needsMirrors()) await this.conversions.convertUnused();
    if (needsMirrors()) {
      throw refusal(mount.name, {
        action: "use",
        reason: "it is not mirrored yet, which min_copies requires",
        code: "unavailable",
      });
    }
    await this.#makeDirectory();
    await mount.open(() => this.#blocked === undefined && this.isHeld, options);
    if (this.#blocked === undefined && (mount.isOpen || !await mount.directory.isMarkedAsMirrored())) return;
    throw refusal(mount.name, {
      action: "use",
      reason: this.#blocked ?? "it is not mounted",
      code: "unavailable",
    });
  }

  /** Waits until the configured number of copies are in sync. Returns a message if that is not possible now. */
  async awaitCopies(signal: AbortSignal): Promise<string | undefined> {
    const { mount, repairs, conversions } = this;
    await conversions.idle(signal);
    const { wanted } = mount.value.mirroring!;
    if (wanted === 1) return undefined;
    const awaitsMinimum = awaitsDefaultMinimum(mount.value.mirroring);
    const problem = (reason: string) => {
      const count = mirrorsInSync(mount.value).length + 1;
      return `volume "${mount.name}" has only ${count} of ${wanted} copies, and gets the missing ones as soon as possible: ${reason}`;
    };
    // Convert the volume to a disk image now, instead of waiting for the next maintenance run. Errors are
    // ignored here, because `conversions.problem` records them.
    if (!hasImage(mount.value) && conversions.problem === undefined && !this.#isBusy) {
      await conversions.convertIfDue().catch(() => {});
    }
    if (!hasImage(mount.value)) return problem(conversions.problem ?? "it is not converted yet");
    const slow = copiesOf(mount.value).find(({ isSlow, isInSync }) => isSlow && !isInSync);
    if (slow !== undefined) return problem(`${slow.nodeName} is too slow for its writes`);
    try {
      await repairs.complete({ signal });
      if (awaitsMinimum) {
        await mount.change(raiseDefaultMinimum(mount.primary, this.#context.nodes.awayCount()));
      }
    } catch (error) {
      signal.throwIfAborted();
      return problem(repairs.problem ?? reasonOf(error));
    }
  }

  /**
   * Whether the volume is moving or reserved, or one of its workloads is starting. A conversion between
   * directory and disk image must then wait.
   */
  get #isBusy(): boolean {
    const { directories, manager } = this.#context;
    const { name } = this.mount;
    return this.isLeaving || this.#blocked !== undefined || directories.reserved.has(name) ||
      manager.usersOf(name).some(({ phase, record }) =>
        phase === "starting" || record.takenFrom !== undefined
      );
  }

  get #mayRepair(): boolean {
    const isDeferred = this.defersMirrorsUntil?.aborted === false;
    if (isDeferred && this.#context.manager.usersOf(this.mount.name).length === 0) return false;
    return this.mount.isOpen && !this.#context.takeoverQueue.pausesRepairs(performance.now());
  }

  /** Starts a periodic task, unless its previous run is still in progress. */
  #begin(name: string, task: Task): void {
    const finish = (reason?: string, error?: unknown) => {
      if (reason !== undefined && reason !== task.failure && this.isHeld) {
        this.#context.log.warn("a mirrored volume has a problem", {
          volume: this.mount.name,
          task: name,
          reason,
        });
      }
      task.failure = reason;
      task.error = error;
      task.endedMs = performance.now();
      task.running = undefined;
    };
    task.running ??= Promise.try(task.work).then(() => finish(), (error) => finish(reasonOf(error), error));
  }

  async #watch(): Promise<void> {
    const { mount } = this;
    if (!mount.isOpen) return await this.#reopen();
    this.#shortSinceMs = undefined;
    try {
      if (mount.copy.primary.isIdle() && performance.now() < this.#healthyUntilMs) return;
      this.#healthyUntilMs = 0;
      this.#begin("reserve", this.#tasks.reserve);
      const state = await mount.dropFailedMirrors();
      this.hasDiskFailed = state?.kind === "disk-hangs" || (state?.kind === "disk-failed" && !state.isFull);
      if (state?.kind === "serving" && state.stalled.length === 0) {
        // Schedule the next health check of this volume at the same timer tick as those of all other idle
        // volumes. Subtract half a tick, so that a timer that fires slightly early does not miss it.
        this.#healthyUntilMs = performance.now() + untilTickMs(IDLE_WATCH_MS) - TICK_MS / 2;
      }
      if (state?.kind === "broken" || state?.kind === "unmounted") {
        await this.#restart("its mount has failed");
      }
      if (state?.kind === "read-only") {
        await this.#restart("its file system has turned read-only after an error", async () => {
          if (!hasRepeatedError(mount.value) && this.#canLeave()) await this.#leave();
        });
      }
      if (state?.kind === "disk-hangs") throw new Error("the disk of its node hangs");
      if (state?.kind === "disk-failed") {
        if (!state.isFull) throw new Error(`the disk of its node fails: ${state.reason}`);
        const reason = "the disk of its node is full; free space there";
        if (this.#canLeave()) return await this.#restart(reason, () => this.#leave());
        await mount.retryWrites();
        throw new Error(reason);
      }
      this.#servedMs = performance.now();
    } catch (cause) {
      const blocked = new BlockedWrites(cause);
      const isShort = cause instanceof CopiesMissingError;
      const hasWaited = this.#tasks.watch.failure !== undefined &&
        (isShort || performance.now() - this.#servedMs > MAX_WAIT_MS);
      const isHopeless = isShort && this.#hasLostNeededMirror();
      // Restart the workloads only if the volume cannot recover, or if a write has been blocked for too long.
      // Measure that directly, because the error caught here also occurs while writes still succeed, for
      // example if the agent is starved of CPU or cannot reach a majority.
      const isOver = isHopeless || (hasWaited && await mount.copy.primary.unansweredMs() > MAX_WAIT_MS);
      if (isOver && this.isHeld) {
        if (isShort && !isHopeless) this.#shortSinceMs = this.#servedMs;
        await this.#restart(blocked);
      }
      throw blocked;
    }
  }

  /** Keeps the marks of slow copies in the volume's register current, so that every node can report them. */
  async #reportSlowCopies(): Promise<void> {
    const { mount } = this;
    const isSlow = (copy: MirrorCopy) => mount.slowMirrors.isSlow(copy, performance.now());
    if (copiesOf(mount.value).every((copy) => isSlow(copy) === Boolean(copy.isSlow))) return;
    await mount.change(markSlow(mount.primary, copiesOf(mount.value).filter(isSlow).map(({ id }) => id)));
  }

  async #reopen(): Promise<void> {
    const { directories, files, nodes, nodeId } = this.#context;
    const { mount, mount: { name } } = this;
    const failed = this.#failedMount;
    if (directories.reserved.has(name)) return;
    if (failed && performance.now() < failed.retryAtMs && !nodes.canStore(nodeId)) throw failed.error;
    this.#failedMount = undefined;
    try {
      if (await mount.isBroken()) await this.#restart("its mount has failed");
      await this.#makeDirectory();
      await mount.open(() => this.isHeld && !this.isLeaving && !directories.lock.isBusy(name));
    } catch (error) {
      this.#failedMount = { error, retryAtMs: performance.now() + BAD_DISK_REMOUNT_MS };
      const isUnusable = error instanceof NoSpaceError || !await files.has(mount.primary.copyId) ||
        await files.refusal(0) !== undefined;
      if (isUnusable && this.#canLeave()) await this.#leave();
      await this.#leaveIfShort(error);
      throw error;
    } finally {
      this.#servedMs = performance.now();
    }
  }

  /**
   * Makes a mirror the volume's primary if this node keeps failing to mount the volume because it cannot
   * write to enough mirrors for `min_copies`. Does so only if at least `min_copies` other nodes with copies
   * are live.
   */
  async #leaveIfShort(error: unknown): Promise<void> {
    const { value } = this.mount;
    const minCopies = minCopiesOf(value);
    const nowMs = performance.now();
    const others = copiesOf(value).filter(({ id, nodeId }) =>
      id !== value.copyId && this.#context.nodes.isLive(nodeId)
    );
    const isShort = error instanceof CopiesMissingError && minCopies > 1 && others.length >= minCopies;
    this.#shortSinceMs = isShort ? this.#shortSinceMs ?? nowMs : undefined;
    if (nowMs - (this.#shortSinceMs ?? nowMs) < MAX_SHORT_MS || !this.#canLeave()) return;
    await this.#restart("its node cannot write to its mirrors", () => this.#leave());
  }

  /**
   * Force-unmounts the volume and kills its workloads. They restart after `meanwhile` has finished, once the
   * volume can be mounted again.
   */
  async #restart(cause: string | BlockedWrites, meanwhile?: () => Promise<void>): Promise<void> {
    const reason = reasonOf(cause);
    const { manager, note } = this.#context;
    const { name } = this.mount;
    note(`the workloads of volume "${name}" are interrupted, because ${reason}; it ${FORCED_UNMOUNT}`, name);
    this.#blocked = reason;
    await this.#stalls.interrupted(cause);
    try {
      // Kill the workloads and force-unmount the volume concurrently. A process that is blocked in a write to
      // the volume cannot exit before the unmount.
      await allDone([
        ...manager.usersOf(name).map(({ id }) =>
          manager.interrupt(id, { reason: `volume "${name}": ${reason}`, graceMs: 0, wakes: true })
        ),
        this.mount.force(),
      ]);
      await meanwhile?.();
    } finally {
      this.#blocked = undefined;
    }
  }

  /**
   * Returns whether too few in-sync mirrors are on working nodes to satisfy `min_copies`. In that case, a
   * replacement mirror can be made only while the volume is unmounted.
   */
  #hasLostNeededMirror(): boolean {
    const { value } = this.mount;
    return mirrorsInSync(value).filter(({ nodeId }) => this.#context.nodes.canStore(nodeId)).length + 1 <
      minCopiesOf(value);
  }

  /**
   * Returns whether a workload of the volume cannot start because the node's disk is full. This needs a
   * separate check, because no write to the volume fails in that case.
   */
  async #lacksSpaceToStart(): Promise<boolean> {
    const { manager, ballast } = this.#context;
    const users = manager.usersOf(this.mount.name);
    // If a workload has failed to start with a "no space" error, confirm that the node's disk is really full.
    // A full volume or a kernel limit causes the same error.
    return users.some(({ phase, reason }) => phase === "backing-off" && isDiskFull(reason)) &&
      await ballast.isFull();
  }

  #canLeave(): boolean {
    const { manager, nodes } = this.#context;
    const { name, value } = this.mount;
    return performance.now() >= this.#nextMoveMs && manager.usersOf(name).length > 0 &&
      mirrorsInSync(value).some(({ nodeId }) => nodes.isLive(nodeId));
  }

  /** Moves the volume and its workloads to a mirror's node, because this node cannot serve the volume. */
  async #leave(): Promise<void> {
    const { manager, moveAway } = this.#context;
    this.#nextMoveMs = performance.now() + RETRY_MS;
    const [user] = manager.usersOf(this.mount.name);
    if (user !== undefined) await moveAway(user.id);
  }

  /** Creates the directory of a volume that this node has taken over. */
  async #makeDirectory(): Promise<void> {
    const { store, directories } = this.#context;
    const { mount, mount: { name } } = this;
    if (mount.isOpen || !hasImage(mount.value)) return;
    await directories.lock.run(name, async () => {
      const present = await store.get(name);
      if (!this.isHeld || present?.copy?.id === mount.primary.copyId) return;
      if (present !== undefined) {
        throw refusal(name, {
          action: "use",
          reason: "this node has other data under the same name",
          code: "unavailable",
        });
      }
      const { id: volumeId, copyId: id, generation, epoch, createdAtMs } = mount.value;
      const volume = {
        name,
        createdAtMs,
        workload: "",
        target: "",
        copy: { id, volumeId, generation, epoch },
      };
      await store.create(volume, (dir) => writeAtomically(`${dir}/mirrored`, ""), { isSynced: true });
    });
  }

  async #keepUp(): Promise<void> {
    const { mount, conversions } = this;
    if (await this.#lacksSpaceToStart() && !this.isLeaving && this.#canLeave()) return await this.#leave();
    this.usage = mount.isOpen ? await mount.copy.usage() : undefined;
    const isLow = this.usage?.level && isNearlyFull(this.usage.level, capacityOf(mount.value.mirroring!));
    if (isLow !== undefined && isLow !== mount.value.mirroring!.isNearlyFull) {
      await mount.change(amend(mount.primary, { isNearlyFull: isLow }));
    }
    const isDamaged = mount.isOpen ? (await mount.copy.primary.fileSystem())?.isDamaged : undefined;
    if (isDamaged !== undefined && isDamaged !== mount.value.mirroring!.isDamaged) {
      await mount.change(amend(mount.primary, { isDamaged }));
    }
    if (this.usage !== undefined && this.#mayRepair && !this.isLeaving) await this.sizing.review(this.usage);
    if (!this.#isBusy) await conversions.convertIfDue();
    if (!this.#isBusy) await conversions.remountIfShared();
    if (!this.#isBusy) await this.#reserve.giveBack();
    this.#hasOldMount = await conversions.insufficientMode() === "of-0.4.0";
  }

  get #isComparisonDue(): boolean {
    const { value } = this.mount;
    if (!this.isHeld || !this.#mayRepair || mirrorsInSync(value).length === 0) return false;
    const { comparedAtMs, differingBlocks } = value.mirroring!;
    const isInDoubt = differingBlocks === 0 && mirrorsInSync(value).some(({ id }) => isDisputed(value, id));
    return isInDoubt || Math.abs(Date.now() - comparedAtMs) > COMPARE_MS;
  }
}
