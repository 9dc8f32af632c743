import { create, fromJson, type JsonValue } from "@bufbuild/protobuf";
import {
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRecord,
  AppRecordSchema,
  type AppRevision,
  AppRevisionSchema,
  type AppRollout,
  type Service,
  ServiceSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Footprint } from "../../../runtime/engine.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { revisionKey } from "../../cluster/core/revision_key.ts";
import { receiverIds } from "../../cluster/core/routing/service_plan.ts";
import { type AppEffect, AppsCore, type AppsView, type Origin } from "./apps_core.ts";
import type { LiveNode } from "./global_services.ts";
import { READY_MS } from "./limits.ts";
import { releasesOf, survivorsOf } from "./releases.ts";
import type { Shortage } from "./situation.ts";

const APP = "shop";
const STEP_MS = 100;
/**
 * Simulated startup times in milliseconds: until a replica is running, until it is healthy, until a replica of a "slow" image is
 * healthy, and until a "large" image is pulled.
 */
const [RUNNING_MS, HEALTHY_MS, SLOW_MS, PULL_MS] = [300, 500, 10_000, 2 * READY_MS];
/** Simulated startup time of a replica whose test image has the tag "initial", in milliseconds. */
const INITIAL_MS = 60_000;
/** Time from the failure of a node until its replicas are rescheduled, in milliseconds. */
const RESCHEDULE_MS = 2_000;

/**
 * Test services by name. The image tag determines how a service's replicas behave; see {@linkcode AppBench}.
 */
export type Services = Record<
  string,
  { image: string; volume?: string; command?: string } & Record<string, unknown>
>;

/** Converts services from the short form used in tests to protobuf messages. */
export function servicesOf(services: Services): Service[] {
  return Object.entries(services).map(([name, { image, volume, command, ...rest }]) => {
    const mounts = volume === undefined ? [] : [{ type: "volume", source: volume, target: "/data" }];
    const template = { imageRef: image, mounts, args: command === undefined ? [] : [command] };
    return fromJson(ServiceSchema, { name, template, ...rest } as JsonValue);
  });
}

/**
 * Simulation of an application on several nodes in virtual time, controlled by real {@linkcode AppsCore} instances. Replicas become
 * healthy soon after their start, except with these image tags or commands:
 *
 * - `exit`: fails at once, and is not restarted
 * - `crash`: exits after each start, and is restarted with backoff
 * - `flaky`: like `crash`, but is healthy for a second after each start
 * - `needy`: crashes until the service "db" is healthy
 * - `sick`: fails its health checks
 * - `missing`: cannot be pulled
 * - `slow`: becomes healthy after 10 s
 * - `large`: is pulled for ten minutes
 * - `plain`: has no health check
 * - `initial`: has no health check, and needs a minute until it can be used
 * - `voter`: becomes healthy once another replica with this tag runs
 * - `job`: completes
 */
export class AppBench implements AppsView {
  nowMs = 1_000_000;
  /** Node that controls the application. */
  controller = "n1";
  /**
   * The node that has the volumes, on which replicas must be placed. If undefined, they are placed on the
   * first live node.
   */
  dataOn: string | undefined;
  /** Whether the volumes are mirrored. */
  hasMirrors = false;
  /** Number of replicas that the simulated cluster has capacity for. */
  capacity = Infinity;
  /** The scope's limit of replicas, which an update may exceed by one. */
  limit = Infinity;
  /** Whether another application's update exceeds the limit by that one replica. */
  isSpareTaken = false;
  hasQuorum = true;
  isCurrent = true;
  readonly instances = new Map<string, ListedInstance>();
  readonly stopped = new Set<string>();
  readonly down = new Set<string>();
  /** The nodes in `down` whose agent was stopped on purpose, rather than having failed. */
  readonly left = new Set<string>();
  /** The nodes in `down` whose machines still respond, each with the workloads that run on there. */
  readonly agentless = new Map<string, WorkloadState[]>();
  readonly cordoned = new Set<string>();
  /** Footprints of replicas, by image. Those of other images are unknown. */
  readonly footprints = new Map<string, Footprint>();
  /** Steps that were performed, such as `start web.1 v2`. */
  readonly log: string[] = [];
  /** Called after each change of the simulated cluster, so that a test can check its invariants. */
  check: () => void = () => {};
  /** Whether the controller's agent crashes once it has stopped replicas for an inquiry. "n2" then takes over. */
  crashesInInquiry = false;
  app: AppRecord | undefined;
  latest: { value: AppRollout } & Origin | undefined;
  #origin: Origin | undefined;
  readonly revisions = new Map<string, AppRevision>();
  readonly #cores = new Map<string, AppsCore>();
  readonly #due: { atMs: number; run: () => void }[] = [];
  #ids = 0;
  #counter = 0;

  /** Stores a new desired revision, as `AppChanges` does. Returns the revision's key. */
  deploy(services: Services, { isRenewed }: { isRenewed?: (service: string) => boolean } = {}): string {
    const hasFailed = this.latest?.value.phase === "failed";
    const current = this.revisions.get(this.app?.revision ?? "");
    const serving = this.revisions.get(this.latest?.value.serving ?? "");
    const bases = [hasFailed ? undefined : current, serving].filter((each) => each !== undefined);
    const number = this.revisions.size + 1;
    const key = revisionKey(number, "abc");
    const survivors = hasFailed ? survivorsOf(current!, this.latest!.value, this.instances.values()) : [];
    const releases = releasesOf(servicesOf(services), {
      bases: [...bases, { services: survivors }],
      isUsable: (id) => !this.stopped.has(id) && this.instances.get(id)?.workload.status !== "failed",
      isRenewed,
      liveNodes: this.liveNodes(),
      newId: () => `id${++this.#ids}`,
    });
    this.revisions.set(key, create(AppRevisionSchema, { number: BigInt(number), services: releases }));
    this.app = create(AppRecordSchema, { revision: key });
    this.#origin = this.#version();
    this.changed();
    return key;
  }

  /** Advances the virtual time, and performs all steps that become due. */
  advance(ms: number): void {
    for (const endMs = this.nowMs + ms; this.nowMs < endMs; this.nowMs += STEP_MS) {
      for (const due of this.#due.filter(({ atMs }) => atMs <= this.nowMs)) {
        this.#due.splice(this.#due.indexOf(due), 1);
        due.run();
      }
      if (this.down.has(this.controller)) continue;
      const core = this.#coreOf(this.controller);
      for (const effect of core.tick(this.nowMs)) this.#perform(core, effect);
      this.check();
    }
  }

  /**
   * Simulates the failure of a node: its replicas become unreachable, and another node takes over its applications. Unless the node is
   * in {@linkcode left}, the replicas without data are rescheduled.
   */
  kill(nodeId: string): void {
    this.down.add(nodeId);
    for (const [id, instance] of this.instances) {
      if (instance.nodeId !== nodeId) continue;
      this.instances.set(id, { ...instance, isLive: false });
      const request = instance.workload.sourceRequest!;
      if (this.left.has(nodeId) || request.mounts.length > 0) continue;
      const start = {
        kind: "start",
        id,
        request,
        generation: Number(instance.workload.generation) + 1,
      } as const;
      this.#after(RESCHEDULE_MS, () => this.stopped.has(id) || this.#start(start, () => {}));
    }
    if (this.controller === nodeId) this.controller = this.#pick();
    this.changed();
  }

  /** Returns the running replicas on live nodes, such as `web.1 v2`. */
  get running(): string[] {
    const live = this.instances.values().filter(({ isLive, workload }) =>
      isLive && workload.status === "running"
    );
    return live.map(({ workload }) => this.#nameOf(workload.id)).toArray().sort();
  }

  /** Returns the replicas that receive requests, such as `web.1 v2`. */
  get serving(): string[] {
    return [...this.latest ? receiverIds(this.latest.value) : []].map((id) => this.#nameOf(id)).sort();
  }

  get phase(): string | undefined {
    return this.latest?.value.revision === this.app?.revision ? this.latest?.value.phase : "rolling";
  }

  // ---- Implementation of `AppsView`.

  names = () => this.app === undefined ? [] : [APP];
  record = () => this.app;
  origin = () => this.#origin;
  rollout = () => this.latest;
  revision = (_application: string, key: string) => this.revisions.get(key);
  replicas = () => [...this.instances.values()];
  isStopped = (id: string) => this.stopped.has(id);
  liveNodes = (): LiveNode[] => [];
  isCordoned = (nodeId: string) => this.cordoned.has(nodeId);
  isLive = (nodeId: string) => !this.down.has(nodeId);
  rank = () => 0;
  declaredBy = (_slotId: string): string[] => [];
  primariesOf = () => this.dataOn === undefined ? [] : [this.dataOn];

  shortage(_application: string, starts: readonly { id: string }[]): Shortage | undefined {
    const live = this.replicas().filter(({ isLive }) => isLive).map(({ workload }) => workload);
    const excess = new Set([...live, ...starts].map(({ id }) => id)).size - this.limit;
    return excess > (this.isSpareTaken ? 0 : 1)
      ? { reason: "the scope is full", isOwn: excess > 1 }
      : undefined;
  }

  absentNodes() {
    return [...this.down].map((name) => ({
      name,
      isMachineUp: this.agentless.has(name),
      workloads: this.agentless.get(name) ??
        this.replicas().filter(({ nodeId }) => nodeId === name).map(({ workload }) => workload),
    }));
  }

  absentPrimary(volumes: readonly string[]) {
    const nodeId = volumes.length > 0 ? this.dataOn : undefined;
    if (nodeId !== undefined && this.down.has(nodeId)) {
      return { nodeId, hasFailed: !this.left.has(nodeId), hasMirrors: this.hasMirrors };
    }
  }

  #coreOf(nodeId: string): AppsCore {
    const core = this.#cores.get(nodeId) ?? new AppsCore({ selfId: nodeId, view: this });
    this.#cores.set(nodeId, core);
    return core;
  }

  /** Notifies the `AppsCore` of each simulated node that the records or replicas have changed. */
  changed(): void {
    for (const core of this.#cores.values()) core.changed(APP);
    this.#coreOf(this.controller).changed(APP);
  }

  #version(): Origin {
    return { writer: this.controller, counter: ++this.#counter, atMs: this.nowMs };
  }

  #after(delayMs: number, run: () => void): void {
    this.#due.push({ atMs: this.nowMs + delayMs, run });
  }

  #pick(): string {
    return ["n1", "n2", "n3"].find((nodeId) => !this.down.has(nodeId))!;
  }

  #nameOf(id: string): string {
    for (const { services } of this.revisions.values()) {
      for (const { service, replicaIds } of services) {
        const at = replicaIds.indexOf(id);
        if (at >= 0) return `${service.name}.${at + 1} ${service.template.imageRef.split(":")[1]}`;
      }
    }
    return id;
  }

  #isHealthy(service: string): boolean {
    return this.instances.values().some(({ workload: { health, sourceRequest, startedAtMs } }) => {
      const isInitialized = sourceRequest?.imageRef.endsWith(":initial") && startedAtMs > 0n &&
        this.nowMs - Number(startedAtMs) >= INITIAL_MS;
      return (health === "healthy" || isInitialized) && sourceRequest?.replica?.service === service;
    });
  }

  #footprintOf({ workload }: ListedInstance): Footprint {
    return this.footprints.get(workload.sourceRequest!.imageRef) ?? { areFilesUnchanged: false };
  }

  #perform(core: AppsCore, effect: AppEffect): void {
    const { step } = effect;
    const done = (failure?: { reason: string; isFinal: boolean }) => {
      core.done(effect, this.nowMs, failure);
      this.changed();
    };
    if ("id" in step) this.log.push(`${step.kind} ${this.#nameOf(step.id)}`);
    switch (step.kind) {
      case "pull":
        if (step.imageRef.endsWith(":missing")) return done({ reason: "no such image", isFinal: true });
        return this.#after(STEP_MS, done);
      case "start":
        return this.#start(step, done);
      case "stop":
        this.stopped.add(step.id);
        return this.#end(step.id, done);
      case "halt":
        return this.#end(step.id, done);
      case "write":
        for (const { workload } of step.inquiry?.toStop ?? []) workload.status = "stopped";
        if (this.crashesInInquiry && step.inquiry?.toStop.length && this.controller === "n1") {
          this.controller = "n2";
          this.latest = { ...this.latest!, ...this.#version() };
          return this.changed();
        }
        if (step.inquiry?.toAsk.every((each) => step.inquiry!.isUntouched(each, this.#footprintOf(each)))) {
          this.latest = { value: step.inquiry.rollout, ...this.#version() };
          return done();
        }
        for (const { workload } of step.paused ?? []) {
          if (workload.status === "stopped") workload.status = "running";
        }
        for (const { workload } of step.crashing ?? []) workload.status = "stopped";
        if (step.partial !== undefined) this.revisions.set(step.rollout.serving, step.partial);
        this.latest = { value: step.rollout, ...this.#version() };
        return done();
      case "follow":
      case "replace":
        this.log.push(step.kind);
        return done();
      case "forget":
        this.app = this.latest = undefined;
        this.revisions.clear();
    }
  }

  #start(
    { id, request, generation, to, lostNodeId }: AppEffect["step"] & { kind: "start" },
    done: (failure?: { reason: string; isFinal: boolean }) => void,
  ): void {
    const tag = request.args.at(0) ?? request.imageRef.split(":")[1];
    if (tag === "missing") return done({ reason: "no such image", isFinal: true });
    if (this.instances.size >= this.capacity) return done({ reason: "no room", isFinal: false });
    if (lostNodeId !== undefined) this.dataOn = this.#pick();
    const nodeId = to ?? this.dataOn ?? this.#pick();
    if (this.dataOn !== undefined && this.down.has(nodeId)) {
      return done({ reason: "its node is unreachable", isFinal: false });
    }
    const base = {
      id,
      generation: BigInt(generation),
      sourceRequest: request,
      mirrored: this.hasMirrors,
      createdAtMs: BigInt(this.nowMs),
    };
    const set = (init: Omit<Partial<WorkloadState>, "$typeName">) => {
      if (this.stopped.has(id)) return;
      const current = this.instances.get(id);
      if (
        current !== undefined &&
        (!current.isLive || ["stopping", "stopped"].includes(current.workload.status))
      ) return;
      if (init.health === "healthy") request.replica!.healthIsOptional = false;
      const workload = create(WorkloadStateSchema, { ...base, startedAtMs: BigInt(this.nowMs), ...init });
      this.instances.set(id, { nodeId, nodeName: nodeId, isSelf: false, isLive: true, workload });
      this.changed();
    };
    this.instances.delete(id);
    set({ status: "starting", startedAtMs: 0n });
    done();
    const isChecked = !["plain", "initial"].includes(tag);
    const pullMs = tag === "large" ? PULL_MS : 0;
    const run = (restarts: number) => {
      if (this.latest?.value.suspendedIds.includes(id)) return;
      if (tag === "needy" && this.#isHealthy("db")) {
        return set({ status: "running", health: "healthy", restarts });
      }
      set({ status: "backing-off", exitCode: 1, restarts });
      this.#after(1_000 * 2 ** restarts, () => run(restarts + 1));
    };
    const flap = (restarts: number) => {
      set({ status: "running", health: "healthy", restarts });
      this.#after(1_000, () => set({ status: "backing-off", exitCode: 1, restarts }));
      this.#after(1_000 + 1_000 * 2 ** restarts, () => flap(restarts + 1));
    };
    if (tag === "flaky") return this.#after(RUNNING_MS, () => flap(0));
    const startedAtMs = BigInt(this.nowMs + RUNNING_MS);
    const vote = () => {
      const hasQuorum = this.running.filter((name) => name.endsWith(" voter")).length > 1;
      set({ status: "running", health: hasQuorum ? "healthy" : "starting", startedAtMs });
      if (!hasQuorum) this.#after(HEALTHY_MS, vote);
    };
    if (tag === "voter") return this.#after(RUNNING_MS, vote);
    if (["crash", "needy"].includes(tag)) return this.#after(RUNNING_MS, () => run(0));
    this.#after(pullMs + RUNNING_MS, () => {
      if (tag === "exit") return set({ status: "failed", exitCode: 1 });
      set({ status: "running", health: isChecked ? "starting" : "" });
    });
    this.#after(pullMs + (tag === "slow" ? SLOW_MS : HEALTHY_MS), () => {
      if (tag === "job") set({ status: "completed", exitCode: 0 });
      if (tag === "sick") set({ status: "running", health: "unhealthy", healthReason: "exit code 1" });
      if (!["exit", "job", "sick", "plain", "initial"].includes(tag)) {
        set({ status: "running", health: "healthy" });
      }
    });
  }

  #end(id: string, done: () => void): void {
    const instance = this.instances.get(id);
    if (instance?.isLive) {
      const workload = create(WorkloadStateSchema, { ...instance.workload, status: "stopping" });
      this.instances.set(id, { ...instance, workload });
    }
    this.#after(STEP_MS, () => {
      this.instances.delete(id);
      done();
    });
  }
}
