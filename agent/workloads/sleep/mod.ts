/**
 * Scale to zero: stops idle workloads, holds their requests in the proxy and their connections in the kernel, and starts them again at the first one.
 * A sleeping workload keeps a created task, so that waking it is one call to containerd.
 * A virtual machine is suspended instead of stopped, if possible (`suspension.ts`).
 * `sleep_plan.ts` decides when a workload sleeps, and what stays allocated to it.
 */

import { isDeepStrictEqual } from "node:util";
import type { ContainerInfo } from "../../../runtime/engine.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { bareReason, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { SleepGate } from "../../../runtime/network/sleep/mod.ts";
import { DEFAULT_LIMITS, type WorkloadActivity } from "../../proxy/mod.ts";
import type { OpenedSecrets } from "../../cluster/secrets/workload_secrets.ts";
import { isVm } from "../../spec/vm.ts";
import type { WorkloadContext, WorkloadSleeper } from "../context.ts";
import { encodeState, type WorkloadRecord } from "../labels.ts";
import { isForwarded } from "../routes.ts";
import { rejectSecondServer } from "../shared_data.ts";
import { requireGrants } from "../shared_namespaces.ts";
import type { Workload } from "../workload.ts";
import { STATE_REASONS } from "../../spec/state_reasons.ts";
import { allocationOf, lastSleep, msUntilSleep, totalUse } from "./sleep_plan.ts";
import { noteSleep, resumeVm, suspendVm } from "./suspension.ts";
import { displaceMembers } from "../unclaimed_members.ts";

/**
 * Maximum number of containerd tasks that are created concurrently for sleeping workloads, in advance of
 * their next wake-up. Further ones wait.
 */
const MAX_CONCURRENT_PREPARATIONS = 2;
/** Maximum number of workloads that are put to sleep concurrently. Others stay awake until their turn. */
const MAX_CONCURRENT_SLEEPS = 16;
/**
 * Maximum number of containers that wake concurrently. MicroVMs have a separate limit of the same size.
 * Requests for further workloads wait.
 */
const MAX_CONCURRENT_WAKES = 8;
/**
 * After an agent's start, a sleeping workload may need a new containerd task for its next wake-up. This is
 * the delay before retrying if that task could not be created, in milliseconds.
 */
export const PREPARE_AGAIN_MS = 5_000;
/**
 * How often to check whether the node has regained the capacity for a workload that could not wake, in
 * milliseconds.
 */
const CAPACITY_POLL_MS = 2_000;

/** Tracks how long a running workload has been idle, so that it can be put to sleep. */
interface Watch {
  workload: Workload;
  container: ContainerInfo;
  /**
   * Time of the workload's start or the end of its last `exec` or `attach` session, whichever is later. In
   * milliseconds on the monotonic clock.
   */
  sinceMs: number;
  /** Number of `exec` and `attach` sessions. */
  sessions: number;
  cancel: () => void;
}

/**
 * Scales idle workloads to zero: stops them, and starts them again at the next request. This node's proxy holds the request until
 * the workload runs. Other nodes forward their requests to this proxy.
 */
export class Sleeper implements WorkloadSleeper {
  readonly #context: WorkloadContext;
  readonly #watches = new Map<string, Watch>();
  /** IP addresses of the workloads whose requests the proxy holds, by workload id. */
  readonly #held = new Map<string, string>();
  /**
   * The gates that can hold back kernel-forwarded connections to running and sleeping workloads, by workload
   * id.
   */
  readonly #gates = new Map<string, SleepGate>();
  /**
   * The secrets with which each sleeping workload's next process was created in advance, by workload id. If
   * the secrets have changed by the time it wakes up, that process cannot be used.
   */
  readonly #prepared = new Map<string, OpenedSecrets>();
  /** Limits how many tasks are created concurrently for sleeping workloads, so that other workloads start without delay. */
  readonly #preparations = new Semaphore(MAX_CONCURRENT_PREPARATIONS);
  /** Limits how many workloads fall asleep concurrently. The others stay awake until their turn, and serve requests immediately. */
  readonly #sleeps = new Semaphore(MAX_CONCURRENT_SLEEPS);
  /** Limits concurrent wakes, because too many starts at once delay each other. Workloads wake in the order of their requests. */
  readonly #wakes = new Semaphore(MAX_CONCURRENT_WAKES);
  /**
   * Limits concurrent wakes of microVMs separately, so that their slow boots do not keep containers waiting.
   */
  readonly #vmWakes = new Semaphore(MAX_CONCURRENT_WAKES);
  /**
   * A sleeping workload's next process is created in advance. These controllers cancel the creations that are
   * still queued, by workload id. One is aborted when a request for its workload arrives.
   */
  readonly #queued = new Map<string, AbortController>();
  /** Pending starts of sleeping workloads, by workload id. */
  readonly #waking = new Map<string, Promise<void>>();

  constructor(context: WorkloadContext) {
    this.#context = context;
    context.sleeper = this;
  }

  /**
   * Starts or stops the idle timer of a workload, and releases its held requests once it no longer sleeps. Must be called after
   * each change of the workload's phase.
   */
  follow(workload: Workload): void {
    const { id, phase, container, spec: { sleepAfterMs } } = workload;
    if (sleepAfterMs === undefined) return;
    this.#updateGate(workload);
    if (phase !== "sleeping") this.#release(workload);
    const isAwake = phase === "running" && container !== undefined && workload.record.takenFrom === undefined;
    const watch = this.#watches.get(id);
    if (isAwake && watch?.workload === workload && watch.container === container) return;
    watch?.cancel();
    this.#watches.delete(id);
    if (!isAwake) return;
    const next = { workload, container, sinceMs: this.#context.options.steadyMs(), sessions: 0, cancel() {} };
    this.#watches.set(id, next);
    this.#checkIn(next, sleepAfterMs);
  }

  /**
   * Takes over a workload that was already asleep when the agent started, and holds its requests. If its created task no longer
   * exists, for example after a reboot, creates a new one first. The new task gets a new IP address, because the old one may belong
   * to another workload.
   */
  async adopt(workload: Workload): Promise<void> {
    const { id, spec: { secrets }, container } = workload;
    if (container?.status === "suspended") {
      await this.#rest(workload);
      // Finish putting the workload to sleep, because the previous agent may have exited while it was
      // suspending or waking the virtual machine.
      return this.#context.background(
        "cannot put a workload to sleep",
        id,
        () =>
          this.#context.queue.run(id, async () => {
            if (workload.phase === "sleeping") await this.#settle(workload);
          }),
      );
    }
    if (workload.record.lastSleep === lastSleep.suspended) {
      workload.setLastSleep(lastSleep.lost("its virtual machine has exited, for example at a reboot"));
    }
    if (container?.status === "created") {
      const hasSecrets = secrets.files.length + Object.keys(secrets.secretEnv).length > 0;
      if (!hasSecrets) this.#prepared.set(id, { files: [], env: [] });
      return await this.#rest(workload);
    }
    workload.enter("starting", "its next start is being prepared");
    this.#context.background(
      "cannot prepare the next start of a sleeping workload",
      id,
      () =>
        this.#context.queue.run(id, async () => {
          if (workload.phase !== "starting") return;
          try {
            await this.#prepare(workload);
            await this.#rest(workload);
          } catch (error) {
            this.#resumeLater(workload, error);
          }
          await this.#context.syncRoutes();
        }),
    );
  }

  /**
   * Wakes a workload if it sleeps, and keeps it awake until the result is disposed of. Throws `exhausted` if the node has too
   * little free CPU or memory.
   */
  async keepAwake({ id, spec }: Workload): Promise<Disposable> {
    // Call `wake` only for workloads that can sleep. It waits for pending operations on the workload, such as
    // a backup, which would needlessly delay other workloads' callers.
    if (spec.sleepAfterMs !== undefined) await this.wake(id);
    const watch = this.#watches.get(id);
    if (watch === undefined) return { [Symbol.dispose]() {} };
    watch.sessions++;
    return {
      [Symbol.dispose]: () => {
        watch.sessions--;
        watch.sinceMs = this.#context.options.steadyMs();
      },
    };
  }

  /**
   * Starts a workload if it sleeps. Concurrent calls share one start. Throws `exhausted` if the node has too little free CPU or
   * memory.
   */
  wake(id: string): Promise<void> {
    const waking = this.#waking.get(id);
    if (waking !== undefined) return waking;
    this.#queued.get(id)?.abort(new RuntimeError("canceled", "a request has arrived"));
    const work = this.#context.queue.run(id, () => this.#wake(id)).finally(() => this.#waking.delete(id));
    this.#waking.set(id, work);
    return work;
  }

  /** Cancels all idle timers. Idle checks in progress do not set new ones. */
  [Symbol.dispose](): void {
    for (const { cancel } of this.#watches.values()) cancel();
    this.#watches.clear();
  }

  /**
   * Closes a workload's gate, which holds its incoming connections in the kernel while it sleeps. This is
   * needed because the workload's IP address may be reassigned to another workload.
   */
  forget(id: string): void {
    this.#gates.get(id)?.[Symbol.dispose]();
    this.#gates.delete(id);
  }

  #updateGate({ id, phase, spec, container }: Workload): void {
    const hasGate = isForwarded(spec) && (phase === "running" || phase === "sleeping");
    const address = hasGate ? container?.address : undefined;
    if (this.#gates.get(id)?.address === address) return;
    this.forget(id);
    if (address === undefined) return;
    const { sleepGates } = this.#context.options;
    this.#gates.set(id, sleepGates.open(address, { timeoutMs: DEFAULT_LIMITS.wakeTimeoutMs }));
  }

  #checkIn(watch: Watch, delayMs: number): void {
    const { id } = watch.workload;
    watch.cancel = this.#context.options.setTimer(() => {
      this.#context.background("cannot put a workload to sleep", id, () => this.#check(watch));
    }, delayMs);
  }

  async #check(watch: Watch): Promise<void> {
    const { queue, health, closing, options: { proxy } } = this.#context;
    const { id, spec: { sleepAfterMs = 0 } } = watch.workload;
    let delayMs = sleepAfterMs;
    try {
      const uses = await Promise.all([
        proxy.sleeping.use(watch.container.address ?? ""),
        this.#gates.get(id)?.use(),
      ]);
      const untilMs = this.#msUntilSleep(watch, totalUse(uses));
      if (untilMs > 0) {
        delayMs = untilMs;
        return;
      }
      using _place = await this.#sleeps.acquire(closing.signal);
      // Wait for a microVM's health check to finish. A killed check would leave a zombie process in the
      // guest, whose processes survive the sleep.
      using _checks = isVm(watch.workload.spec) ? await health.hold(id) : undefined;
      // Before putting a workload to sleep, wait until there is capacity for waking workloads, so that
      // waiting requests go first. Otherwise an overloaded node would stop workloads faster than it wakes
      // them.
      await this.#wakes.run(() => Promise.resolve(), closing.signal);
      delayMs = await queue.run(id, () => this.#sleep(watch));
    } finally {
      if (this.#watches.get(id) === watch) this.#checkIn(watch, delayMs);
    }
  }

  #msUntilSleep({ workload, sinceMs, sessions }: Watch, use: WorkloadActivity): number {
    const { health, spec: { sleepAfterMs = 0 } } = workload;
    // Keep an unhealthy or starting workload awake. Its requests wait or go to other replicas, so a lack of
    // requests does not mean that it is idle.
    if (health !== undefined && health.status !== "healthy") return sleepAfterMs;
    const awakeMs = this.#context.options.steadyMs() - sinceMs;
    return msUntilSleep({ sleepAfterMs, use, sessions, awakeMs });
  }

  /**
   * Puts a workload to sleep. If a request has arrived in the meantime, keeps the workload awake and returns the delay until the
   * next idle check, in milliseconds.
   */
  async #sleep(watch: Watch): Promise<number> {
    const { engine, log } = this.#context.options;
    const { workload } = watch;
    const { id, record } = workload;
    if (this.#watches.get(id) !== watch) return 0;
    const next = { ...record, isAsleep: true, lastSleep: undefined };
    try {
      const uses = await Promise.all([this.#hold(workload), this.#holdForwarded(id)]);
      const delayMs = this.#msUntilSleep(watch, totalUse(uses));
      if (delayMs > 0) return delayMs;
      // Mark the workload as asleep in its container's labels before stopping it, so that the next agent
      // keeps the workload asleep if this agent is killed.
      await engine.setLabels(id, encodeState(next));
      if (this.#watches.get(id) !== watch) return 0; // The workload is no longer watched for idleness, which means that it is being stopped.
      workload.record = next;
    } finally {
      if (workload.record !== next) this.#release(workload);
    }
    this.#enter(workload);
    log.info("putting an idle workload to sleep", { id });
    await this.#settle(workload, () => this.#context.emit("sleeping", id, workload.reason));
    return 0;
  }

  /**
   * Completes putting a workload to sleep: suspends its microVM, or else stops it and prepares its next
   * start. `onIdle` is called once it is suspended or stopped.
   */
  async #settle(workload: Workload, onIdle = () => {}): Promise<void> {
    const { closing, options: { engine, log } } = this.#context;
    const { id, spec } = workload;
    if (isVm(spec)) {
      const blocker = await suspendVm(this.#context, workload);
      if (blocker === undefined) return onIdle();
      await noteSleep(this.#context, workload, lastSleep.stopped(blocker));
    }
    try {
      await engine.end(id, { graceMs: spec.stopGraceMs, signal: closing.signal });
    } catch (error) {
      return await this.#startAgain(workload, error);
    }
    if (workload.container?.status === "suspended") {
      workload.setContainer({ ...workload.container, status: "stopped" });
    }
    onIdle();
    try {
      await this.#prepare(workload);
    } catch (error) {
      log.info("the next start of a sleeping workload is not prepared", { id, reason: reasonOf(error) });
    }
    // If the container's network had to be recreated, its address has changed. Restart the workload in that
    // case, which updates the routes.
    if (workload.container?.address !== this.#held.get(id)) {
      await this.#startAgain(workload, "its address has changed");
    }
  }

  /** Puts a workload into the phase "sleeping", and queues its incoming requests until it wakes up. */
  async #rest(workload: Workload): Promise<void> {
    await this.#hold(workload);
    this.#enter(workload);
    this.#context.background("cannot queue new connections to a sleeping workload", workload.id, async () => {
      await this.#holdForwarded(workload.id);
    });
  }

  /**
   * Puts a workload into the phase "sleeping", and releases the CPU and most of the memory that were reserved
   * for it.
   */
  #enter(workload: Workload): void {
    workload.enter("sleeping", idleReason(workload));
    this.#context.ledger.adopt(workload.id, allocationOf(workload));
  }

  /**
   * Waits for the semaphore that limits how many containerd tasks are created in advance for sleeping
   * workloads at a time. Throws `canceled` if a client's request wakes the workload first.
   */
  async #place(id: string, signal: AbortSignal): Promise<Disposable> {
    const queued = new AbortController();
    this.#queued.set(id, queued);
    try {
      if (this.#waking.has(id)) queued.abort(new RuntimeError("canceled", "a request has arrived"));
      using scope = new AbortScope([signal, queued.signal]);
      return await this.#preparations.acquire(scope.signal);
    } finally {
      this.#queued.delete(id);
    }
  }

  /**
   * Creates the containerd task for a sleeping workload's next run, so that waking the workload only needs to
   * start that task.
   */
  async #prepare(workload: Workload): Promise<void> {
    const { closing, options: { engine } } = this.#context;
    const { id, record } = workload;
    using scope = new AbortScope([workload.abort.signal, closing.signal]);
    const { signal } = scope;
    using _place = await this.#place(id, signal);
    const secrets = await this.#context.openSecrets(workload, signal);
    // Store the next run's generation (its instance number) in the container's labels now. Waking the
    // workload starts the task before any label is written, so if this agent is killed right then, the next
    // agent must already find the new number.
    const labels = encodeState({
      ...record,
      isAsleep: true,
      generation: record.generation + 1,
      waitedMs: undefined,
      secretsStamp: secrets.secretsStamp,
    });
    const checks = await rejectSecondServer(this.#context, record.request);
    const container = await engine.prepare(id, { signal, labels, ...secrets, ...checks });
    signal.throwIfAborted();
    workload.setContainer(container);
    this.#prepared.set(id, secrets);
  }

  /**
   * Resumes the virtual machine of a sleeping workload, or starts its created task. If this fails or the secrets have changed, creates and
   * starts a new task.
   */
  async #start(workload: Workload, signal: AbortSignal): Promise<void> {
    const { options: { engine, volumes, nowMs } } = this.#context;
    const startedAtMs = nowMs();
    const { id, container } = workload;
    await requireGrants(this.#context, { request: workload.record.request, spec: workload.spec, signal });
    await volumes.requireCurrent(workload.spec.mounts, signal);
    const checks = await rejectSecondServer(this.#context, workload.record.request);
    const secrets = await this.#context.openSecrets(workload, signal);
    if (await resumeVm(this.#context, workload, { ...secrets, signal })) return;
    const generation = workload.record.generation + 1;
    const { secretsStamp } = secrets;
    const next: WorkloadRecord = {
      ...workload.record,
      isAsleep: false,
      generation,
      startedAtMs,
      secretsStamp,
    };
    const isPrepared = container !== undefined && isDeepStrictEqual(this.#prepared.get(id), secrets);
    const waitedMs = isPrepared ? await this.#startPrepared(id, signal) : undefined;
    if (waitedMs !== undefined) {
      const record = this.#context.afterBoot(workload, { ...next, waitedMs });
      workload.run({ ...container!, status: "running" }, record);
      // Store in the background that the workload is awake. A failure is harmless, because the next agent
      // adopts a running process anyway.
      return this.#context.background("cannot store that a workload is awake", id, () => {
        return engine.setLabels(id, encodeState(record));
      });
    }
    const record = { ...next, waitedMs };
    const labels = encodeState(record);
    using _place = await this.#context.startsOf(workload.spec).acquire(signal);
    const created = await engine.restart(id, { signal, labels, ...secrets, ...checks });
    signal.throwIfAborted();
    workload.run(created, this.#context.afterBoot(workload, record));
    if (created.address !== container?.address) await this.#context.syncRoutes();
  }

  /**
   * Tries to start the prepared task of a sleeping workload. Returns how long the task was waiting, in
   * milliseconds, or undefined if the start fails.
   */
  async #startPrepared(id: string, signal: AbortSignal): Promise<number | undefined> {
    const { engine, log } = this.#context.options;
    try {
      return await engine.start(id, { signal });
    } catch (error) {
      log.warn("cannot wake a workload in its prepared container, creating another container", {
        id,
        error: reasonOf(error),
      });
      return undefined;
    } finally {
      signal.throwIfAborted();
    }
  }

  async #wake(id: string): Promise<void> {
    const { ledger, closing } = this.#context;
    const workload = this.#context.workloads.get(id);
    if (workload?.phase !== "sleeping") return;
    try {
      if (!displaceMembers(this.#context, workload)) ledger.change(id, workload.spec);
    } catch (error) {
      await this.#refuse(workload, bareReason(error));
      throw error;
    }
    using scope = new AbortScope([workload.abort.signal, closing.signal]);
    const { signal } = scope;
    try {
      using _place = await (isVm(workload.spec) ? this.#vmWakes : this.#wakes).acquire(signal);
      await this.#start(workload, signal);
    } catch (error) {
      if (signal.aborted) return;
      workload.record = { ...workload.record, isAsleep: false }; // mark the workload as awake, because the attempt to wake it has allocated its resources again
      return await this.#startAgain(workload, error);
    }
    this.#context.emit(
      "woken",
      id,
      ["it got a request", workload.record.lastSleep].filter(Boolean).join("; "),
    );
  }

  /**
   * Restarts a workload after a failed attempt to put it to sleep or wake it. The restart policy applies only
   * if the restart fails too. If its resources have gone to another workload, it sleeps instead.
   */
  async #startAgain(workload: Workload, error: unknown): Promise<void> {
    if (this.#context.closing.signal.aborted || workload.abort.signal.aborted) return;
    const reason = reasonOf(error);
    this.#context.options.log.warn("cannot let a workload sleep or wake it, starting it again", {
      id: workload.id,
      error: reason,
    });
    workload.enter("backing-off", reason);
    await this.#context.resume(workload);
  }

  /**
   * Schedules a retry after the next start of a sleeping workload could not be prepared. After {@linkcode
   * PREPARE_AGAIN_MS}, the workload is started or, if the node lacks the capacity, its start is prepared
   * again.
   */
  #resumeLater(workload: Workload, error: unknown): void {
    const { closing, queue, ledger, options: { log, nowMs, setTimer } } = this.#context;
    if (closing.signal.aborted || workload.abort.signal.aborted) return;
    const { id } = workload;
    log.warn("cannot prepare the next start of a sleeping workload", { id, error: reasonOf(error) });
    workload.restartAtMs = nowMs() + PREPARE_AGAIN_MS;
    workload.enter("backing-off", reasonOf(error));
    ledger.adopt(id, allocationOf(workload));
    workload.setTimer(setTimer(() => {
      this.#context.background("cannot resume a sleeping workload", id, () => {
        return queue.run(id, () => this.#context.resume(workload));
      });
    }, PREPARE_AGAIN_MS));
  }

  /**
   * Makes the proxy hold new requests for a workload. Returns the number of requests that are still in flight, and the idle time.
   */
  #hold({ id, container }: Workload) {
    const address = container?.address ?? "";
    this.#held.set(id, address);
    return this.#context.options.proxy.sleeping.hold(address, () => this.#requested(id));
  }

  /**
   * Makes the kernel hold back new connections to a workload that is going to sleep, if the kernel forwards
   * connections to it directly. Returns the activity of the existing connections.
   */
  #holdForwarded(id: string): Promise<WorkloadActivity> | undefined {
    return this.#gates.get(id)?.hold(() => this.#requested(id));
  }

  #requested(id: string): void {
    this.wake(id).catch((error) => {
      const isRefused = error instanceof RuntimeError && error.code === "exhausted";
      const { closing, options: { log } } = this.#context;
      if (!isRefused && !closing.signal.aborted) {
        log.error("cannot wake a workload", { id, error: reasonOf(error) });
      }
    });
  }

  /**
   * Releases the requests that the proxy has been holding for a sleeping workload. If the workload is now
   * running, they are forwarded to it. Otherwise, the proxy looks up their route again.
   */
  #release(workload: Workload): void {
    const { id, phase, container } = workload;
    const address = this.#held.get(id);
    if (address === undefined) return;
    this.#held.delete(id);
    this.#prepared.delete(id);
    this.#gates.get(id)?.release();
    if (phase === "running" || phase === "backing-off") {
      this.#context.ledger.adopt(id, allocationOf(workload));
    }
    const { proxy: { sleeping } } = this.#context.options;
    this.#context.background(
      "cannot pass the waiting requests on to a workload that has woken up",
      id,
      async () => {
        if (phase !== "running") await sleeping.refuse(address);
        await sleeping.release(address, container?.address);
      },
    );
  }

  /**
   * Polls for capacity, and clears a workload's "cannot wake" status once it could wake. Its next request,
   * which would also clear the status, may be a long time away.
   */
  #awaitCapacity(workload: Workload): void {
    const { ledger, options: { setTimer } } = this.#context;
    workload.setTimer(setTimer(() => {
      if (workload.phase !== "sleeping") return;
      if (ledger.changeRefusal(workload.id, workload.spec)) this.#awaitCapacity(workload);
      else workload.enter("sleeping", idleReason(workload));
    }, CAPACITY_POLL_MS));
  }

  async #refuse(workload: Workload, reason: string): Promise<void> {
    const { id } = workload;
    const text = `${STATE_REASONS["cannot-wake"]}: ${reason}`;
    if (workload.reason !== text) {
      workload.enter("sleeping", text, "cannot-wake");
      this.#context.emit("wake-failed", id, text);
      this.#awaitCapacity(workload);
    }
    this.#gates.get(id)?.refuse();
    await this.#context.options.proxy.sleeping.refuse(
      this.#held.get(id) ?? "",
      `the workload is asleep, and ${text}`,
    );
  }
}

function idleReason({ spec }: Workload): string {
  return `no requests for ${spec.sleepAfterMs! / 1000} s`;
}
