import { cannot } from "../../runtime/lib/errors.ts";
import { EXPIRED, msUntilExpiry, parseTtlSeconds } from "../spec/ttl.ts";
import type { WorkloadContext } from "./context.ts";
import { expiryLabels } from "./labels.ts";
import { stopWorkload } from "./stopper.ts";
import type { Workload } from "./workload.ts";

/**
 * Maximum time between checks of the wall clock, in milliseconds. Timers alone notice neither a clock change
 * nor a suspended machine.
 */
const MAX_WAIT_MS = 10_000;
/** How often to check whether the node has joined its cluster, in milliseconds. */
const JOIN_POLL_MS = 500;

/**
 * Removes this node's workloads when their time to live has passed, whatever their phase.
 *
 * Only the local instance is removed, and no tombstone tells other nodes to remove theirs. After a partition,
 * another node may have an instance whose time to live was extended. Each instance expires on its own.
 */
export class Expiry implements Disposable {
  readonly #context: WorkloadContext;
  /** Functions that cancel the timers for the workloads' times to live, by workload id. */
  readonly #timers = new Map<string, () => void>();
  /** The workloads that get a new time to live when the suspension of their scope is lifted. */
  readonly #suspended = new WeakSet<Workload>();

  constructor(context: WorkloadContext) {
    this.#context = context;
    context.expiry = this;
  }

  /** Sets the timer of a workload that has a time to live. */
  follow(workload: Workload): void {
    const { closing, workloads, options: { nowMs, setTimer, later } } = this.#context;
    const { id, record, phase } = workload;
    const leftMs = msUntilExpiry(record.request, nowMs());
    if (leftMs === Infinity || workloads.get(id) !== workload) return;
    this.forget(id);
    if (phase === "stopping" || closing.signal.aborted) return;
    const keptMs = later.isServing === false ? JOIN_POLL_MS : MAX_WAIT_MS;
    const delayMs = this.#isKept(workload) ? keptMs : Math.max(0, Math.min(leftMs, MAX_WAIT_MS));
    if (this.#isInSuspendedScope(workload)) this.#suspended.add(workload);
    this.#timers.set(id, setTimer(() => this.#check(workload), delayMs));
  }

  forget(id: string): void {
    this.#timers.get(id)?.();
    this.#timers.delete(id);
  }

  /** A suspension keeps a workload's files. A node knows all suspensions only once it has joined its cluster. */
  #isKept(workload: Workload): boolean {
    return isArriving(workload) || workload.record.isSuspended || workload.pausesAtExpiry ||
      this.#context.options.later.isServing === false || this.#isInSuspendedScope(workload);
  }

  #isInSuspendedScope({ record }: Workload): boolean {
    return this.#context.options.policies.suspendedScope(record.request) !== undefined;
  }

  #check(workload: Workload): void {
    const context = this.#context;
    const { id, record } = workload;
    if (this.#suspended.has(workload) && !this.#isKept(workload)) {
      return context.background("cannot store a new time to live", id, () => this.beginAnew(workload));
    }
    const isDue = msUntilExpiry(record.request, context.options.nowMs()) <= 0 && !this.#isKept(workload);
    if (!isDue) return this.follow(workload);
    context.options.log.info("the time to live of a workload has passed", { id });
    workload.record = { ...record, notice: EXPIRED };
    context.background("cannot remove an expired workload yet", id, () => stopWorkload(context, workload));
  }

  /** Gives a workload its whole time to live again, after a suspension. */
  async beginAnew(workload: Workload): Promise<void> {
    const { ttlSeconds } = workload.record.request;
    this.#suspended.delete(workload);
    if (ttlSeconds === 0 || workload.phase === "paused") return;
    await this.extendUntil(workload, Math.round(this.#context.options.nowMs()) + ttlSeconds * 1000);
  }

  /**
   * Extends a workload's life to at least `seconds` from now, by default its own time to live. Returns the
   * new expiry time, in milliseconds since the epoch. Throws `invalid` for a bad duration, and `precondition`
   * if the workload has no time to live or is being removed.
   */
  async extend(workload: Workload, seconds = workload.record.request.ttlSeconds): Promise<number> {
    const { nowMs } = this.#context.options;
    const { id, record: { request }, phase } = workload;
    const refuse = (reason: string) => cannot(`extend workload "${id}"`, "precondition", reason);
    if (request.ttlSeconds === 0) throw refuse("it has no time to live, and runs until it is removed");
    if (phase === "paused") throw refuse("it is paused, and does not expire until it is resumed");
    const wantedMs = Math.round(nowMs()) + parseTtlSeconds(seconds) * 1000;
    if (msUntilExpiry(request, nowMs()) <= 0) throw refuse(EXPIRED);
    if (phase === "stopping") throw refuse("it is being removed");
    if (request.expiresAtMs === 0n) {
      throw refuse("it has not started yet, so its time to live is not running yet");
    }
    return await this.extendUntil(workload, wantedMs);
  }

  /**
   * Extends a workload's life to at least `untilMs`, and returns the new expiry time. Both are in
   * milliseconds since the epoch.
   */
  async extendUntil(workload: Workload, untilMs: number): Promise<number> {
    const { queue, options: { engine } } = this.#context;
    const { id } = workload;
    // Extend the time to live at once instead of queueing behind the workload's other operations. A boot or a
    // move in progress could take longer than the time that is left.
    workload.extend(untilMs);
    const store = async () => {
      if (workload.phase !== "stopping") {
        await engine.setLabels(id, expiryLabels(workload.record.request.expiresAtMs));
      }
    };
    // Store the new expiry time in the container's labels. Before the workload's first start there is no
    // container yet, so queue this behind the start.
    await (workload.container === undefined ? queue.run(id, store) : store());
    return Number(workload.record.request.expiresAtMs);
  }

  [Symbol.dispose](): void {
    for (const id of this.#timers.keys()) this.forget(id);
  }
}

/**
 * Whether a workload is moving to this node with its volumes. The source node still owns it, and is
 * responsible for its expiry.
 */
function isArriving({ record }: Workload): boolean {
  return record.takenFrom !== undefined;
}
