import type { ContainerEvent, ContainerInfo } from "../../runtime/engine.ts";
import { AbortScope } from "../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { isOneOf } from "../../runtime/lib/one_of.ts";
import { type Outcome, outcomeOf, planRestart } from "../spec/restart_policy.ts";
import { exitText, type ReasonCode, STATE_REASONS } from "../spec/state_reasons.ts";
import { pendingDependency } from "./boot_order.ts";
import { OOM_REASONS } from "../spec/resources.ts";
import type { WorkloadContext } from "./context.ts";
import { EXIT_KILLED, isFinalExit } from "./final_exit.ts";
import { enterStopped } from "./interruptions.ts";
import { encodeState, type WorkloadRecord } from "./labels.ts";
import { TEMPORARY_MS } from "../spec/limits.ts";
import { asRunOn } from "../spec/home/home_paths.ts";
import { parseStored } from "../spec/mod.ts";
import { joinedWorkload } from "../spec/namespaces.ts";
import { isMovableWriter } from "../spec/shares.ts";
import { msUntilExpiry } from "../spec/ttl.ts";
import { listAnonymousVolumes } from "./image_volumes.ts";
import { type Action, reconcile } from "./reconcile.ts";
import { keepPaused } from "./sandbox_pause.ts";
import { rejectSecondServer } from "./shared_data.ts";
import { rejoinNetworks, requireGrants, startJoined } from "./shared_namespaces.ts";
import { lastSleep } from "./sleep/sleep_plan.ts";
import { discardVm } from "./sleep/suspension.ts";
import { stopWorkload } from "./stopper.ts";
import { decideLater } from "./transfer/takeover.ts";
import { Workload } from "./workload.ts";

/**
 * Delay before reopening containerd's event stream after an error, and before retrying unavailable volumes,
 * in milliseconds.
 */
export const RETRY_MS = 1_000;

const INTERRUPTED = "interrupted, for example by a reboot";

/**
 * How often a workload that is waiting to start after a boot checks its dependencies and networks, in
 * milliseconds.
 */
const DEPENDENCY_POLL_MS = 100;

/** End of a workload's process: the exit code, if known, and the time. */
interface Ending {
  exitCode?: number;
  atMs: number;
}

/**
 * Keeps workloads in their desired state. Restarts them in response to containerd's exit events, and reconciles with containerd at
 * the agent's start and whenever events may have been missed.
 */
export class Supervisor {
  readonly #context: WorkloadContext;
  #isFirstPass = true;
  /** The ids of the containers at the latest reconciliation, including those that it could not adopt. */
  listedIds: ReadonlySet<string> = new Set();

  constructor(context: WorkloadContext) {
    this.#context = context;
    context.resume = (workload) => this.#resume(workload);
  }

  /**
   * Handles containerd's events until the agent stops. `onReady` is called after each successful
   * reconciliation.
   */
  async run(onReady: () => void): Promise<void> {
    const { closing, options: { engine, log } } = this.#context;
    while (!closing.signal.aborted) {
      try {
        for await (const event of engine.watch(closing.signal)) {
          await this.#handle(event);
          if (event.type === "resync") onReady();
        }
      } catch (error) {
        if (closing.signal.aborted) return;
        log.warn("lost the event stream of the container runtime, reconnecting", { error: reasonOf(error) });
      }
      if (!closing.signal.aborted) await this.#context.pause(RETRY_MS);
    }
  }

  async #handle(event: ContainerEvent): Promise<void> {
    if (event.type === "resync") return await this.#reconcile();
    const { id } = event;
    const context = this.#context;
    const workload = context.workloads.get(id);
    if (workload === undefined) return;
    if (event.type === "oom") {
      workload.oomReason = OOM_REASONS[event.cause];
      return context.emit("oom-killed", id, workload.oomReason);
    }
    context.background("cannot handle the exit of a container", id, () => {
      return context.queue.run(id, () => this.#exited(event));
    });
  }

  async #exited(event: ContainerEvent & { type: "exit" }): Promise<void> {
    const workload = this.#context.workloads.get(event.id);
    if (workload?.container?.pid !== event.pid) return;
    if (workload.phase === "running") await this.#ended(workload, event);
    else if (workload.phase === "sleeping") await discardVm(this.#context, workload, event.exitCode);
  }

  /**
   * Handles the end of a run: withdraws the workload's route, and either schedules a restart or marks the workload as permanently
   * ended.
   */
  async #ended(workload: Workload, ending: Ending): Promise<void> {
    const { options: { nowMs, log } } = this.#context;
    const { id, record } = workload;
    const plan = planRestart({ ...record, endedAtMs: ending.atMs });
    const isUnhealthy = record.health === "unhealthy" && workload.spec.health.restarts;
    const oomReason = ending.exitCode === EXIT_KILLED ? workload.oomReason : undefined;
    const exitReason = oomReason ?? (isUnhealthy ? "unhealthy" : undefined);
    const exit = exitReason ?? exitText(ending.exitCode);
    const exitCode = ending.exitCode ?? record.exitCode;
    const { failures } = plan;
    workload.record = { ...record, failures, exitCode, exitReason };
    // If the agent terminated the process because the workload was unhealthy, ignore the exit code.
    const runEnd = { exitCode: isUnhealthy ? undefined : ending.exitCode, failures };
    const isFinal = runEnd.exitCode !== undefined &&
      await isFinalExit(this.#context, workload, runEnd.exitCode);
    // A removal does not wait for the workload's queue before it changes the phase.
    if (workload.phase === "stopping") return;
    const outcome = outcomeOf(isFinal ? { mode: "no" } : workload.spec.restart, runEnd);
    if (!isUnhealthy && outcome !== "completed") workload.crashes++;
    if (outcome !== undefined) {
      this.#context.emit("exited", id, exit);
      return await this.#finish(workload, outcome, exit);
    }
    workload.enter("backing-off", STATE_REASONS.exited + exit, "exited");
    // Calculate the delay before the restart. It is capped, because the system clock may have been set back
    // since the process exited.
    const delayMs = workload.skipsBackoff
      ? 0
      : Math.min(plan.delayMs, Math.max(0, plan.restartAtMs - nowMs()));
    log.info("workload exited, restarting it", { id, exitCode: ending.exitCode, delayMs });
    this.#context.emit("exited", id, exit);
    if (isFinal === false) this.#restartIn(workload, delayMs);
    else this.#awaitRollout(workload, { delayMs, exit, outcome: outcomeOf({ mode: "no" }, runEnd)! });
    void this.#context.syncRoutes(); // Do not await the route update, because the workload's restart is queued behind the current operation.
  }

  /**
   * Keeps an exited replica from restarting until the agent knows its application. If a rollout was waiting for
   * the replica, it then ends with `outcome`. Otherwise it restarts.
   */
  #awaitRollout(workload: Workload, ending: { delayMs: number; exit: string; outcome: Outcome }): void {
    const { queue, options: { later, setTimer } } = this.#context;
    const { id, record: { request, generation } } = workload;
    if (later.apps === undefined) {
      return workload.setTimer(setTimer(() => this.#awaitRollout(workload, ending), DEPENDENCY_POLL_MS));
    }
    if (!later.apps.isRollingOut(id, request.replica!)) return this.#restartIn(workload, ending.delayMs);
    this.#context.background("cannot handle the exit of a container", id, () =>
      queue.run(id, async () => {
        if (workload.phase !== "backing-off" || workload.record.generation !== generation) return;
        await this.#finish(workload, ending.outcome, ending.exit);
      }));
  }

  /**
   * Handles a workload whose task was lost while no agent was running, for example in a reboot. Its restart
   * policy decides whether it starts again, but the loss counts as neither a failure nor a restart.
   */
  async #boot(workload: Workload): Promise<void> {
    const { record, spec } = workload;
    const outcome = outcomeOf(spec.restart, { failures: record.failures });
    if (outcome !== undefined) {
      workload.record = { ...record, exitReason: INTERRUPTED };
      return await this.#finish(workload, outcome, INTERRUPTED);
    }
    workload.isBooting = true;
    workload.enter("backing-off", INTERRUPTED);
    // Start the workload from a timer rather than now, so that the agent has loaded all other workloads by
    // then, including this one's dependencies.
    workload.setTimer(this.#context.options.setTimer(() => this.#startInOrder(workload), 0));
  }

  /** Starts a workload after a boot, as soon as it no longer has to wait for its dependencies. */
  #startInOrder(workload: Workload): void {
    const { workloads, options: { setTimer, later } } = this.#context;
    const { replica } = workload.spec;
    const dependencies = replica ? later.apps?.dependenciesOf(replica) : [];
    if (dependencies !== undefined) {
      const pending = pendingDependency(workload, { dependencies, workloads: [...workloads.values()] });
      if (pending === undefined) return this.#queueRestart(workload);
      const reason = `it waits until "${pending.service}" is ${pending.condition}`;
      if (workload.reason !== reason) workload.enter("backing-off", reason);
    }
    workload.setTimer(setTimer(() => this.#startInOrder(workload), DEPENDENCY_POLL_MS));
  }

  /** Marks a workload as permanently ended and releases its resources. */
  async #finish(workload: Workload, outcome: Outcome, reason: string, code?: ReasonCode): Promise<void> {
    const { id, record } = workload;
    workload.record = { ...record, outcome };
    this.#context.ledger.retire(id);
    workload.enter(outcome, reason, code);
    this.#context.options.log.info("workload exited and is not restarted", { id, outcome, reason });
    this.#context.emit(outcome, id, reason);
    await this.#context.syncRoutes();
    await this.#settle(workload);
  }

  /**
   * Kills a workload that is running or waiting to restart, and marks it as failed, regardless of its restart
   * policy. Its files are kept. `onEnded` is awaited after its processes have exited and before the outcome
   * is stored, because a full disk can prevent storing it. A sandbox that has been paused returns to its pause instead.
   */
  async fail(
    id: string,
    { reason, graceMs = 0, onEnded }: { reason: string; graceMs?: number; onEnded?: () => Promise<void> },
  ): Promise<void> {
    const { queue, workloads, closing, options: { engine } } = this.#context;
    await queue.run(id, async () => {
      const workload = workloads.get(id);
      if (workload === undefined || !isOneOf(workload.phase, ["running", "backing-off", "paused"])) return;
      // By default there is no grace period, during which the workload could keep writing.
      await engine.end(id, { graceMs: workload.phase === "paused" ? 0 : graceMs, signal: closing.signal });
      workload.setTimer(undefined);
      await onEnded?.();
      if (workload.record.pause !== undefined && workload.container && workload.phase !== "stopping") {
        workload.setContainer({ ...workload.container, status: "no-task" });
        keepPaused(this.#context, workload);
        return this.#context.emit("exited", id, reason);
      }
      workload.record = { ...workload.record, exitReason: reason };
      await this.#finish(workload, "failed", reason);
    });
  }

  /**
   * Completes the permanent end of a workload: stores the outcome in the container's labels, and releases the container's remaining
   * resources. Schedules the removal of a temporary job. Idempotent.
   */
  async #settle(workload: Workload): Promise<void> {
    const { id, record, spec, ended } = workload;
    const { engine, volumes, setTimer, policies } = this.#context.options;
    const remove = (): void => {
      if (policies.suspendedScope(record.request) !== undefined) {
        return workload.setTimer(setTimer(remove, TEMPORARY_MS));
      }
      this.#context.background(
        "cannot remove a finished job, will retry",
        id,
        () => stopWorkload(this.#context, workload),
      );
    };
    if (spec.job?.isTemporary) workload.setTimer(setTimer(remove, TEMPORARY_MS));
    const { signal } = this.#context.closing;
    try {
      await engine.setLabels(id, encodeState(record));
      await engine.retire(id, { signal });
      // Whoever waits for a job takes its end as proof that its results are stored.
      if (spec.job !== undefined) await volumes.flush(spec.mounts, signal);
    } finally {
      ended.abort();
    }
  }

  /**
   * Resumes a workload that the agent has stopped temporarily, for example for a move. Restarts the process, or adopts it if it
   * still runs. Exception: a workload that was asleep stays asleep if the node no longer has capacity for it.
   */
  async #resume(workload: Workload): Promise<void> {
    const { id, spec, record } = workload;
    const { ledger, sleeper, options: { engine } } = this.#context;
    if (workload.phase !== "backing-off" || workload.hold !== undefined || record.isStopping) return;
    const container = await engine.get(id).catch(() => undefined); // if containerd is unreachable, treat the container as not running
    const isRunning = container?.status === "running";
    if (record.isAsleep && !isRunning && ledger.changeRefusal(id, spec) !== undefined) {
      workload.container = container;
      workload.record = { ...record, isHeld: false };
      await sleeper.adopt(workload);
      return await this.#context.syncRoutes();
    }
    ledger.adopt(id, spec);
    workload.record = { ...record, isAsleep: false };
    if (!isRunning) return this.#restartIn(workload, 0);
    workload.run(container, { ...workload.record, isHeld: false });
    await this.#context.syncRoutes();
  }

  /**
   * Restarts a workload at once if it is waiting out its restart backoff. If it is running, its next restart
   * is immediate, because it may be about to fail for a cause that is already fixed. The failure count is not
   * reset.
   */
  endBackoff(id: string): void {
    const context = this.#context;
    const workload = context.workloads.get(id);
    if (workload === undefined) return;
    workload.skipsBackoff = true;
    context.background("cannot restart a workload", id, () =>
      context.queue.run(id, () => {
        const { phase, hold, record, restartAtMs = 0 } = workload;
        const isHeld = hold !== undefined || record.isHeld || record.isAsleep || record.isStopping;
        if (phase === "backing-off" && !isHeld && restartAtMs > context.options.nowMs()) {
          this.#restartIn(workload, 0);
        }
        return Promise.resolve();
      }));
  }

  #restartIn(workload: Workload, delayMs: number): void {
    const context = this.#context;
    workload.restartAtMs = context.options.nowMs() + delayMs;
    context.emit("restart-scheduled", workload.id, `in ${Math.ceil(delayMs / 1000)} s`);
    workload.setTimer(context.options.setTimer(() => this.#queueRestart(workload), delayMs));
  }

  #queueRestart(workload: Workload): void {
    const context = this.#context;
    context.background("cannot restart a workload", workload.id, () => {
      return context.queue.run(workload.id, () => this.#restart(workload));
    });
  }

  async #restart(workload: Workload): Promise<void> {
    const { closing, options: { engine, nowMs, observe } } = this.#context;
    if (workload.phase !== "backing-off" || closing.signal.aborted || workload.abort.signal.aborted) return;
    if (this.#awaitsExpiry(workload) || !this.#hasNetworks(workload)) return;
    if (!await this.#mayStart(workload)) return;
    if (this.#isReplaced(workload)) return;
    workload.skipsBackoff = false;
    workload.enter("starting", workload.reason);
    const { record, isBooting } = workload;
    const next: WorkloadRecord = {
      ...record,
      generation: record.generation + 1,
      restarts: record.restarts + (isBooting ? 0 : 1),
      isHeld: false,
      isAsleep: false,
      lastSleep: undefined,
      health: undefined,
      startedAtMs: nowMs(),
      waitedMs: undefined,
    };
    using scope = new AbortScope([workload.abort.signal, closing.signal]);
    const { signal } = scope;
    try {
      // A microVM can still be suspended at this point, if waking it has failed or an agent died while
      // stopping it. Stop it gracefully first, because the restart would kill it without sending its stop
      // signal.
      if (workload.container?.status === "suspended") {
        await engine.end(workload.id, { graceMs: workload.spec.stopGraceMs, signal });
      }
      // Before restarting the workload after a failed move, check that it runs nowhere else. The instance on
      // the move's target node may still be writing to the same network share.
      if (record.isHeld && record.isMoving && isMovableWriter(record.request)) {
        this.#context.shareWriters().requireAlone(workload, {
          needsAllReports: workload.isMoveTargetUnknown,
        });
      }
      await requireGrants(this.#context, { request: record.request, spec: workload.spec, signal });
      const checks = await rejectSecondServer(this.#context, record.request);
      const secrets = await this.#context.openSecrets(workload, signal);
      next.secretsStamp = secrets.secretsStamp;
      using permit = await this.#context.startsOf(workload.spec).acquire(signal);
      const options = { signal, labels: encodeState(next), ...secrets, ...checks };
      const start = () => engine.restart(workload.id, options);
      const container = await startJoined(this.#context, workload, { start, permit }).catch((error) =>
        this.#started(workload, error)
      );
      if (signal.aborted) return;
      if (container.isDiskNew) {
        next.notice = `its disk was missing at restart ${next.restarts}: it started on an empty one`;
      }
      const started = this.#context.afterBoot(workload, next);
      workload.run(container, started);
      rejoinNetworks(this.#context);
      if (container.isDiskNew || started !== next) await engine.setLabels(workload.id, encodeState(started));
    } catch (error) {
      return this.#restartFailed(workload, error);
    }
    this.#context.startFailures.forget(workload.id);
    if (!isBooting) observe({ kind: "restart" });
    const notice = next.notice === record.notice ? "" : `; ${next.notice}`;
    const occasion = isBooting ? "after an interruption" : `restart ${next.restarts}`;
    this.#context.emit("started", workload.id, `${occasion}${notice}`);
    await this.#context.syncRoutes();
  }

  /**
   * Whether a workload has expired while its node was down. It then does not start, because it is removed or
   * suspended once the node has joined its cluster. Schedules another attempt.
   */
  #awaitsExpiry(workload: Workload): boolean {
    const { nowMs, setTimer } = this.#context.options;
    if (!workload.isBooting || msUntilExpiry(workload.record.request, nowMs()) > 0) return false;
    workload.setTimer(setTimer(() => this.#queueRestart(workload), RETRY_MS));
    return true;
  }

  /**
   * Returns whether a workload that was interrupted on this node, by a reboot or a move, has since been
   * started on another node. If so, it must not start here, and the check is repeated on a timer until the
   * local instance is removed.
   */
  #isReplaced(workload: Workload): boolean {
    const { later, setTimer } = this.#context.options;
    const wasInterrupted = workload.isBooting || workload.record.isHeld;
    // Without the cluster, the workload starts: a node must run its workloads even if it never reaches the others.
    // A duplicate is stopped later, and leases protect the volumes.
    if (!wasInterrupted || !later.cluster?.isReplaced(workload.id)) return false;
    workload.setTimer(setTimer(() => this.#queueRestart(workload), DEPENDENCY_POLL_MS));
    return true;
  }

  /**
   * Whether the private networks of a workload, or of the workload whose network it joins, are ready. If not,
   * schedules another attempt to start.
   */
  #hasNetworks(workload: Workload): boolean {
    const { workloads, options: { areNetworksReady, setTimer } } = this.#context;
    const { spec } = workloads.get(joinedWorkload(workload.record.request) ?? "") ?? workload;
    if (spec.networks.length === 0 || areNetworksReady()) return true;
    workload.setTimer(setTimer(() => this.#queueRestart(workload), DEPENDENCY_POLL_MS));
    return false;
  }

  /**
   * Whether a workload's volumes and its lease allow it to start now. If not, schedules another attempt, which
   * does not count as a failure.
   */
  async #mayStart(workload: Workload): Promise<boolean> {
    const { closing, options: { volumes, later, setTimer, log } } = this.#context;
    using scope = new AbortScope([workload.abort.signal, closing.signal]);
    const { mounts } = workload.spec;
    const reason = await Promise.all([
      mounts.some(({ type }) => type !== "tmpfs") && volumes.requireCurrent(mounts, scope.signal),
      later.requireLease?.(workload, scope.signal),
    ]).then(() => undefined, reasonOf);
    if (workload.phase !== "backing-off" || scope.signal.aborted) return false;
    if (reason === undefined) return true;
    if (reason !== workload.reason) {
      workload.enter("backing-off", reason);
      log.warn("a workload cannot start yet", { id: workload.id, reason });
      this.#context.emit("failed", workload.id, `the restart failed: ${reason}`);
    }
    workload.setTimer(setTimer(() => this.#queueRestart(workload), RETRY_MS));
    return false;
  }

  /** Returns the container of a failed restart if its process runs nevertheless, for example after a timeout. Otherwise throws `error`. */
  async #started({ id }: Workload, error: unknown): Promise<ContainerInfo> {
    const container = await this.#context.options.engine.get(id).catch(() => undefined); // the call fails if containerd is unreachable
    if (container?.status === "running") return container;
    throw error;
  }

  async #restartFailed(workload: Workload, error: unknown): Promise<void> {
    const context = this.#context;
    if (workload.phase !== "starting" || context.closing.signal.aborted || context.isShuttingDown) return;
    workload.isBooting = false;
    const code = error instanceof RuntimeError ? error.code : "failed";
    if (code === "not-found" && !(await this.#exists(workload.id))) return context.forget(workload);
    // An unreachable containerd does not count as a failure of the workload.
    const { failures } = workload.record;
    const plan = planRestart({
      failures: code === "unavailable" ? 0 : failures,
      endedAtMs: context.options.nowMs(),
    });
    if (code !== "unavailable") {
      workload.record = { ...workload.record, failures: plan.failures };
      const outcome = outcomeOf(workload.spec.restart, { failures: plan.failures });
      if (outcome !== undefined && !workload.record.isHeld) {
        return await this.#finish(workload, outcome, reasonOf(error), "cannot-start");
      }
    }
    workload.enter("backing-off", reasonOf(error));
    context.startFailures.add(workload.id, { request: workload.record.request, error });
    context.options.log.warn("cannot restart a workload", { id: workload.id, error: reasonOf(error) });
    context.emit("failed", workload.id, `the restart failed: ${reasonOf(error)}`);
    this.#restartIn(workload, plan.delayMs);
  }

  async #exists(id: string): Promise<boolean> {
    try {
      await this.#context.options.engine.get(id);
      return true;
    } catch (error) {
      return !(error instanceof RuntimeError && error.code === "not-found");
    }
  }

  // ---- Reconciliation with containerd.

  async #reconcile(): Promise<void> {
    const { workloads, queue, options: { engine, labelCipher } } = this.#context;
    const before = new Map([...workloads.values()].map((workload) => [workload.id, workload.version]));
    const beliefs = [...workloads.values()].map((workload) => {
      return workload.belief(workload.phase === "starting" || queue.isBusy(workload.id));
    });
    const listed = await engine.list();
    this.listedIds = new Set(listed.map(({ id }) => id));
    const isFirst = this.#isFirstPass;
    const containers = isFirst ? await listAnonymousVolumes(this.#context, listed) : listed;
    const actions = reconcile(containers, beliefs, labelCipher);
    this.#isFirstPass = false;
    await Promise.all(actions.map(async (action) => {
      const id = "id" in action ? action.id : action.container.id;
      const isCurrent = () => workloads.get(id)?.version === before.get(id);
      await queue.run(id, () => isCurrent() ? this.#act(action, { isFirst }) : Promise.resolve())
        .catch((error) => this.#actionFailed(id, action, error));
    }));
    rejoinNetworks(this.#context);
    await this.#context.syncRoutes();
  }

  #actionFailed(id: string, action: Action, error: unknown): void {
    if (this.#context.closing.signal.aborted) return;
    this.#context.options.log.error("cannot reconcile a workload with its container", {
      id,
      action: action.kind,
      error: reasonOf(error),
    });
  }

  async #act(action: Action, pass: { isFirst: boolean }): Promise<void> {
    const context = this.#context;
    const { engine, log, nowMs } = context.options;
    switch (action.kind) {
      case "report":
        return log.error("cannot take over an existing container, leaving it as it is", {
          id: action.id,
          reason: action.reason,
        });
      case "remove":
        log.info("removing the leftovers of an interrupted spawn", { id: action.id });
        return await engine.remove(action.id, { graceMs: 0, signal: context.closing.signal });
      case "forget": {
        const workload = context.workloads.get(action.id)!;
        log.warn("a workload's container is gone", { id: action.id });
        context.forget(workload);
        return context.emit("stopped", workload, "another program removed its container");
      }
      case "stop": {
        const workload = this.#know(action.container, action.record);
        // Awaiting the stop here would cause a deadlock, because the stop is queued behind this operation.
        context.background(
          "cannot stop a workload, will retry",
          workload.id,
          () => stopWorkload(context, workload),
        );
        return;
      }
      case "pause":
        if (!pass.isFirst && !(await this.#exists(action.container.id))) return;
        return keepPaused(context, this.#know(action.container, action.record));
      case "decide":
        return decideLater(context, this.#know(action.container, action.record));
      case "run": {
        // Check that the container still exists before adopting it. It may have been removed since the
        // containers were listed.
        if (!pass.isFirst && !(await this.#exists(action.container.id))) return;
        // The container is still paused because the agent was killed during a backup.
        if (action.container.status === "paused") await engine.resume(action.container.id);
        const workload = this.#know(action.container, action.record);
        const record = { ...action.record, isHeld: false, isAsleep: false };
        // The microVM is running, so correct a record that still says "suspended". That happens if the
        // previous agent was killed right after resuming the microVM.
        if (record.lastSleep === lastSleep.suspended) record.lastSleep = lastSleep.resumed;
        workload.run(action.container, record);
        return log.info("workload adopted", { id: workload.id, pid: action.container.pid });
      }
      case "ended": {
        if (!pass.isFirst && !(await this.#exists(action.container.id))) return;
        const { exitCode, exitedAtMs } = action.container;
        const workload = this.#know(action.container, action.record);
        if (workload.record.outcome !== undefined) return await this.#settle(workload);
        if (workload.record.isStoppedInPlace) return enterStopped(context, workload);
        if (workload.record.isHeld) {
          workload.isMoveTargetUnknown = true;
          workload.enter("backing-off", "its move was interrupted");
          return await this.#resume(workload);
        }
        if (workload.record.isAsleep) return await this.#context.sleeper.adopt(workload);
        if (pass.isFirst && action.container.status === "no-task") return await this.#boot(workload);
        return await this.#ended(workload, { exitCode, atMs: exitedAtMs ?? nowMs() });
      }
    }
  }

  /**
   * Returns the agent's in-memory `Workload` object for a container. If there is none yet, creates one from
   * the container's stored record and registers it.
   */
  #know(container: ContainerInfo, record: WorkloadRecord): Workload {
    const context = this.#context;
    const known = context.workloads.get(container.id);
    if (known !== undefined) return known;
    const spec = parseStored(asRunOn(record.request, context.options.node.nodeName));
    const workload = new Workload(container.id, spec, record, context.changed);
    workload.container = container;
    context.workloads.set(container.id, workload);
    context.ledger.adopt(container.id, spec);
    context.onAdopted(workload);
    if (record.outcome !== undefined) {
      context.ledger.retire(container.id);
      workload.enter(record.outcome, record.exitReason ?? exitText(record.exitCode));
    }
    return workload;
  }
}
