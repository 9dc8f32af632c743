import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { AuditLog } from "../api/audit/audit_log.ts";
import type { AgentConfig, HostPort } from "../config.ts";
import { DOMAIN_NETWORK } from "../certificates/domain_check.ts";
import { policyContext } from "../policy/candidates.ts";
import { PrivateNetworks } from "../discovery/private_networks.ts";
import type { Cluster } from "../cluster/mod.ts";
import { GARBAGE_INTERVAL_MS } from "./garbage.ts";
import { openMember } from "./open_cluster.ts";
import { addBackupMetrics } from "./metrics/backup_metrics.ts";
import { addCertificateMetrics } from "./metrics/certificate_metrics.ts";
import { AgentMetrics } from "./metrics.ts";
import { addRecordMetrics } from "./metrics/record_metrics.ts";
import { NodeAddresses } from "./addresses.ts";
import type { NodeParts } from "./node_parts.ts";
import { openPorts } from "../api/mod.ts";
import { type ClusterLink, type NodeWorkloads, openWorkloads } from "../workloads/mod.ts";

/** A running node. Disposal stops the node and closes its ports, but its containers keep running. */
export interface RunningNode extends AsyncDisposable {
  readonly apiAddress: HostPort;
  readonly httpAddress: HostPort;
  /** This node as a member of its cluster. */
  readonly cluster: Cluster;
  /**
   * Prepares the shutdown of the machine: moves the workloads that can run elsewhere, and stops the processes of the others. The next
   * agent starts these again. Never throws.
   */
  shutDown(): Promise<void>;
}

/** Starts a node. Adopts the workloads that a previous agent process started and restores their routes, then opens the API. */
export async function startNode(
  config: AgentConfig,
  parts: NodeParts,
  signal: AbortSignal,
): Promise<RunningNode> {
  await using stack = new AsyncDisposableStack();
  const metrics = stack.use(new AgentMetrics({ version: parts.version, nodeName: config.nodeName }));
  const audit = stack.use(await AuditLog.open(config.dataDir, { log: parts.log }));
  const link: ClusterLink = {};
  const workloads = await openWorkloads(config, { parts, metrics, link, stack });
  const { manager, policies, proofs } = workloads;
  metrics.connect({
    workloads: () => manager.list(),
    ledger: () => manager,
    proxy: parts.proxy,
    readersCutOff: () => manager.readersCutOff,
  });
  proofs.recorder.start();
  await manager.start(signal);
  stack.use(manager.watchDisk({ reserve: config.diskReserve, heldSpace: parts.heldSpace }));
  const networks = link.networks = await openNetworks(config, { parts, manager, stack });
  manager.applyNetworkPolicies();
  stack.defer(policies.store.onChange(() => manager.applyNetworkPolicies()));
  await proofs.recorder.resume();

  const addresses = stack.use(
    new NodeAddresses(config, { gateway: parts.networks?.gateway, log: parts.log }),
  );
  const cluster = link.cluster = stack.use(
    await joinCluster(config, { parts, metrics, workloads, networks, audit, addresses }),
  );
  metrics.connectCluster(cluster);
  addBackupMetrics(metrics.gossip, cluster.backups);
  addCertificateMetrics(metrics.registry, cluster.certificates);
  addRecordMetrics(metrics.gossip, cluster.records, cluster.recordSync);
  const continueRestores = await cluster.inPlaceRestores.load();
  // Waits for the routes of other nodes. Without them, requests for their workloads would get 404.
  await cluster.joined(signal);
  await workloads.volumes.join(cluster.volumes);
  continueRestores();
  cluster.localChanged();
  const cleaning = setInterval(() => {
    workloads.volumes.removeAbandonedCopies().catch((error) =>
      parts.log.warn("cannot delete copies of failed moves", { reason: reasonOf(error) })
    );
    void Promise.resolve(parts.ballast?.makeRoom("routine")).then(() => cluster.imageGarbage.collect());
  }, GARBAGE_INTERVAL_MS);
  stack.defer(() => clearInterval(cleaning));
  networks?.follow({
    selfId: parts.identity.nodeId,
    members: () => cluster.core.networkMembers(),
    peer: (nodeId) => cluster.peer(nodeId),
  });
  link.isServing = true;
  cluster.backups.start();
  cluster.backupCustody.start();
  await cluster.offsite.start();
  await cluster.certificates.proxy.start();
  await manager.syncRoutes();

  const shutdown = new AbortController();
  const ports = await openPorts(config, {
    parts,
    metrics,
    workloads,
    cluster,
    audit,
    addresses,
    shutdown: shutdown.signal,
    stack,
  });
  // Deferred last and thus executed first, so that streams end before the ports close.
  stack.defer(() => shutdown.abort(new RuntimeError("unavailable", "Cannot go on: the agent is stopping")));
  const owned = stack.move();
  return {
    ...ports,
    cluster,
    async shutDown() {
      await cluster.handOver();
      await manager.shutDown();
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/**
 * Opens the private networks of workloads and enables name resolution in them. Returns undefined if private networks are not
 * supported.
 */
async function openNetworks(
  { dataDir, stateDir, dns }: AgentConfig,
  { parts, manager, stack }: {
    parts: NodeParts;
    manager: NodeWorkloads["manager"];
    stack: AsyncDisposableStack;
  },
): Promise<PrivateNetworks | undefined> {
  const { networks, log } = parts;
  if (networks === undefined) return undefined;
  const opened = stack.use(await PrivateNetworks.open({ dataDir, stateDir, dns, networks, manager, log }));
  parts.nameServer?.resolveBy(opened);
  return opened;
}

function joinCluster(
  config: AgentConfig,
  { parts, metrics, workloads, networks, audit, addresses }: {
    parts: NodeParts;
    metrics: AgentMetrics;
    workloads: NodeWorkloads;
    networks: PrivateNetworks | undefined;
    audit: AuditLog;
    addresses: NodeAddresses;
  },
): Promise<Cluster> {
  const { identity, engine, images, proxy, ring, secrets, enrolment, version, log } = parts;
  const { policies, proofs } = workloads;
  return openMember({
    ...workloads,
    config: config.cluster,
    dataDir: config.dataDir,
    ballast: parts.ballast,
    ring,
    secrets,
    enrolment,
    identity,
    nodeId: identity.nodeId,
    nodeName: config.nodeName,
    version,
    scheduleClock: parts.scheduleClock ?? Date.now,
    acme: config.acme,
    baseUrl: config.baseUrl,
    domainNetwork: parts.domainNetwork ?? DOMAIN_NETWORK,
    policyGate: policies.gate,
    policyContext: () => policyContext(policies.store.current?.policy, config.cluster.tags),
    engine,
    images,
    diskReserve: config.diskReserve,
    imageDiskLimit: config.imageDiskLimit,
    nodeProofs: proofs,
    audit,
    addresses,
    proxy,
    gossipMetrics: metrics.gossip,
    registry: metrics.registry,
    networksChanged: () => networks?.changed(),
    stop: parts.stop ?? (() => {}),
    log,
  });
}
