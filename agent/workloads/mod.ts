import type { ContainerEngine } from "../../runtime/engine.ts";
import { VOLUMES_DIR, VolumeStore } from "../../runtime/volumes/mod.ts";
import { BACKUPS_DIR, RepositoryStore } from "../backups/repository_store.ts";
import { Restic } from "../backups/restic.ts";
import { NodeBeacon } from "../beacon/node_beacon.ts";
import type { BeaconObservation } from "../beacon/observation.ts";
import type { Cluster } from "../cluster/mod.ts";
import type { AgentConfig } from "../config.ts";
import type { PrivateNetworks } from "../discovery/private_networks.ts";
import type { AgentMetrics } from "../node/metrics.ts";
import { BeaconMetrics } from "../node/metrics/beacon_metrics.ts";
import { nodeCapacity, parseMeminfo } from "../node/node_facts.ts";
import type { NodeParts } from "../node/node_parts.ts";
import { type NodeProofs, openProofs } from "../node/proofs.ts";
import { type Candidate, localCandidate } from "../policy/candidates.ts";
import { type NodePolicies, openPolicies } from "../policy/mod.ts";
import { WorkloadSecrets } from "../secrets/workload_secrets.ts";
import { reservedMemoryMib } from "../spec/memory_limit.ts";
import { LEASE_MS } from "../volumes/leases.ts";
import { NodeVolumes } from "../volumes/node_volumes.ts";
import { NodeDevices } from "../workloads/admission.ts";
import { decodeLabels } from "./labels.ts";
import { WorkloadManager } from "./manager.ts";
import { SLEEPING_BYTES } from "./sleep/sleep_plan.ts";

/** Name of the directory with restic's cache, in the data directory. */
const BACKUP_CACHE_DIR = "backup-cache";
/**
 * Delay between removing a workload's routes in private networks and stopping its container, in milliseconds. Until the firewall is
 * updated, other workloads may still connect to the container directly.
 */
const DRAIN_MS = 200;
const MEBIBYTE = 1_048_576;

/** Late-bound references to the components that are created last, for use by components that are created earlier. */
export interface ClusterLink {
  cluster?: Cluster;
  networks?: PrivateNetworks;
  /** Whether the proxy serves clients. During startup its routes are incomplete, so it serves only other nodes. */
  isServing?: boolean;
}

/** Workload manager of this node, and the components that are created with it. */
export interface NodeWorkloads {
  manager: WorkloadManager;
  volumes: NodeVolumes;
  restic: Restic;
  workloadSecrets: WorkloadSecrets;
  /** Repositories on this node with backups of other nodes' volumes. */
  repositoryStore: RepositoryStore;
  beacon: NodeBeacon;
  policies: NodePolicies;
  proofs: NodeProofs;
  observeBeacon: (observation: BeaconObservation) => void;
  newId: () => string;
  /** Returns this node as a placement candidate, with the properties that policies evaluate. */
  selfCandidate: () => Candidate;
  /** Returns all known nodes as placement candidates, this one first. */
  candidates: () => readonly Candidate[];
}

/** Options of {@linkcode openWorkloads}. */
export interface NodeWorkloadsOptions {
  parts: NodeParts;
  metrics: AgentMetrics;
  link: ClusterLink;
  /** Stack that disposes the opened parts. */
  stack: AsyncDisposableStack;
}

/**
 * Opens the beacon, policies, workload manager and proofs of a node. Running containers are adopted later, by
 * `WorkloadManager.start`.
 */
export async function openWorkloads(
  config: AgentConfig,
  { parts, metrics, link, stack }: NodeWorkloadsOptions,
): Promise<NodeWorkloads> {
  const { engine, identity, log } = parts;
  const beaconMetrics = new BeaconMetrics(metrics.registry);
  const observeBeacon = (observation: BeaconObservation) => beaconMetrics.observe(observation);
  const localChanged = () => link.cluster?.localChanged();
  const beacon = stack.use(
    await NodeBeacon.open({
      identity,
      nodeName: config.nodeName,
      version: parts.version,
      observe: observeBeacon,
      engine,
      config: config.beacon,
      onChange: localChanged,
      log,
    }),
  );
  const selfCandidate = (): Candidate =>
    localCandidate({
      id: identity.nodeId,
      name: config.nodeName,
      tags: config.cluster.tags,
      workloads: manager.list().filter(({ record }) => record.outcome === undefined),
      capacity: manager.capacity,
      usage: manager.usage,
      cordoned: link.cluster?.isCordoned,
      info: beacon.localNodeInfo(),
    });
  const candidates = () => link.cluster?.policies.candidates() ?? [selfCandidate()];
  const policies = stack.use(
    await openPolicies(config, {
      nodeId: identity.nodeId,
      candidates,
      log,
      observe: (observation) => metrics.observePolicy(observation),
      onReload: parts.onReload,
    }),
  );
  const newId = () => crypto.getRandomValues(new Uint8Array(6)).toHex();
  const volumes = openVolumes(config, parts, () => manager);
  const restic = new Restic(`${config.dataDir}/${BACKUP_CACHE_DIR}`);
  const repositoryStore = new RepositoryStore(`${config.dataDir}/${BACKUPS_DIR}`, {
    reserve: config.diskReserve,
  });
  await repositoryStore.clean();
  const workloadSecrets = new WorkloadSecrets();
  const manager: WorkloadManager = stack.use(
    await openManager(config, { parts, metrics, link, policies, volumes, restic, workloadSecrets, newId }),
  );
  const proofs = stack.use(
    openProofs(config, {
      manager,
      engine,
      identity,
      registry: metrics.registry,
      onProofs: localChanged,
      log,
    }),
  );
  return {
    manager,
    volumes,
    restic,
    workloadSecrets,
    repositoryStore,
    beacon,
    policies,
    proofs,
    observeBeacon,
    newId,
    selfCandidate,
    candidates,
  };
}

function openVolumes(
  config: AgentConfig,
  { identity, fence, log }: NodeParts,
  manager: () => WorkloadManager,
): NodeVolumes {
  return new NodeVolumes({
    store: new VolumeStore(`${config.dataDir}/${VOLUMES_DIR}`),
    nodeId: identity.nodeId,
    nodeName: config.nodeName,
    allowedDirs: config.allowedMounts ?? [],
    diskReserve: config.diskReserve,
    fence,
    leaseMs: LEASE_MS,
    users: () => manager().volumeUsers(),
    interrupt: (id, options) => manager().interrupt(id, options),
    evict: (name, reason) => manager().evict(name, reason),
    nowMs: Date.now,
    log,
  });
}

/** Returns the properties of this node against which spawn requests are validated. */
export function parseContext({ nodeName, grpcBindAddr, httpBindAddr, cluster: { bind } }: AgentConfig) {
  // The port after that of gossip is the proxy's, for requests from other nodes.
  const ofCluster = bind.port === 0 ? [] : [bind.port, bind.port + 1];
  return { nodeName, reservedPorts: new Set([grpcBindAddr.port, httpBindAddr.port, ...ofCluster]) };
}

async function openManager(
  config: AgentConfig,
  options: Omit<NodeWorkloadsOptions, "stack"> & {
    policies: NodePolicies;
    volumes: NodeVolumes;
    restic: Restic;
    workloadSecrets: WorkloadSecrets;
    newId: () => string;
  },
): Promise<WorkloadManager> {
  const { parts: { engine, proxy, log }, metrics, link, policies, volumes, restic, newId } = options;
  return new WorkloadManager({
    engine,
    proxy,
    log,
    policies: policies.gate,
    volumes,
    secrets: options.workloadSecrets,
    transfers: () => link.cluster?.transfers,
    dependenciesOf: (replica) => link.cluster?.dependenciesOf(replica),
    groupOf: (replica) => link.cluster?.groupOf(replica),
    backupProgram: restic,
    runtimeCheck: options.parts.runtimeCheck,
    ballast: options.parts.ballast,
    devices: new NodeDevices({ allowed: config.allowedDevices ?? [], cdiDirs: config.cdiDirs }),
    node: {
      ...parseContext(config),
      baseUrl: config.baseUrl,
      tls: config.proxyTls !== undefined,
      secured: config.acme && (config.acme.wildcard === undefined ? "domains" : "all"),
    },
    capacity: nodeCapacity({
      cpus: navigator.hardwareConcurrency,
      memory: parseMeminfo(await Deno.readTextFile("/proc/meminfo")),
      grantedBytes: await grantedBytes(engine),
      vcpuLimit: config.vcpuLimit,
    }),
    nowMs: Date.now,
    steadyMs: () => performance.now(),
    random: Math.random,
    setTimer(callback, delayMs) {
      const timer = setTimeout(callback, delayMs);
      return () => clearTimeout(timer);
    },
    newId,
    drainMs: DRAIN_MS,
    observe: (observation) => metrics.observe(observation),
    onChange: () => link.cluster?.localChanged(),
    routes: (own) => {
      const tables = link.cluster?.routes(own) ?? own;
      const relays = { ...tables.relays, ...link.networks?.relays() };
      return { ...tables, relays, isInternal: !link.isServing };
    },
  });
}

/** Returns the memory allocated to workloads that a previous agent process started, bytes. */
async function grantedBytes(engine: ContainerEngine): Promise<number> {
  let sum = 0;
  for (const { labels } of await engine.list()) {
    const record = decodeLabels(labels);
    if (record === undefined || record instanceof Error) continue;
    sum += record.isAsleep ? SLEEPING_BYTES : reservedMemoryMib(record.request) * MEBIBYTE;
  }
  return sum;
}
