import { create } from "@bufbuild/protobuf";
import {
  type Offer,
  OfferSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { planRestart } from "../../agent/spec/restart_policy.ts";
import type { Random } from "../../gossip/random.ts";

/** Properties of a workload that a real runtime stores in container labels. */
export interface Record {
  id: string;
  request: VmSpawnRequest;
  generation: bigint;
  restarts: number;
  createdAtMs: bigint;
}

/** A container of the simulated runtime. */
export interface SimWorkload extends Record {
  status: "starting" | "running" | "backing-off" | "stopping";
  startedAtMs: number;
  failures: number;
  /** Incremented by each change, which cancels pending operations of earlier versions. */
  version: number;
  /** Whether the first start has completed. Until then a restart of the agent removes the workload. */
  isComplete: boolean;
  onRunning?: (error?: Error) => void;
  stateOf?: { version: number; state: WorkloadState };
}

export interface SimRuntimeOptions {
  memoryMiB: number;
  random: Random;
  /** Simulated time, milliseconds. */
  nowMs: () => number;
  after: (delayMs: number, run: () => void) => void;
  /** This node's wall clock, milliseconds. */
  wallMs: () => number;
  /** Called when the published state of a workload changes. */
  onChange: () => void;
  /** Injects a bug: restarts keep the generation. */
  keepsGeneration?: boolean;
}

const STOP_MS = 300;

/**
 * An in-memory replacement for containerd and the workload manager: simulates starts, failures, restarts and
 * stops.
 */
export class SimRuntime {
  readonly workloads = new Map<string, SimWorkload>();
  /** Simulated time until which all starts fail, milliseconds. */
  brokenUntilMs = 0;
  /** Simulated time of the last change of each workload's status, by id. */
  readonly ranMs = new Map<string, number>();
  readonly #options: SimRuntimeOptions;
  #isSupervised = false;

  constructor(options: SimRuntimeOptions) {
    this.#options = options;
  }

  get memoryMiB(): number {
    return this.#options.memoryMiB;
  }

  get usedMiB(): number {
    let used = 0;
    for (const { request } of this.workloads.values()) used += request.memory;
    return used;
  }

  /** Reports whether a container of this id is running. */
  isRunning(id: string): boolean {
    return this.workloads.get(id)?.status === "running";
  }

  /**
   * Handles the start of the agent: removes incomplete workloads, completes stops, and restarts ended
   * workloads.
   */
  supervise(): void {
    this.#isSupervised = true;
    for (const workload of [...this.workloads.values()]) {
      if (!workload.isComplete) this.workloads.delete(workload.id);
      else if (workload.status === "stopping") this.#finishStop(workload);
      else if (workload.status !== "running") this.#backOff(workload);
    }
  }

  /** Handles the end of the agent: containers keep running. */
  abandon(): void {
    this.#isSupervised = false;
    for (const workload of this.workloads.values()) {
      if (workload.status === "starting" && workload.isComplete) workload.status = "backing-off";
      workload.onRunning = undefined;
      workload.version++;
    }
  }

  /** Handles a failure of the machine: all containers end, but their records persist. */
  halt(): void {
    this.abandon();
    for (const workload of this.workloads.values()) {
      if (workload.status === "running") workload.status = "backing-off";
    }
  }

  offer(request: VmSpawnRequest): Offer | string {
    const freeMiB = this.memoryMiB - this.usedMiB;
    if (request.memory > freeMiB) return `${request.memory} MiB are asked for, ${freeMiB} are left`;
    let sameImage = 0;
    for (const each of this.workloads.values()) if (each.request.imageRef === request.imageRef) sameImage++;
    return create(OfferSchema, {
      freeMemoryBytes: BigInt(freeMiB) << 20n,
      sameImage,
      workloads: this.workloads.size,
    });
  }

  /** Adds a workload that is already running. */
  adopt(record: Record): void {
    const rest = { startedAtMs: 1, failures: 0, version: 0, isComplete: true };
    this.workloads.set(record.id, { ...record, ...rest, status: "running" });
  }

  /** Starts a workload; `done` receives an error if it fails. */
  place(record: Record, done: (error?: Error) => void): void {
    const offer = this.offer(record.request);
    if (typeof offer === "string") return done(new Error(offer));
    if (this.workloads.has(record.id)) return done(new Error("it has this id already"));
    const workload: SimWorkload = {
      ...record,
      status: "starting",
      startedAtMs: 0,
      failures: 0,
      version: 0,
      isComplete: false,
      onRunning: done,
    };
    this.workloads.set(record.id, workload);
    this.#changed(workload);
    this.#start(workload);
  }

  /** Stops and removes a workload, then calls `done`. A missing workload counts as stopped. */
  stop(id: string, done: () => void = () => {}): void {
    const workload = this.workloads.get(id);
    if (workload === undefined) return done();
    if (workload.status !== "stopping") {
      workload.status = "stopping";
      workload.onRunning?.(new Error("it was stopped while it started"));
      workload.onRunning = undefined;
      workload.version++;
      this.#changed(workload);
      this.#finishStop(workload);
    }
    this.#options.after(STOP_MS + 50, done);
  }

  /** Simulates the exit of a container. */
  die(id: string): void {
    const workload = this.workloads.get(id);
    if (workload?.status !== "running") return;
    this.ranMs.set(id, this.#options.nowMs());
    if (this.#isSupervised) this.#backOff(workload);
    else workload.status = "backing-off";
  }

  /** Removes a workload's name; the workload keeps running. */
  loseName(id: string): void {
    const workload = this.workloads.get(id);
    if (workload === undefined) return;
    workload.request = { ...workload.request, name: "" };
    // Does not change the version, because a new one would cancel a pending start or stop.
    workload.stateOf = undefined;
    this.#options.onChange();
  }

  /** Returns the published state of each workload; unchanged states remain the same objects. */
  states(): WorkloadState[] {
    return Array.from(this.workloads.values(), (workload) => {
      if (workload.stateOf?.version === workload.version) return workload.stateOf.state;
      const { id, request, generation, restarts, createdAtMs, status } = workload;
      const state = create(WorkloadStateSchema, {
        id,
        sourceRequest: create(VmSpawnRequestSchema, { ...request, env: request.env.map(redact) }),
        status,
        generation,
        restarts,
        createdAtMs,
        startedAtMs: BigInt(workload.startedAtMs),
        url: `http://${id}.example`,
      });
      workload.stateOf = { version: workload.version, state };
      return state;
    });
  }

  #start(workload: SimWorkload): void {
    const { random, after } = this.#options;
    const { version } = workload;
    after(50 + random.float() * 1_500, () => {
      if (workload.version !== version || this.workloads.get(workload.id) !== workload) return;
      if (this.#options.nowMs() < this.brokenUntilMs) return this.#startFailed(workload);
      workload.status = "running";
      workload.isComplete = true;
      workload.startedAtMs = Math.round(this.#options.wallMs());
      this.#changed(workload);
      workload.onRunning?.();
      workload.onRunning = undefined;
    });
  }

  #startFailed(workload: SimWorkload): void {
    if (workload.isComplete) return this.#backOff(workload);
    this.workloads.delete(workload.id);
    this.#changed(workload);
    workload.onRunning?.(new Error("containerd does not start anything"));
  }

  #backOff(workload: SimWorkload): void {
    const { after, wallMs } = this.#options;
    const plan = planRestart({
      failures: workload.failures,
      startedAtMs: workload.startedAtMs || undefined,
      endedAtMs: wallMs(),
    });
    workload.failures = plan.failures;
    workload.status = "backing-off";
    this.#changed(workload);
    const { version } = workload;
    after(Math.min(plan.delayMs, 20_000), () => {
      if (workload.version !== version || this.workloads.get(workload.id) !== workload) return;
      workload.status = "starting";
      if (!this.#options.keepsGeneration) workload.generation++;
      workload.restarts++;
      this.#changed(workload);
      this.#start(workload);
    });
  }

  #finishStop(workload: SimWorkload): void {
    const { version } = workload;
    this.#options.after(STOP_MS, () => {
      if (workload.version !== version || this.workloads.get(workload.id) !== workload) return;
      this.workloads.delete(workload.id);
      this.#changed(workload);
    });
  }

  #changed(workload: SimWorkload): void {
    workload.version++;
    this.ranMs.set(workload.id, this.#options.nowMs());
    this.#options.onChange();
  }
}

function redact(entry: string): string {
  return `${entry.split("=", 1)[0]}=***`;
}
