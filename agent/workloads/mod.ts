/**
 * What runs on this node: admission, starts, restarts, health checks, sleep, and reconciliation with
 * containerd. The other subsystems read and change workloads through manager.ts. This subsystem works without
 * a cluster, and declares what it needs from higher subsystems in context.ts and volume_provider.ts.
 */

import type { Registry } from "prom-client";
import type { HostNetwork } from "../../runtime/network/host_network.ts";
import type { DiskWatchOptions } from "./disk_watch.ts";
import { setTimer } from "../../runtime/lib/async.ts";
import { WorkloadSecrets } from "../cluster/secrets/workload_secrets.ts";
import { impairmentOf } from "../cluster/core/liveness/impairment.ts";
import type { AgentConfig } from "../config.ts";
import { agentPorts, tcpPortNumbers } from "../spec/host/agent_ports.ts";
import { eventMetrics, polledMetrics } from "../rpc/metrics.ts";
import type { NodeContext } from "../subsystem.ts";
import { type AdmissionPolicies, NodeDevices } from "./admission.ts";
import {
  type HigherSubsystems,
  type Observation,
  onceJoined,
  type WorkloadManagerOptions,
} from "./context.ts";
import { workloadState } from "./convert.ts";
import { WorkloadManager } from "./manager.ts";
import { Allowlist } from "../../runtime/access/allowlist.ts";
import type { VolumeProvider } from "./volume_provider.ts";

/**
 * Delay between removing a workload's routes in private networks and stopping its container, in milliseconds. Until the firewall is
 * updated, other workloads may still connect to the container directly.
 */
const DRAIN_MS = 200;
/**
 * Default vCPU limit of a node that has fewer CPUs than this. The upstream Go program has the same default.
 */
const DEFAULT_VCPU_LIMIT = 225;
const SPAWN_BUCKETS = [0.05, 0.1, 0.15, 0.2, 0.3, 0.5, 1, 2, 5, 10, 30, 60, 300];
const PHASES = [
  "starting",
  "running",
  "sleeping",
  "paused",
  "backing-off",
  "stopped",
  "stopping",
  "completed",
  "failed",
];

export interface WorkloadsOptions extends
  Required<
    Pick<
      WorkloadManagerOptions,
      | "engine"
      | "proxy"
      | "sleepGates"
      | "ports"
      | "runtimeCheck"
      | "ballast"
      | "labelCipher"
    >
  > {
  localTrust: { policies: { gate: AdmissionPolicies } };
  disk: { volumes: VolumeProvider; restic: WorkloadManagerOptions["backupProgram"] };
  later:
    & HigherSubsystems
    & Pick<WorkloadManagerOptions, "areNetworksReady" | "routes" | "onChange" | "grantsOf">;
}

export interface WorkloadsSubsystem {
  manager: WorkloadManager;
  /**
   * Provides the secrets of workloads. Workloads with secrets cannot start until it has the cluster's
   * records.
   */
  workloadSecrets: WorkloadSecrets;
}

/** Opens the workload manager. It knows no workload before {@linkcode adoptWorkloads}. */
export async function openWorkloads(
  node: NodeContext,
  options: WorkloadsOptions,
): Promise<WorkloadsSubsystem> {
  const { config, settings, stack, registry, log } = node;
  const { engine, proxy, ports, runtimeCheck, ballast, disk: { volumes, restic: backupProgram } } = options;
  const { later, later: { areNetworksReady, routes, onChange, grantsOf } } = options;
  const policies = options.localTrust.policies.gate;
  const secrets = new WorkloadSecrets();
  const allowlist = new Allowlist(config);
  await allowlist.recordFlags();
  const manager = new WorkloadManager({
    engine,
    proxy,
    sleepGates: options.sleepGates,
    ports,
    policies,
    volumes,
    secrets,
    labelCipher: options.labelCipher,
    backupProgram,
    runtimeCheck,
    ballast,
    later,
    areNetworksReady,
    routes,
    onChange,
    allowlist,
    grantsOf,
    devices: new NodeDevices({ allowlist, cdiDirs: config.cdiDirs }),
    node: {
      ...parseContext(config),
      get baseUrl() {
        return settings.current.baseDomain;
      },
      tls: config.proxyTls !== undefined,
      get secured() {
        const { acme } = settings.current;
        return acme && (acme.wildcard === undefined ? "domains" as const : "all" as const);
      },
    },
    capacity: {
      milliCpus: 1000 * (config.vcpuLimit ?? Math.max(navigator.hardwareConcurrency, DEFAULT_VCPU_LIMIT)),
      memoryBytes: engine.memory.totalBytes(),
    },
    nowMs: Date.now,
    steadyMs: () => performance.now(),
    random: Math.random,
    setTimer,
    newId,
    drainMs: DRAIN_MS,
    observe: observer(registry),
    log,
  });
  addMetrics(registry, { manager, later });
  return { manager: stack.use(manager), workloadSecrets: secrets };
}

export interface AdoptOptions {
  manager: WorkloadManager;
  networks: Pick<HostNetwork, "guardConnections">;
  sleepGates: Pick<HostNetwork["sleepGates"], "start">;
  later: Pick<DiskWatchOptions, "started"> & {
    readonly storage?: Required<Pick<DiskWatchOptions, "reclaimIfLow">>;
  };
  signal: AbortSignal;
}

/**
 * Adopts the containers that a previous agent process started, and starts enforcing the limits on connections
 * and disk usage.
 */
export async function adoptWorkloads({ config, stack }: NodeContext, options: AdoptOptions): Promise<void> {
  const { manager, networks, sleepGates, signal } = options;
  await manager.start(signal);
  stack.use(sleepGates.start());
  stack.use(networks.guardConnections({
    share: config.connectionShare,
    onRefused: (address, reason) => manager.reportRefusedConnections(address, reason),
  }));
  const { later } = options;
  stack.use(
    manager.watchDisk({
      reserve: config.diskReserve,
      started: later.started,
      reclaimIfLow: (levels) => onceJoined(later.storage).reclaimIfLow(levels),
    }),
  );
}

/** Returns a random id for a workload, schedule or revision: 12 hexadecimal digits. */
export function newId(): string {
  return crypto.getRandomValues(new Uint8Array(6)).toHex();
}

/** Returns the properties of this node against which spawn requests are validated. */
export function parseContext(config: AgentConfig) {
  return { nodeName: config.nodeName, reservedPorts: new Set(tcpPortNumbers(agentPorts(config))) };
}

/**
 * Registers the Prometheus metrics for workloads, and returns a function that updates them for each event of
 * the workload manager.
 */
function observer(registry: Registry): (observation: Observation) => void {
  const { counter, histogram } = eventMetrics(registry);
  const spawn = histogram(
    "hypercore_spawn_duration_seconds",
    "Time from a spawn request to a running container with a route, seconds",
    { buckets: SPAWN_BUCKETS, labelNames: ["outcome"] },
  );
  const restarts = counter("hypercore_workload_restarts_total", "Restarts of workloads after an exit");
  const changes = counter(
    "hypercore_state_changes_total",
    "Events of the workloads on this node, such as starts, exits and changes of health",
  );
  return (observation) => {
    switch (observation.kind) {
      case "spawn":
        return spawn.observe({ outcome: observation.outcome }, observation.durationMs / 1000);
      case "restart":
        return restarts.inc();
      case "change":
        return changes.inc();
    }
  };
}

function addMetrics(
  registry: Registry,
  { manager, later }: { manager: WorkloadManager; later: HigherSubsystems },
): void {
  const { gauge, gaugeBy, counter } = polledMetrics(registry);
  gauge(
    "hypercore_workload_count",
    "Workloads that are running on this node",
    () => manager.list().filter(({ phase }) => phase === "running").length,
  );
  gaugeBy("status", "hypercore_workloads", "Workloads on this node by status", () => {
    const node = { name: "", conditions: later.cluster?.conditions() ?? [], isOutdated: false };
    const statuses = manager.list().map((each) => {
      const state = { ...workloadState(each, ""), mirrored: manager.isMirrored(each) };
      return impairmentOf(state, node)?.status ?? state.status;
    });
    return [...PHASES, "stalled"].map((
      status,
    ) => [status, statuses.filter((each) => each === status).length]);
  });
  gauge(
    "hypercore_unhealthy_workloads",
    "Workloads on this node that get no requests because their health checks fail",
    () => manager.list().filter(({ health }) => health?.status === "unhealthy").length,
  );
  gauge("hypercore_vcpus_total", "vCPUs available to workloads", () => manager.capacity.milliCpus / 1000);
  gauge("hypercore_vcpus_used", "vCPUs allocated to workloads", () => manager.usage.milliCpus / 1000);
  gauge("hypercore_memory_total_bytes", "Memory of the node", () => manager.capacity.memoryBytes);
  gauge(
    "hypercore_memory_used_bytes",
    "Memory that is in use or reserved",
    () => manager.capacity.memoryBytes - manager.room().memoryBytes,
  );
  counter(
    "hypercore_workload_event_readers_cut_off_total",
    "Readers of workload events disconnected for being slow",
    () => manager.readersCutOff,
  );
}
