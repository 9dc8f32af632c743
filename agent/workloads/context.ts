import type { ContentFile, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { eventName } from "../spec/replica_name.ts";
import type { AddressSupply } from "../cluster/subnets/core/address_supply.ts";
import type { Containment } from "../../runtime/contract/network_rules.ts";
import type { Ballast } from "../../runtime/machine/ballast.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import { AbortScope, untilAborted } from "../../runtime/lib/async.ts";
import { EventFanout } from "../../runtime/lib/channel.ts";
import { cannot, reasonOf } from "../../runtime/lib/errors.ts";
import { KeyedLock, Semaphore } from "../../runtime/lib/locks.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { SleepGates } from "../../runtime/network/sleep/mod.ts";
import type { OwnRoutes, RouteUpdate } from "../cluster/core/routing/route_set.ts";
import type { Proxy } from "../proxy/mod.ts";
import type { OpenedSecrets, WorkloadSecrets } from "../cluster/secrets/workload_secrets.ts";
import { MAX_CONCURRENT_STARTS, MAX_DRAIN_MS, MAX_QUEUED_PER_WORKLOAD } from "../spec/limits.ts";
import type { ParseContext, ReplicaSpec } from "../spec/mod.ts";
import { isVm } from "../spec/vm.ts";
import type { ServiceGroup } from "../spec/service_groups.ts";
import { AdmissionLedger, type AdmissionPolicies, type Capacity, type NodeDevices } from "./admission.ts";
import type { DependencyLookup } from "./boot_order.ts";
import { HealthChecks } from "./health/mod.ts";
import { FreeMemory } from "./free_memory.ts";
import { encodeLabels, encodeState, type LabelCipher } from "./labels.ts";
import {
  isForwarded,
  planPublishers,
  planRelayed,
  planRoutes,
  RouteSync,
  type UrlOptions,
  type WorkloadPorts,
} from "./routes.ts";
import { StartFailures } from "./start_failures.ts";
import type { VolumeProvider } from "./volume_provider.ts";
import type { Workload, WorkloadEvent, WorkloadHealth } from "./workload.ts";
import type { Allowlist } from "../../runtime/access/allowlist.ts";
import type { Condition } from "../cluster/core/liveness/conditions.ts";

export interface WorkloadManagerOptions {
  engine: ContainerEngine;
  ports: WorkloadPorts;
  proxy: Pick<Proxy, "update" | "drain" | "reserve" | "sleeping">;
  /** Holds back connections to sleeping workloads that do not pass through the proxy. */
  sleepGates: Pick<SleepGates, "open">;
  log: Log;
  node: ParseContext & UrlOptions;
  /** Total CPU and memory that the workloads of this node can use. */
  capacity: Capacity;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
  /** Starts a timer. Returns a function that cancels it. */
  setTimer: (callback: () => void, delayMs: number) => () => void;
  /** Returns a new id: 12 hexadecimal digits. */
  newId: () => string;
  /** Returns the time of a monotonic clock, in milliseconds. */
  steadyMs: () => number;
  /** Returns a random number from 0 to 1. */
  random: () => number;
  /**
   * Delay between the withdrawal of a workload's routes and its stop, in milliseconds. Applies only to workloads in private
   * networks or with published ports: these connections bypass the proxy, which therefore cannot drain them.
   */
  drainMs: number;
  /** Admission policies. */
  policies: AdmissionPolicies;
  /** Manages the volumes of this node. */
  volumes: VolumeProvider;
  labelCipher: LabelCipher;
  /** Decrypts the secrets of workloads. */
  secrets: Pick<WorkloadSecrets, "open">;
  later: HigherSubsystems;
  /** Checks that restic, the program for backups of volumes, is installed. */
  backupProgram: { require(): Promise<void> };
  /** `failure` is the reason why this node cannot start containers; it then admits no workloads. */
  runtimeCheck?: { readonly failure: string | undefined };
  /** Reserved disk space that is released when the disk is full. Absent if the node has none. */
  ballast?: Pick<Ballast, "isFull" | "makeSpace" | "freeSpaceForWorkloads" | "requireSpace">;
  /** The host resources that workloads are allowed to use on this node. */
  allowlist: Pick<Allowlist, "refused" | "paths">;
  /** Returns the cluster-wide grants of an application. Waits until this node has joined its cluster. */
  grantsOf?: (application: string, signal: AbortSignal) => Promise<readonly string[]>;
  /** Devices of this node. */
  devices: Pick<NodeDevices, "check">;
  /** Whether this agent has started maintaining the DNS names and firewall rules of private networks. */
  areNetworksReady: () => boolean;
  /** Receives events for the metrics. */
  observe: (observation: Observation) => void;
  /**
   * Called after changes of this node's workloads. `LocalNode.changed` (`agent/scheduling/placement/local_node.ts`) then publishes them, and the
   * other nodes derive their routes from that.
   */
  onChange: () => void;
  /**
   * Returns the changed routes to the workloads of all nodes. `own` contains the routes to this node's workloads, and
   * `LaterSubsystems.routes` in agent/node/later_subsystems.ts adds the others.
   */
  routes: (own: OwnRoutes) => RouteUpdate;
}

/** The bounds on the disk space of scopes. Implemented in agent/storage/scope_disks/. */
export interface ScopeRoom {
  /** How much this node stores for scopes beyond their bounds. */
  readonly excessBytes: number;
  /**
   * Throws `exhausted` if a new workload's own disk does not fit, or if its scope has kept growing after a stop.
   */
  requireStart(workload: Workload): Promise<void>;
}

/**
 * What workloads need from the subsystems that open after them. Workloads run before that, so each part is absent
 * at first, and each caller decides what to do while the answer is unknown.
 */
export interface HigherSubsystems {
  readonly cluster?: WorkloadCluster;
  readonly apps?: WorkloadApps;
  /** False until the node has joined its cluster, and so has the current records. */
  readonly isServing?: boolean;
  /** Throws `unavailable` if a workload is a single worker that another node may be running. Waits for the cluster. */
  readonly requireLease?: (workload: Workload, signal: AbortSignal) => Promise<void>;
  readonly scopeRoom?: ScopeRoom;
  readonly discovery?: {
    readonly directory: { ownersOf(address: string): string[] };
    /** Resolves once the name server knows the current network rules of the workloads. */
    sendClients(): Promise<void>;
  };
  readonly storage?: {
    /** Throws `precondition` if the image of a request is not for this node's CPU. */
    checkPlatform(request: VmSpawnRequest): Promise<void>;
  };
}

export interface WorkloadCluster {
  /** Returns the node's current fault conditions, such as a failing disk, during which it admits no workloads. */
  conditions(): readonly Condition[];
  /** Returns how many workload addresses the node can provide. */
  addressSupply(): AddressSupply;
  /** Whether another node is known to run the workload instead of this node's instance. */
  isReplaced(id: string): boolean;
  transfers: TransferPeers;
  shareWriters: ShareWriters;
}

export interface WorkloadApps {
  dependenciesOf: DependencyLookup;
  /** Returns the group of services that share volumes with a replica, and so must run on the same node. */
  groupOf(replica: ReplicaSpec): ServiceGroup;
  /** Reports whether a replica's application is being removed. */
  isRemoving(replica: ReplicaSpec): boolean;
  /** Whether the rollout that started a replica is still waiting for it to become ready. */
  isRollingOut(id: string, replica: { application: string; revision: string }): boolean;
  /** Returns a replica's files with the edits of its project; undefined if it has no copies of them. */
  currentFiles(workload: Workload): Promise<ContentFile[] | undefined>;
  /** Returns the containment that the rules of scopes impose on a workload; see agent/network/containment.ts. */
  containmentOf(request: VmSpawnRequest, options?: { wasFree: boolean }): Containment | undefined;
}

/** Events of the workload manager that are counted in Prometheus metrics. */
export type Observation =
  | { kind: "spawn"; durationMs: number; outcome: "ok" | "failed" }
  | { kind: "restart" }
  | { kind: "change" };

/** Stops idle workloads until their next request; implemented by `sleep/mod.ts`. */
export interface WorkloadSleeper {
  /** Called after each change of a workload's phase or container. */
  follow(workload: Workload): void;
  forget(id: string): void;
  /** Starts tracking a workload that an earlier agent had put to sleep, so that the next request wakes it. */
  adopt(workload: Workload): Promise<void>;
}

/** Keeps a replica that writes to a network share from running on two nodes. The workload must be "starting". */
export interface ShareWriters {
  /**
   * Waits until all live members know of a new workload. Throws `unavailable` if a live member does not
   * respond, if the live members are not a majority, or if another node may be running the same replica.
   */
  announce(workload: Workload, signal: AbortSignal): Promise<void>;
  /**
   * Throws `unavailable` if another node may be running the same replica. With `needsAllReports`, that includes
   * each member whose workloads are unknown.
   */
  requireAlone(workload: Workload, options: { needsAllReports: boolean }): void;
}

/** Client for calls between the two nodes of a move with volumes. */
export interface TransferPeers {
  /**
   * Asks a workload's former node to hand the workload over to this node. Returns whether the former node has handed it over.
   * Idempotent. Throws if the former node does not respond.
   */
  isGiven(nodeId: string, workload: { id: string; generation: number }): Promise<boolean>;
  /**
   * Transfers the ownership of volumes to a node. Returns the names of the volumes that the node now owns; empty if the node has
   * left the cluster. Throws if the node does not respond.
   */
  accept(nodeId: string, volumes: readonly string[]): Promise<string[]>;
  /** Returns false once a node has been removed from the cluster, as by `node lost`. */
  isMember(nodeId: string): boolean;
}

/**
 * State and helper functions that `agent/workloads/manager.ts` shares with the other files of this directory.
 */
export class WorkloadContext {
  readonly workloads = new Map<string, Workload>();
  readonly queue = new KeyedLock({ maxPerKey: MAX_QUEUED_PER_WORKLOAD });
  readonly starts = new Semaphore(MAX_CONCURRENT_STARTS);
  /**
   * Limits concurrent microVM boots. It is separate from `starts`, so that slow boots do not keep containers
   * waiting.
   */
  readonly boots = new Semaphore(MAX_CONCURRENT_STARTS);
  /** Limits concurrent starts that mount a share, so that an unresponsive file server delays no other start. */
  readonly #startsWithShares = new Semaphore(MAX_CONCURRENT_STARTS);
  readonly events = new EventFanout<WorkloadEvent>();
  readonly closing = new AbortController();
  readonly startFailures = new StartFailures();
  readonly memory: FreeMemory;
  readonly ledger: AdmissionLedger;
  readonly routes: RouteSync;
  readonly health: HealthChecks;
  /** True once the machine shuts down. No workload starts from then on. */
  isShuttingDown = false;
  /** Puts idle workloads to sleep. Set by the manager. */
  sleeper: WorkloadSleeper = { follow() {}, forget() {}, adopt: () => Promise.resolve() };
  /** Removes workloads whose time to live has passed; implemented by `expiry.ts`. Set by the manager. */
  expiry: Pick<WorkloadSleeper, "follow" | "forget"> = { follow() {}, forget() {} };
  /**
   * Resumes a workload that the agent has stopped temporarily, regardless of its restart policy. Set by the
   * supervisor.
   */
  resume: (workload: Workload) => Promise<void> = () => Promise.resolve();
  /** Called with each workload of an earlier agent, before anything else can act on it. */
  onAdopted: (workload: Workload) => void = () => {};

  constructor(readonly options: WorkloadManagerOptions) {
    this.memory = new FreeMemory(options.engine.memory, options.steadyMs);
    this.ledger = new AdmissionLedger(options.capacity, {
      addressSupply: () => options.later.cluster?.addressSupply(),
      memory: this.memory,
    });
    this.routes = new RouteSync({
      proxy: options.proxy,
      ports: options.ports,
      setTimer: options.setTimer,
      log: options.log,
      routes: () => {
        const workloads = Array.from(this.workloads.values(), (workload) => workload.routable);
        const own = {
          routes: planRoutes(workloads),
          publishers: planPublishers(workloads),
          workloads: planRelayed(workloads),
        };
        return options.routes(own);
      },
    });
    this.health = new HealthChecks({
      engine: options.engine,
      nowMs: options.nowMs,
      steadyMs: options.steadyMs,
      setTimer: options.setTimer,
      random: options.random,
      hasRuntimeFailed: () => this.knownConditions.includes("runtime"),
      onResult: (workload, { status, reason }) => this.#checked(workload, { status, reason }),
      onProven: (workload) => {
        workload.endProbation();
        void this.syncRoutes();
      },
    });
  }

  /** Handles a change of a workload: publishes it, and starts or stops its health checks and timers. */
  readonly changed = (workload: Workload): void => {
    this.health.follow(workload);
    this.sleeper.follow(workload);
    this.expiry.follow(workload);
    this.options.onChange();
  };

  /**
   * Applies the result of a health check. If the spec sets `health.restarts`, terminates the process of an
   * unhealthy workload; the restart policy then applies.
   */
  #checked(workload: Workload, health: WorkloadHealth): void {
    const { id, container, spec } = workload;
    const isChanged = workload.health?.status !== health.status;
    const mustEnd = health.status === "unhealthy" && spec.health.restarts;
    const encode = workload.healthIsOptional ? encodeLabels : encodeState;
    if (isChanged) {
      workload.setHealth(health);
      if (health.status !== "starting") this.emit(health.status, id, health.reason);
      void this.syncRoutes();
    }
    if (!isChanged && !mustEnd) return;
    this.background("cannot apply the result of a health check", id, () =>
      this.queue.run(id, async () => {
        if (workload.phase !== "running" || workload.container !== container) return;
        const { engine, log } = this.options;
        if (isChanged) await engine.setLabels(id, encode(workload.record, this.options.labelCipher));
        if (!mustEnd) return;
        log.info("stopping an unhealthy workload", { id });
        using scope = new AbortScope([workload.abort.signal, this.closing.signal]);
        await engine.end(id, { graceMs: spec.stopGraceMs, signal: scope.signal });
      }));
  }

  /**
   * Publishes an event about a workload. Pass its id, or the workload itself if it has already been removed.
   */
  emit(type: WorkloadEvent["type"], about: string | Workload, detail: string): void {
    const [id, workload] = typeof about === "string" ? [about, this.workloads.get(about)] : [about.id, about];
    const name = eventName(workload?.record.request);
    this.events.publish({ atMs: this.options.nowMs(), id, name, type, detail });
    this.options.observe({ kind: "change" });
  }

  /** Updates the proxy's routes. Logs errors instead of throwing them. */
  async syncRoutes(): Promise<void> {
    try {
      await this.routes.sync();
    } catch (error) {
      this.options.log.error("cannot update the routes", { error: reasonOf(error) });
    }
  }

  /** Decrypts a workload's secrets for a start. Throws `invalid` if a secret does not exist. */
  async openSecrets({ spec }: Workload, signal: AbortSignal): Promise<OpenedSecrets> {
    return await this.options.secrets.open(spec.secrets, signal);
  }

  /** The node's fault conditions. They are detected only once the cluster is open, and no workload waits for that. */
  get knownConditions(): readonly Condition[] {
    return this.options.later.cluster?.conditions() ?? [];
  }

  /**
   * Returns the client for moving workloads with their volumes between this node and others. Throws `unavailable` until this node
   * has joined its cluster.
   */
  transfers(): TransferPeers {
    return onceJoined(this.options.later.cluster?.transfers);
  }

  /**
   * Returns the object that keeps a replica which writes to a network share from running on two nodes at
   * once. Throws if this node has not joined its cluster yet.
   */
  shareWriters(): ShareWriters {
    return onceJoined(this.options.later.cluster?.shareWriters);
  }

  /**
   * Withdraws the routes of a workload that is about to stop, then drains its in-flight requests for at most `withinMs` or
   * {@linkcode MAX_DRAIN_MS}, whichever is shorter. `address` is the workload's IP address; undefined if the workload receives no
   * requests through the proxy. Other nodes are not notified: this node's proxy rejects requests that they still forward.
   */
  async drain(
    { spec }: Pick<Workload, "spec">,
    { address, withinMs = Infinity }: { address: string | undefined; withinMs?: number },
  ): Promise<void> {
    await this.syncRoutes();
    if (address === undefined) return;
    const { proxy, drainMs, later } = this.options;
    // Connections that the kernel forwards to the workload bypass the proxy and cannot be drained, so wait a
    // fixed delay for clients to switch to another replica. Skip the delay if the whole application is known
    // to be under removal.
    if (isForwarded(spec) && !(spec.replica && later.apps?.isRemoving(spec.replica))) {
      await this.pause(drainMs);
    }
    await untilAborted(proxy.drain(address, Math.min(withinMs, MAX_DRAIN_MS)), this.closing.signal);
  }

  /** Resolves after `delayMs`, or as soon as the agent stops. */
  pause(delayMs: number): Promise<void> {
    const { signal } = this.closing;
    if (signal.aborted) return Promise.resolve();
    return new Promise((resolve) => {
      const end = () => {
        cancel();
        signal.removeEventListener("abort", end);
        resolve();
      };
      const cancel = this.options.setTimer(end, delayMs);
      signal.addEventListener("abort", end);
    });
  }

  /** Returns the semaphore that limits concurrent starts for this kind of workload. */
  startsOf(spec: Workload["spec"]): Semaphore {
    if (spec.mounts.some(({ type }) => type === "share")) return this.#startsWithShares;
    return isVm(spec) ? this.boots : this.starts;
  }

  /**
   * Returns the workload's stored state after its process has started successfully. For a microVM, resets the
   * start time to now, so that the boot does not use up the grace periods that the health check and the proxy
   * allow after a start.
   */
  afterBoot(workload: Workload, record: Workload["record"]): Workload["record"] {
    if (!isVm(workload.spec)) return record;
    workload.bootedFromMs = record.startedAtMs;
    return { ...record, startedAtMs: this.options.nowMs() };
  }

  /** Removes a workload from the agent's state, and releases its allocated resources. Does not change its container. */
  forget(workload: Workload): void {
    workload.setTimer(undefined);
    this.health.end(workload);
    workload.version++;
    if (this.workloads.get(workload.id) !== workload) return;
    this.workloads.delete(workload.id);
    this.sleeper.forget(workload.id);
    this.expiry.forget(workload.id);
    this.ledger.release(workload.id);
    this.options.onChange();
  }

  /** Runs `work` in the background. Logs a failure with the message `what`. */
  background(what: string, id: string, work: () => Promise<unknown>): void {
    work().catch((error) => {
      if (!this.closing.signal.aborted) this.options.log.warn(what, { id, error: reasonOf(error) });
    });
  }
}

/** Returns a part of a subsystem that opens later. Throws `unavailable` while that part is absent. */
export function onceJoined<T>(client: T | undefined): T {
  if (client !== undefined) return client;
  throw cannot("reach other nodes", "unavailable", "this node is joining the cluster");
}
