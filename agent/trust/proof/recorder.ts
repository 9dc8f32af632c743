import type { ContainerEngine, ContainerMetrics } from "../../../runtime/engine.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { canonicalJson, type CanonicalValue } from "../../../runtime/lib/json.ts";
import { KeyedLock, Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { VM_RUNTIME } from "../../../runtime/vm/selection.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { isPoolMember } from "../../spec/pool_members.ts";
import { eventName } from "../../spec/replica_name.ts";
import { claimedBytes } from "../../spec/resources.ts";
import type { WorkloadSpec } from "../../spec/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { isUnclaimed } from "../../workloads/unclaimed_members.ts";
import type { Workload, WorkloadEvent } from "../../workloads/workload.ts";
import { nextBody, type ProofKind, type ProofTail, type RunInfo, runtimeOf } from "./body.ts";
import { hashOf, type ProofEntry, signBody } from "./entry.ts";
import type { ProofLog, ProofLogs } from "./log.ts";
import { proofMessage } from "./message.ts";
import { type ProofVerdict, type VerifierOptions, verifyInPortions } from "./verifier.ts";

/** Maximum number of workloads whose resource usage is measured concurrently. Further measurements wait. */
export const MAX_CONCURRENT_PROOFS = 4;
/** Maximum number of queued operations per proof log. */
const MAX_QUEUED_PER_LOG = 64;
/** Interval at which expired proof logs are removed, milliseconds. */
const SWEEP_INTERVAL_MS = 600_000;
/** Age up to which a proof may be missing from the sums of usage, which are stored every five minutes; milliseconds. */
const UNCOUNTED_MS = 480_000;
/**
 * Delay before new proofs (signed reports of resource use) are published, in milliseconds. The delay lets the
 * proofs of all workloads for one interval be published together.
 */
export const TELL_DELAY_MS = 5_000;
/** Delay before the stream of workload events is reopened after it has closed, milliseconds. */
const RETRY_MS = 1_000;

export interface ProofRecorderOptions {
  workloads: Pick<WorkloadManager, "list" | "find" | "watch">;
  engine: Pick<ContainerEngine, "metrics">;
  identity: NodeIdentity;
  logs: ProofLogs;
  log: Log;
  intervalMs: number;
  /**
   * Age at which a run gets an additional proof, in milliseconds. More follow at twice the age, up to `intervalMs`,
   * because the memory of a short run is known only from them. None by default.
   */
  firstSampleMs?: number;
  /** Returns the current time, milliseconds since the epoch. */
  nowMs: () => number;
  /** Returns the monotonic time, milliseconds. */
  monotonicMs: () => number;
  setTimer: (callback: () => void, delayMs: number) => () => void;
  /**
   * Publishes the workloads' new proofs (signed reports of resource use). Called {@linkcode TELL_DELAY_MS}
   * after the first unpublished proof was written.
   */
  onProofs?: () => void;
  /** Receives events for the metrics. */
  observe?: (observation: ProofObservation) => void;
}

/** Result of creating or verifying proofs, for the agent's metrics. */
export type ProofObservation =
  | { kind: "generated"; durationMs: number }
  | { kind: "aggregated"; durationMs: number }
  | { kind: "failed" }
  | { kind: "verified"; result: ProofVerdict["result"] };

/** What is remembered about a workload from one signed report of its resource use (a proof) to the next. */
interface Tracked {
  log?: ProofLog;
  run?: RunInfo;
  workload?: Workload;
  /**
   * Monotonic time of the workload's newest proof, in milliseconds. Absent until this agent process has
   * written a proof.
   */
  lastMs?: number;
  cancelSample?: () => void;
}

/** Event to record in a proof, such as the start or exit of a workload. */
interface ProofEvent {
  id: string;
  kind: ProofKind;
  workload?: Workload;
  run?: RunInfo;
  endedAtMs?: number;
  exitCode?: number;
  /** Whether the workload's virtual machine has just been suspended, or the workload is a paused sandbox. */
  isSuspended?: boolean;
  /** Whether the proof is an additional one of a young run. It is not published by itself. */
  isSample?: boolean;
  /** The proof's measurement, if it could not wait for the proof's turn. */
  early?: Promise<Measurement>;
}

/** A workload's resource use, with the monotonic and the wall-clock time of the reading. */
interface Measurement {
  measured: ContainerMetrics | undefined;
  measuredMs: number;
  atMs: number;
}

/**
 * Records the resource usage of this node's workloads in signed proofs: at each start, exit and stop, and
 * periodically while a workload runs. Operations on a log are serialized. If a proof cannot be written, the
 * failure is logged and counted, and the next proof also accounts for the time since the last successful
 * proof.
 */
export class ProofRecorder implements AsyncDisposable {
  readonly #options: ProofRecorderOptions;
  readonly #tracked = new Map<string, Tracked>();
  /** When the logs of removed workloads were last written, in monotonic time. A file's own time may be wrong. */
  readonly #endedMs = new Map<string, number>();
  readonly #queue = new KeyedLock({ maxPerKey: MAX_QUEUED_PER_LOG });
  readonly #places = new Semaphore(MAX_CONCURRENT_PROOFS);
  readonly #closing = new AbortController();
  #watching?: Promise<void>;
  #cancelTimer = () => {};
  #cancelNotification?: () => void;
  #ticking: Promise<void> | undefined;
  #sweptMs = -Infinity;

  constructor(options: ProofRecorderOptions) {
    this.#options = options;
  }

  /**
   * Starts reading workload events. Call this before the agent adopts the workloads that kept running while
   * the agent restarted.
   */
  start(): void {
    this.#watching = this.#watch();
  }

  /**
   * Continues the proof logs after a restart of the agent. Call this after the running workloads were
   * adopted. The new proofs are written in the background once `started` resolves, because they would delay
   * the start of a node with many workloads.
   */
  resume(started: Promise<void>): void {
    const { workloads, logs, log } = this.#options;
    const { signal } = this.#closing;
    const after = untilAborted(started, signal);
    for (const workload of workloads.list()) {
      const { id, phase } = workload;
      if ((phase !== "running" && phase !== "paused") || this.#tracked.has(id)) continue;
      // The previous agent may have exited before it recorded a pause.
      const isSuspended = phase === "paused";
      const kind = isSuspended ? "interval" : "resume";
      void this.#note({ id, kind, isSuspended, workload, run: this.#runOf(workload) }, after);
    }
    this.#ticking = after.then(async () => {
      // No log expires yet. After a long downtime, the node must first learn which workloads still exist, and
      // count the usage in their last proofs.
      await this.#sweep({ retentionMs: Infinity });
      this.#noteGone(await logs.ids());
    }).catch((error) => {
      if (signal.aborted) return;
      log.warn("cannot read the proofs from before the agent's restart", { error: reasonOf(error) });
    }).finally(() => this.#ticking = undefined);
    this.#arm();
  }

  /**
   * For each workload in `ids` that no longer exists, queues a last entry for the workload's proof log, which
   * records that it is gone.
   */
  #noteGone(ids: Iterable<string>): void {
    const { workloads } = this.#options;
    for (const id of ids) {
      if (workloads.find(id) === undefined) void this.#note({ id, kind: "gone" });
    }
  }

  /** Reports whether this node has proofs of a workload. */
  async has(id: string): Promise<boolean> {
    return this.#tracked.get(id)?.log !== undefined || (await this.lines(id)).length > 0;
  }

  /** Waits for all queued operations on a workload's proof log, then returns the log's lines. */
  lines(id: string): Promise<string[]> {
    return this.#queue.run(id, () => this.#options.logs.lines(id));
  }

  /**
   * Verifies the proof log of a local workload. Detects a truncated log: it must end with the newest proof that this agent has
   * written.
   */
  async verify(id: string, options: Pick<VerifierOptions, "wantedHash"> = {}): Promise<ProofVerdict> {
    const { identity: { nodeId, publicKey, rotations } } = this.#options;
    const read = await this.#queue.run(id, async () => ({
      lines: await this.#options.logs.lines(id),
      lastHash: this.#tracked.get(id)?.log?.tail?.hash,
    }));
    return await verifyInPortions(read.lines, {
      claim: { nodeId, publicKey, rotations },
      workload: id,
      lastHash: read.lastHash,
      ...options,
    });
  }

  /**
   * Resolves when the proofs for all events so far are on disk, and any round of periodic proofs in progress
   * has finished.
   */
  async settled(): Promise<void> {
    await this.#ticking;
    await this.#queue.idle();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(cannot("record a proof", "canceled", "the agent is stopping"));
    this.#cancelTimer();
    this.#cancelNotification?.();
    for (const { cancelSample } of this.#tracked.values()) cancelSample?.();
    await this.#watching;
    await this.settled();
  }

  // ---- Handling of workload events.

  async #watch(): Promise<void> {
    const { workloads, log, setTimer } = this.#options;
    for (let wasCutOff = false; !this.#closing.signal.aborted; wasCutOff = true) {
      try {
        const events = workloads.watch(this.#closing.signal);
        if (wasCutOff) this.#noteGone(this.#tracked.keys());
        for await (const event of events) this.#heard(event);
      } catch (error) {
        if (this.#closing.signal.aborted) return;
        log.warn("the proof recorder fell behind the workload events", { error: reasonOf(error) });
      }
      if (this.#closing.signal.aborted) return;
      await new Promise<void>((resolve) => {
        setTimer(resolve, RETRY_MS);
        this.#closing.signal.addEventListener("abort", () => resolve(), { once: true });
      });
    }
  }

  #heard({ id, type }: WorkloadEvent): void {
    const workload = this.#options.workloads.find(id);
    switch (type) {
      case "spawned":
      case "started":
      case "woken":
        if (workload === undefined) return;
        void this.#note({ id, kind: "start", workload, run: this.#runOf(workload) });
        return this.#sample(workload, { ageMs: 0 });
      case "claimed": {
        if (workload === undefined) return;
        // The bill begins with this proof, so the client's first command must not get ahead of the measurement.
        const run = this.#runOf(workload);
        void this.#note({ id, kind: "start", workload, run, early: this.#measure(run, "start") });
        return this.#sample(workload, { ageMs: 0 });
      }
      case "exited":
      case "sleeping": {
        if (workload === undefined) return;
        const isSuspended = type === "sleeping" &&
          (workload.container?.status === "suspended" || isPoolMember(workload.spec));
        return void this.#note({
          id,
          // A suspended virtual machine has not exited, and resumes later with the same usage counters. So
          // record an ordinary periodic usage report for it, rather than an exit.
          kind: isSuspended ? "interval" : "exit",
          isSuspended,
          workload,
          run: this.#runOf(workload),
          endedAtMs: workload.container?.exitedAtMs,
          ...(type === "exited" && { exitCode: workload.record.exitCode }),
        });
      }
      case "stopped":
        this.#tracked.get(id)?.cancelSample?.();
        return void this.#note({ id, kind: "stop" });
    }
  }

  #runOf({ id, spec, record, container, bootedFromMs }: Workload): RunInfo {
    const vm = container?.vm;
    return {
      workload: id,
      node: this.#options.identity.nodeId,
      generation: record.generation,
      // For a virtual machine, count the running time from its boot, because the measured usage includes the
      // boot and the hypervisor process.
      startedAtMs: bootedFromMs ?? record.startedAtMs,
      waitedMs: record.waitedMs,
      restarts: record.restarts,
      image: spec.image,
      imageDigest: container?.imageDigest ?? "",
      specHash: hashOf(specObject(spec)),
      hypervisorType: vm
        ? `${VM_RUNTIME}/${vm.provider}/${vm.accelerator}`
        : container?.runtime ?? spec.runtime.name,
      milliCpus: spec.usesIdleCpus ? 0 : spec.milliCpus,
      memoryLimitBytes: spec.usesFreeMemory ? 0 : claimedBytes(spec),
      pid: container?.pid ?? 0,
    };
  }

  // ---- Writing of proofs.

  /**
   * Queues a proof (a signed report of a workload's resource use), which is written once `after` resolves.
   * A member of a pool gets none before its claim. Never rejects.
   */
  async #note(proofEvent: ProofEvent, after?: Promise<void>): Promise<void> {
    const { id, kind, workload } = proofEvent;
    if (workload !== undefined && isUnclaimed(workload)) return;
    const tracked = this.#tracked.getOrInsert(id, {});
    try {
      await this.#queue.run(id, async () => {
        await after;
        using _place = await this.#places.acquire(this.#closing.signal);
        if (isCurrent(proofEvent)) await this.#prove(tracked, proofEvent);
      });
    } catch (error) {
      if (this.#closing.signal.aborted) return;
      this.#options.observe?.({ kind: "failed" });
      this.#options.log.warn("cannot create a proof of resource use", { id, kind, error: reasonOf(error) });
    } finally {
      if ((kind === "stop" || kind === "gone") && this.#tracked.get(id) === tracked) this.#tracked.delete(id);
    }
  }

  async #prove(tracked: Tracked, proofEvent: ProofEvent): Promise<void> {
    const { id, workload, endedAtMs, exitCode } = proofEvent;
    const { identity, logs, monotonicMs, nowMs, observe } = this.#options;
    const beganMs = monotonicMs();
    tracked.log ??= await logs.open(id);
    const { tail } = tracked.log;
    const kind = kindOf(proofEvent, tail);
    if (kind === undefined) return;
    const run = proofEvent.run ?? tracked.run ?? (tail && runOf(tail));
    if (run === undefined) return; // The workload never ran, so there is nothing to record.
    tracked.run = run;
    tracked.workload = workload ?? tracked.workload;
    const { measured, measuredMs, atMs } = await (proofEvent.early ?? this.#measure(run, kind));
    // The values of a suspended virtual machine are final until it resumes, so its sleep is not counted as usage.
    const metrics = measured && {
      ...measured,
      isLast: measured.isLast || proofEvent.isSuspended === true,
      atMs: Math.min(measured.atMs, tracked.workload?.killedAtMs ?? Infinity),
    };
    const sinceLastMs = tracked.lastMs === undefined ? undefined : measuredMs - tracked.lastMs;
    const body = nextBody(run, { kind, nowMs: atMs, sinceLastMs, endedAtMs, exitCode, metrics }, tail);
    const spec = tail === undefined && { spec: workload && specObject(workload.spec) };
    const entry: ProofEntry = { ...signBody(body, identity), ...spec };
    await tracked.log.append(entry, { identity, nowMs: nowMs() });
    tracked.lastMs = measuredMs;
    if (kind === "stop" || kind === "gone") this.#endedMs.set(id, measuredMs);
    if (workload !== undefined) {
      workload.proof = proofMessage(entry);
      if (!proofEvent.isSample) this.#notify();
    }
    observe?.({ kind: "generated", durationMs: monotonicMs() - beganMs });
  }

  async #measure({ workload: id, pid, hypervisorType }: RunInfo, kind: ProofKind): Promise<Measurement> {
    const { engine, log, monotonicMs, nowMs } = this.#options;
    const running = (kind === "interval" || kind === "start") && { pid, runtime: runtimeOf(hypervisorType) };
    const options = { signal: this.#closing.signal, ...running };
    const measured = kind === "gone"
      ? undefined
      : await engine.metrics(id, options).catch((error): ContainerMetrics | undefined => {
        log.debug("cannot measure the resource use of a workload", { id, kind, error: reasonOf(error) });
        return undefined;
      });
    return { measured, measuredMs: monotonicMs(), atMs: nowMs() };
  }

  #notify(): void {
    const { onProofs, setTimer } = this.#options;
    if (onProofs === undefined || this.#closing.signal.aborted) return;
    this.#cancelNotification ??= setTimer(() => {
      this.#cancelNotification = undefined;
      onProofs();
    }, TELL_DELAY_MS);
  }

  // ---- Timers for periodic proofs.

  /** Schedules the next additional proof of a run that has the age `ageMs`. */
  #sample(workload: Workload, { ageMs }: { ageMs: number }): void {
    const { setTimer, intervalMs, firstSampleMs = Infinity } = this.#options;
    const { id } = workload;
    const tracked = this.#tracked.get(id);
    const nextMs = 2 * ageMs || firstSampleMs;
    if (tracked === undefined || nextMs >= intervalMs || this.#closing.signal.aborted) return;
    tracked.cancelSample?.();
    tracked.cancelSample = setTimer(() => {
      if (workload.phase !== "running") return;
      void this.#note({ id, kind: "interval", isSample: true, workload, run: this.#runOf(workload) });
      this.#sample(workload, { ageMs: nextMs });
    }, nextMs - ageMs);
  }

  #arm(): void {
    const { setTimer, intervalMs } = this.#options;
    if (this.#closing.signal.aborted) return;
    this.#cancelTimer = setTimer(() => {
      this.#arm();
      // Skips this tick if the previous tick is still running.
      this.#ticking ??= this.#tick().finally(() => this.#ticking = undefined);
    }, intervalMs);
  }

  async #tick(): Promise<void> {
    const { workloads, monotonicMs, observe, log } = this.#options;
    const beganMs = monotonicMs();
    try {
      const due = workloads.list().filter(({ phase }) => phase === "running");
      await Promise.all(due.map((workload) => {
        return this.#note({ id: workload.id, kind: "interval", workload, run: this.#runOf(workload) });
      }));
      observe?.({ kind: "aggregated", durationMs: monotonicMs() - beganMs });
      await this.#sweep();
    } catch (error) {
      log.warn("cannot create the periodic proofs of resource use", { error: reasonOf(error) });
    }
  }

  async #sweep({ retentionMs }: { retentionMs?: number } = {}): Promise<void> {
    const { workloads, logs, monotonicMs, nowMs, log } = this.#options;
    if (monotonicMs() - this.#sweptMs < SWEEP_INTERVAL_MS) return;
    this.#sweptMs = monotonicMs();
    for (const [id, ms] of this.#endedMs) if (this.#sweptMs - ms > UNCOUNTED_MS) this.#endedMs.delete(id);
    const live = new Set([
      ...workloads.list().map(({ id }) => id),
      ...this.#tracked.keys(),
      ...this.#endedMs.keys(),
    ]);
    const removed = await logs.sweep(live, { nowMs: nowMs(), retentionMs, sparedMs: UNCOUNTED_MS });
    if (removed > 0) log.info("removed expired proof logs of stopped workloads", { removed });
  }
}

/**
 * Reports whether a queued proof of resource use is still needed. A periodic proof is obsolete once the
 * workload has exited, because a separate proof records the exit.
 */
function isCurrent({ kind, workload, run, isSuspended }: ProofEvent): boolean {
  if (kind !== "interval" && kind !== "resume") return true;
  const isAlive = workload?.phase === "running" || workload?.container?.status === "suspended" ||
    (isSuspended === true && isPoolMember(workload?.spec));
  return isAlive && workload?.record.generation === run?.generation;
}

/**
 * Returns the kind of proof (a signed report of resource use) to append to a workload's proof log for an
 * event. Returns undefined if the log already records the event.
 */
function kindOf({ kind, run }: ProofEvent, tail: ProofTail | undefined): ProofKind | undefined {
  const isOver = tail !== undefined && hasEnded(tail);
  if (kind === "stop" || kind === "gone") return isOver ? undefined : kind;
  const isNewRun = tail === undefined || isOver || tail.body.generation < (run?.generation ?? 0);
  // The timer for periodic usage reports (proofs) may fire before the workload's start event has arrived. In
  // that case, write a proof of the kind "start" instead of a periodic one.
  if (kind === "interval") return isNewRun ? "start" : kind;
  if (kind !== "start" || isNewRun) return kind;
  const wasSuspended = tail.body.kind === "interval" && tail.body.measured === "last";
  return wasSuspended ? "resume" : undefined;
}

function hasEnded({ body }: ProofTail): boolean {
  return body.kind === "stop" || body.kind === "gone";
}

/**
 * Restores from the newest proof the properties that stay constant from a workload's start to its exit, such
 * as its image.
 */
function runOf({ body }: ProofTail): RunInfo {
  return {
    workload: body.workload,
    node: body.node,
    generation: body.generation,
    startedAtMs: body.started_at_ms,
    restarts: body.restarts,
    image: body.image,
    imageDigest: body.image_digest,
    specHash: body.spec_hash,
    hypervisorType: body.hypervisor_type,
    milliCpus: body.milli_cpus,
    memoryLimitBytes: body.memory_limit_bytes,
    pid: 0,
  };
}

/**
 * Maximum length of a list's canonical JSON in {@linkcode specObject}. A longer list is replaced by a hash.
 */
export const MAX_LIST_LENGTH = 8_192;

/**
 * Converts a spawn request to the form that is stored in proof logs. Possible secrets are omitted: only the
 * names of environment variables and labels, and the number of arguments, are included. Omitted values are not
 * hashed either, because a short secret can be brute-forced from a hash.
 */
export function specObject(spec: WorkloadSpec): Record<string, CanonicalValue> {
  return {
    args: spec.args.length,
    env_keys: whole(spec.env.map((entry) => entry.split("=", 1)[0]).sort()),
    image: spec.image,
    label_keys: whole(Object.keys(spec.labels).sort()),
    memory_bytes: spec.memoryBytes,
    milli_cpus: spec.milliCpus,
    name: eventName(spec),
    pids_limit: spec.pidsLimit ?? 0,
    ports: spec.ports.map(({ hostPort, containerPort, isHttp2 }) =>
      `${hostPort}:${containerPort}${isHttp2 ? "/h2c" : ""}`
    ),
    restart: { ...spec.restart },
    runtime: { name: spec.runtime.name, options: { ...spec.runtime.options } },
    ...(spec.job?.scheduleId !== undefined && { schedule: spec.job.scheduleId }),
    shm_bytes: spec.shmBytes,
    stdin: spec.stdin,
    tty: spec.tty,
  };
}

/**
 * Returns the value itself, or the value's hash if the canonical JSON is longer than {@linkcode
 * MAX_LIST_LENGTH}.
 */
function whole(value: CanonicalValue): CanonicalValue {
  return canonicalJson(value).length <= MAX_LIST_LENGTH ? value : { sha256: hashOf(value) };
}
