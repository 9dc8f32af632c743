/**
 * Assembles a node from its subsystems, which {@linkcode startNode} opens in order. Each subsystem's mod.ts
 * opens its features. later_subsystems.ts holds the calls to subsystems that open later. cluster_gossip.ts
 * passes gossip to the subsystems, and cluster_effects.ts executes the decisions of the cluster core.
 * deployment.ts connects scheduling, calls and applications. conditions/ detects whether the node can do
 * its work.
 */

import type { Ballast } from "../../runtime/machine/ballast.ts";
import type { Fence } from "../../runtime/container/fence.ts";
import type { RuntimeCheck } from "../../runtime/container/runtime_check.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import { formatHostPort } from "../../runtime/lib/hosts.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { BlockStore } from "../../runtime/mirror/contract.ts";
import type { Attachments } from "../../runtime/network/attachments.ts";
import type { HostNetwork } from "../../runtime/network/host_network.ts";
import type { Tunnel } from "../../runtime/network/tunnel/contract.ts";
import { openAccess, openApi, openAudit, servePeers } from "../api/mod.ts";
import { openDesiredState } from "../apps/desired_state.ts";
import { refuseClone } from "../cluster/members/clone_mark.ts";
import type { NodeKeys } from "../cluster/members/mod.ts";
import { openGossip, openMember } from "../cluster/mod.ts";
import type { PeerNetwork } from "../cluster/peer/mod.ts";
import type { RecordStore } from "../cluster/records/records.ts";
import { SHUTDOWN_EVENT } from "../cluster/state/cluster_events.ts";
import type { Cluster } from "../cluster/state/mod.ts";
import type { Subnets } from "../cluster/subnets/mod.ts";
import type { OwnSubnet } from "../cluster/subnets/own_subnet.ts";
import type { AgentConfig, HostPort } from "../config.ts";
import type { DomainNetwork } from "../network/certificates/domain_check.ts";
import { openHostPorts, openNetwork, openPrivateNetworks } from "../network/mod.ts";
import { openOperations } from "../operations/mod.ts";
import type { Proxy } from "../proxy/types.ts";
import type { Feature } from "../rpc/mod.ts";
import { adoptSandboxes, openPools, openSandboxCalls, type Pools, Previews } from "../sandboxes/mod.ts";
import { ownCandidate } from "../scheduling/placement/mod.ts";
import type { NodeBeacon } from "../trust/beacon/node_beacon.ts";
import type { Candidate } from "../trust/policy/candidates.ts";
import { NodeSettings } from "../settings/mod.ts";
import type { Images } from "../storage/images/images.ts";
import { openLocalStorage, openStorage, openStorageRecords } from "../storage/mod.ts";
import type { RotatableIdentity } from "../trust/beacon/identity_file.ts";
import { openLocalTrust, openTrust, recordUsage } from "../trust/mod.ts";
import { FeatureStack, type NodeContext, requireOpen } from "../subsystem.ts";
import { adoptWorkloads, openWorkloads } from "../workloads/mod.ts";
import { NodeAddresses } from "./addresses.ts";
import { connectGossip, logJoinHint } from "./cluster_gossip.ts";
import { openDeployment } from "./deployment.ts";
import { eraseIfRemoved } from "./erasure.ts";
import { GARBAGE_INTERVAL_MS } from "./garbage.ts";
import { LabelKey } from "./label_key.ts";
import { callsOfStorage, type ClusterSubsystems, LaterSubsystems } from "./later_subsystems.ts";
import { AgentMetrics } from "./metrics.ts";
import type { RuntimeProcesses } from "../../runtime/container/runtime_processes.ts";
import { NodeConditions } from "./conditions/mod.ts";

/** The machine-level dependencies of a node. agent.ts passes the real ones, and tests pass fakes. */
export interface NodeOptions {
  engine: ContainerEngine;
  /** Result of the check whether the engine can start containers. */
  runtimeCheck: Readonly<Pick<RuntimeCheck, "failure" | "hasResult">>;
  processes: RuntimeProcesses;
  images: Images;
  /** Kills workloads whose volumes have lost their lease. */
  fence: Fence;
  /** Kills single workers that have lost their lease. Absent if nothing outlives the agent; they then need no lease. */
  workerFence?: Fence;
  /** The storage layer that mounts the disk images of mirrored volumes, and replicates their writes. */
  blocks: BlockStore;
  proxy: Proxy;
  /** Container network, on which the private networks of workloads are based. */
  networks: Pick<
    HostNetwork,
    | "gateway"
    | "guardConnections"
    | "hasIpv6"
    | "ports"
    | "readFirewall"
    | "resetClients"
    | "resetConnections"
    | "setClusterNetworks"
    | "setHostAccess"
    | "setPeerSubnets"
    | "setPrivateNetworks"
    | "virtualNetwork"
  >;
  attachments: Pick<Attachments, "attachProbe" | "claimSubnet" | "openAddresses">;
  /**
   * Tunnel for container traffic between nodes. Absent if the nodes share one network, for example when they
   * run in one process.
   */
  tunnel?: Tunnel;
  sleepGates: Pick<HostNetwork["sleepGates"], "open" | "start">;
  /** Reserved disk space that is released when the disk is full. */
  ballast: Pick<Ballast, "isFull" | "makeSpace" | "freeSpaceForWorkloads" | "requireSpace">;
  identity: RotatableIdentity;
  keys: NodeKeys;
  ownSubnet: OwnSubnet;
  /** Token that API clients must send; undefined if the API requires no authentication. */
  token: string | undefined;
  version: string;
  /** Clock for schedules, certificates and offsite backups. Returns milliseconds since the epoch. */
  scheduleClock: () => number;
  /** Network access for checking that domains point to the cluster. */
  domainNetwork: DomainNetwork;
  /** Registers a listener for reload requests (SIGHUP). Returns a function that removes the listener. */
  onReload: (listener: () => void) => () => void;
  /** Stops the agent, for example after `hypercore node leave`. */
  stop: () => void;
  /** Restarts the agent and its workloads. Called when the node gets a new subnet. */
  restart: () => void;
  /** Exits the agent immediately. Called when the machine turns out to be a clone of another node. */
  crash: () => void;
  log: Log;
}

/** A running node. Disposal stops the node and closes its ports, but its containers keep running. */
export interface RunningNode extends AsyncDisposable {
  readonly apiAddress: HostPort;
  readonly httpAddress: HostPort;
  readonly cluster: Cluster;
  readonly network: PeerNetwork;
  readonly records: RecordStore;
  readonly subnets: Subnets;
  /** All features of the node, in the order in which they were opened. */
  readonly features: readonly Feature[];
  /** Returns the last known IP addresses of the other members. */
  knownHosts(): string[];
  /**
   * Prepares for a machine shutdown: moves the workloads that can run elsewhere, and stops the processes of
   * the others. The next agent process restarts the stopped ones. Never throws.
   */
  shutDown(): Promise<void>;
  /**
   * Stops the processes of all workloads like {@linkcode shutDown}, but without moving any to other nodes.
   */
  endWorkloads(): Promise<void>;
}

/**
 * Starts a node. Adopts the workloads that a previous agent process started and restores their routes, joins the cluster, and then
 * opens the API. Everything is disposed in the reverse order.
 */
export async function startNode(
  config: AgentConfig,
  machine: NodeOptions,
  signal: AbortSignal,
): Promise<RunningNode> {
  const { identity: { nodeId }, version, proxy, networks, ballast, stop, log } = machine;
  refuseClone(config.dataDir);
  await using stack = new FeatureStack();
  // Runs last, when nothing writes to the data directory any more.
  stack.defer(() => eraseIfRemoved(config.dataDir, log));
  const metrics = stack.use(
    new AgentMetrics({ version, nodeName: config.nodeName, proxy, features: () => stack.features }),
  );
  const settings = new NodeSettings(config);
  const useMirrors = () => machine.images.useMirrors?.(settings.current.registryMirrors);
  useMirrors();
  settings.listen(useMirrors);
  const node: NodeContext = {
    config,
    settings,
    nodeId,
    version,
    startedMs: Date.now(),
    stack,
    registry: metrics.registry,
    log,
  };
  const audit = await openAudit(node);
  const later = new LaterSubsystems();
  const { onChange } = later;
  machine.attachments.claimSubnet = later.claimSubnet;
  const makeSpace = () => ballast.makeSpace("routine");

  // 1. Open the subsystems that work without the cluster. Workloads can then run before the node has joined,
  //    except for those in private networks, which start in the last step of the startup.
  // Until the other nodes are known, policies evaluate only this node.
  const candidates = (beacon: NodeBeacon): readonly Candidate[] =>
    later.cluster?.candidates() ?? [ownCandidate({ config, nodeId, manager, beacon, isCordoned: false })];
  const localTrust = await openLocalTrust(node, { ...machine, later: { onChange, candidates } });
  const disk = await openLocalStorage(node, { ...machine, manager: () => manager, later });
  const ports = openHostPorts(node, { proxy, networks, later });
  const labelCipher = await LabelKey.open(config.dataDir);
  const workloads = await openWorkloads(node, { ...machine, localTrust, disk, ports, labelCipher, later });
  const { manager, workloadSecrets } = workloads;
  const { signatures } = localTrust;
  const proofs = recordUsage(node, { ...machine, manager, later });
  await adoptWorkloads(node, { ...machine, manager, later, signal });
  const adopted = adoptSandboxes(node, manager);
  const discovery = later.discovery = await openPrivateNetworks(node, { ...machine, manager });
  proofs.recorder.resume(later.started);

  // 2. Open the membership, the replicated records with the state stored in them, and gossip.
  const endWorkloads = () => manager.shutDown();
  const member = await openMember(node, { ...machine, signatures, workloadSecrets, makeSpace, endWorkloads });
  const isAlone = member.members.enrolled.isAlone(nodeId);
  const addresses = stack.use(await NodeAddresses.open(config, { gateway: networks.gateway, isAlone, log }));
  const desired = await openDesiredState(node, member);
  const stored = await openStorageRecords(node, { member, makeSpace, membership: () => cluster.membership });
  const cluster = await openGossip(node, { ...machine, member, addresses, manager, desired, stored });

  // 3. Open the subsystems that need the cluster, in dependency order. Nothing is awaited here, because no
  //    timer may fire until step 4 has connected these subsystems to each other.
  const trust = openTrust(node, { ...machine, cluster, manager, localTrust, proofs, apps: desired.apps });
  const network = openNetwork(node, {
    ...machine,
    cluster,
    apps: desired.apps,
    manager,
    ports,
    discovery,
    addresses,
    later: {
      onChange,
      isHome: () => stored.registers.records.homes.nodeIds().has(nodeId),
      hasRollout: () => desired.apps.hasRollout,
    },
  });
  const local = { ...machine, localTrust, disk, manager };
  const above = { ...callsOfStorage(() => subsystems), onChange };
  const storage = openStorage(node, { ...local, cluster, stored, desired, audit, later: above });
  const { scheduling, calls, apps } = openDeployment(node, {
    ...machine,
    cluster,
    workloads,
    trust,
    storage,
    desired,
    audit,
    discovery,
    entry: network.entry,
    portAccess: network.portAccess,
    tunnel: network.tunnel,
    laterTags: () => ({ ...later.apiTags, ...pools.tags() }),
  });
  const { placement } = scheduling;
  const pools: Pools = stack.add(
    openPools(node, { ...machine, cluster, manager, placement, records: desired.pools, adopted }),
  );
  const { clusterSandboxes } = stack.add(
    openSandboxCalls(node, { engine: machine.engine, cluster, pools, desired }),
  );
  const previews = later.previews = stack.add(new Previews(node, { cluster, pools, proxy, manager }));
  const operations = openOperations(node, {
    ...machine,
    cluster,
    manager,
    network,
    ports,
    storage,
    scheduling,
    desired,
    apps,
    usage: trust.usage,
    addresses,
    later: {
      apiPin: async () => await (await requireOpen(later.api, "API")).pin(),
      createLogin: async (_request, context) => (await requireOpen(later.api, "API")).createLogin(context),
    },
  });
  stack.add(
    new NodeConditions(node, {
      processes: machine.processes,
      runtimeCheck: machine.runtimeCheck,
      proxy,
      cluster,
      manager,
      storage,
      apps: desired.apps,
    }),
  );
  const { scopeDisks } = storage;
  const tokens = openAccess(node, { cluster, policies: trust.policies.gate, scheduling, scopeDisks, audit });
  const subsystems: ClusterSubsystems = { cluster, network, storage, scheduling, apps, operations };
  later.open(subsystems);

  // 4. Connect the subsystems to the cluster, and join it.
  servePeers(node, { cluster, audit });
  connectGossip(node, {
    cluster,
    manager,
    trust,
    network,
    storage,
    scheduling,
    calls,
    apps,
    addresses,
    audit,
    stop,
  });
  const enrolledBy = machine.keys.enrolment?.address;
  cluster.membership.keepJoining([
    ...enrolledBy ? [formatHostPort(enrolledBy)] : [],
    ...config.cluster.joins,
  ]);
  logJoinHint(cluster.membership, { isNew: machine.keys.ring.isNew, log });
  const allowMounts = await storage.prepareJoin();
  // Waits for the routes of other nodes. Without them, requests for their workloads would get 404.
  await cluster.joined(signal);
  later.joined.resolve();
  await allowMounts();

  // Last step of the agent's startup: start the background work, and serve clients.
  storage.collectGarbage({ everyMs: GARBAGE_INTERVAL_MS, makeSpace });
  await network.followAddresses(addresses);
  later.subnets.resolve(cluster.subnets);
  later.isServing = true;
  for (const feature of stack.features) await feature.start?.();
  await network.serve();
  const ready = () => requireReady(machine, addresses);
  const api = openApi(node, {
    ...machine,
    cluster,
    calls,
    sandboxes: clusterSandboxes,
    e2bEndpoint: previews.endpoint,
    desired,
    tokens,
    audit,
    addresses,
    ready,
    metrics,
  });
  later.api = api;
  const { apiAddress, httpAddress, tags } = stack.use(await api);
  later.apiTags = tags;
  onChange();
  later.endStart();
  // Last, so that an upgrade whose agent does not start can still restore a release that encrypts no labels.
  manager.sealLabels();
  // On disposal, first hand the ingress over to another node, while this node can still serve clients.
  stack.defer(() => network.entry.resign());

  const owned = stack.move();
  return {
    apiAddress,
    httpAddress,
    cluster,
    network: cluster.network,
    records: cluster.records,
    subnets: cluster.subnets,
    features: stack.features,
    knownHosts: () => cluster.members.knownAddresses.map(({ host }) => host),
    endWorkloads,
    async shutDown() {
      cluster.events.emit(config.nodeName, { case: "member", value: SHUTDOWN_EVENT }, { isShared: true });
      storage.beginShutdown();
      // Start storing the failback feature's note that this node is shutting down. Await that write only at
      // the end, so that a slow disk does not delay moving the workloads.
      const noted = scheduling.failback.noteShutdown();
      await network.entry.resign();
      await scheduling.moves.handOver();
      await manager.shutDown();
      await storage.shutDown();
      await noted;
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/** Throws an error with the reason if this node cannot accept workloads. */
async function requireReady({ runtimeCheck, engine }: NodeOptions, addresses: NodeAddresses): Promise<void> {
  addresses.assertPresent();
  if (!runtimeCheck.hasResult) {
    throw new Error("the agent is still testing whether this node can start containers");
  }
  if (runtimeCheck.failure !== undefined) throw new Error(runtimeCheck.failure);
  await engine.health();
}
