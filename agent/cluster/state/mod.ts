/**
 * The cluster state that every node tracks: the members, their workloads, the routes, and which members have
 * failed. core/ makes the decisions without I/O, core_driver.ts feeds it, and serf_member.ts runs gossip. The
 * core's inputs come from agent/node/cluster_gossip.ts, and agent/node/cluster_effects.ts performs its
 * effects.
 *
 * The parts of the one state machine in core/:
 * - core/broadcast/ broadcasts this node's state (state_broadcaster.ts), and tracks the states of the others.
 * - core/liveness/ detects failed nodes.
 * - core/failover/ reschedules the workloads of failed nodes.
 * - core/routing/ calculates routes and private networks. routing/ prepares the routes for the proxy.
 */

import { fromBinary } from "@bufbuild/protobuf";
import type { Registry } from "prom-client";
import { systemRandom } from "../../../gossip/mod.ts";
import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RequestRecordSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { RecordService } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { HOST_ARCHITECTURE } from "../../../runtime/image/platform.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { Changes } from "../../../runtime/lib/changes.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { AgentConfig } from "../../config.ts";
import { KEY_CHANGE_REFUSAL } from "../members/gossip_keys.ts";
import type { Members } from "../members/mod.ts";
import type { PeerNetwork } from "../peer/network.ts";
import { addSyncMetrics } from "../records/mod.ts";
import { RecordSync } from "../records/record_sync.ts";
import type { RecordStore } from "../records/records.ts";
import { polledMetrics } from "../../rpc/metrics.ts";
import type { Feature } from "../../rpc/mod.ts";
import { eventName } from "../../spec/replica_name.ts";
import { ClusterEvents } from "./cluster_events.ts";
import { ClusterRoutes } from "../routes/cluster_routes.ts";
import type { ScheduleNames } from "./scheduled_runs.ts";
import { ClusterView } from "./cluster_view.ts";
import { ClusterCore } from "../core/cluster_core.ts";
import type { StateSigner, StateVerifier } from "../core/contract.ts";
import { isForeign, TAG } from "../core/tags.ts";
import type { NodeSettings } from "../../settings/mod.ts";
import { nameInScope } from "../../spec/replica_name.ts";
import { scopesOf } from "../secrets/scope_records.ts";
import { CoreDriver } from "./core_driver.ts";
import type { DurableState } from "./durable.ts";
import { usualHopAddress } from "../routes/hop_port.ts";
import type { RequestRecords } from "./request_records.ts";
import { SealedLabels } from "./sealed_labels.ts";
import { SerfMember } from "./serf_member.ts";
import type { StoredRules } from "../routes/service_rules.ts";
import { SharedEvents } from "./shared_events.ts";
import { StateFetcher } from "./state_fetcher.ts";

/**
 * Maximum time to wait for the states of other nodes after the start, in milliseconds. After that, this node serves clients even if
 * the states are missing.
 */
export const MAX_JOIN_WAIT_MS = 5_000;
const JOIN_POLL_MS = 20;
const SNAPSHOT_FILE = "gossip.snapshot";

export interface ClusterOptions {
  config: AgentConfig;
  settings: Pick<NodeSettings, "current" | "listen">;
  nodeId: string;
  version: string;
  /**
   * When this agent started, in milliseconds since the Unix epoch. Containers that started earlier were
   * started by a previous agent. See `NodeContext.startedMs`.
   */
  startedMs: number;
  /** Directory of the cluster's persistent state. */
  dir: string;
  /** Detected address of this node, used if none is configured; see `NodeAddresses.automatic`. */
  automaticHost: string | undefined;
  /**
   * Port on which the proxy accepts requests forwarded by other nodes; undefined if no port could be opened.
   */
  hopPort: number | undefined;
  /** Id under which this node votes (as a Paxos acceptor) on changes to the replicated state of volumes. */
  voterId: string;
  members: Members;
  network: PeerNetwork;
  records: RecordStore;
  requestRecords: RequestRecords;
  apps: StoredRules;
  schedules: ScheduleNames;
  pools: ScheduleNames;
  durable: DurableState;
  signer: StateSigner;
  verifier: StateVerifier;
  /** Returns the latest proof (the signed report of resource use) of one of this node's workloads. */
  proofOf: (id: string) => WorkloadState["proof"];
  registry: Registry;
  log: Log;
}

/**
 * This node as a member of its cluster. Disposal leaves the cluster, so that other nodes withdraw their
 * routes to this node.
 */
export interface Cluster extends Feature {
  membership: SerfMember;
  core: ClusterCore;
  driver: CoreDriver;
  /**
   * Notified when this node's view of the cluster may have changed: workloads, members, records, keys or the
   * addresses of private networks.
   */
  changes: Changes;
  view: ClusterView;
  labels: SealedLabels;
  states: StateFetcher;
  routes: ClusterRoutes;
  events: ClusterEvents;
  sharedEvents: SharedEvents;
  recordSync: RecordSync;
  /** Aborts when this node has left the cluster. */
  signal: AbortSignal;
  /**
   * Cleanup stack for timers and listeners that must run as long as this node is a member. Disposed after
   * `signal` has aborted.
   */
  afterLeave: DisposableStack;
  /**
   * Resolves once this node has received the states and records of the other nodes, after {@linkcode MAX_JOIN_WAIT_MS} at the
   * latest. Resolves immediately if there are no nodes to join. Rejects if `signal` aborts.
   */
  joined(signal: AbortSignal): Promise<void>;
}

/**
 * Starts gossip with the persisted state. The node joins other nodes only after `membership.keepJoining` is
 * called. Throws an Error if the start fails.
 */
export async function openCluster(options: ClusterOptions): Promise<Cluster> {
  const { members: { enrolled }, network, records, requestRecords, durable, proofOf, registry, log } =
    options;
  const { joins } = options.config.cluster;
  await using stack = new AsyncDisposableStack();
  stack.defer(() => durable.flush());
  const membership = stack.use(await startGossip(options));
  const core = await startCore(options, membership);
  stack.defer(() => network.closeCalls());
  const afterLeave = stack.use(new DisposableStack());
  const left = new AbortController();
  const { signal } = left;
  stack.defer(() => left.abort());
  stack.defer(async () => {
    await Promise.all([requestRecords.leave(), durable.saveLeftBehind(core.leftBehind)]).catch(
      onFailure(log).warn("cannot save to disk that this node is leaving the cluster"),
    );
    if (membership.serf.aliveCount > 1) await membership.leave();
  });
  const changes = new Changes();
  const driver = afterLeave.use(new CoreDriver(core, changes));
  afterLeave.defer(records.listen("", () => changes.notify()));
  afterLeave.defer(followRespawn(options.settings, { membership, core, driver }));
  const events = new ClusterEvents(
    Date.now,
    (id) => eventName(core.reads.instances(id)[0]?.workload.sourceRequest),
  );
  const sharedEvents = new SharedEvents({
    events,
    membership,
    keys: records.keys,
    steadyMs: () => performance.now(),
    log,
  });
  const recordSync = afterLeave.use(
    new RecordSync({
      store: records,
      client: (nodeId) => network.client(RecordService, nodeId),
      nodes: () => core.headcount.alive,
      send: (message) => driver.input((nowMs) => core.recordWritten(nowMs, message)),
      steadyMs: () => performance.now(),
      random: systemRandom(),
      signal,
      log,
    }),
  );
  recordSync.start();
  network.resolveWith((id) => enrolled.isMember(id) ? membership.locate(id) : undefined);
  afterLeave.defer(enrolled.listen(() => membership.membersChanged()));
  addClusterMetrics(registry, { membership, core, events });
  addSyncMetrics(registry, recordSync);
  const labels = new SealedLabels({ keys: records.keys, log });
  const owned = stack.move();
  return {
    membership,
    core,
    driver,
    changes,
    view: new ClusterView(core, {
      ownProof: proofOf,
      labels,
      schedules: options.schedules,
      pools: options.pools,
    }),
    labels,
    states: new StateFetcher({ core, driver, network, signal, log }),
    routes: new ClusterRoutes({ core, membership, apps: options.apps }),
    events,
    sharedEvents,
    recordSync,
    signal,
    afterLeave,
    async joined(signal) {
      // Find out whether this node has had peers before. Serf's snapshot file lists them, but a power cut may
      // have emptied that file, so also check the stored member addresses.
      const hasPeers = membership.serf.formerMembers > 0 || options.members.knownAddresses.length > 0;
      if (joins.length === 0 && !hasPeers) return;
      const endMs = performance.now() + MAX_JOIN_WAIT_MS;
      while ((!core.hasJoined || recordSync.isBehind) && performance.now() < endMs) {
        await sleep(JOIN_POLL_MS, signal);
      }
    },
    recordKinds: {
      request({ value }) {
        const { name, imageRef } = fromBinary(RequestRecordSchema, value).request!;
        return { detail: `workload ${name && `${name}: `}${imageRef}` };
      },
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/** Passes each change of the setting `respawn-on-node-failure` to the core and to the other nodes, until the result is called. */
function followRespawn(
  settings: ClusterOptions["settings"],
  { membership, core, driver }: Pick<Cluster, "membership" | "core" | "driver">,
): () => void {
  let respawns = settings.current.respawns;
  return settings.listen(() => {
    if (settings.current.respawns === respawns) return;
    respawns = settings.current.respawns;
    driver.input((nowMs) => core.setRespawn(nowMs, respawns));
    membership.setTag(TAG.respawn, respawns ? "1" : undefined);
  });
}

function startGossip(options: ClusterOptions): Promise<SerfMember> {
  const { nodeId, dir, automaticHost, hopPort, voterId, members, network, registry, log } = options;
  const { nodeName: name, settings: { acme }, acmeDnsCommand, cluster: config } = options.config;
  const { enrolled } = members;
  return SerfMember.open({
    name,
    nodeId,
    bind: network.address,
    advertise: automaticHost === undefined ? config.advertise : { ...network.address, host: automaticHost },
    profile: config.profile,
    tags: {
      ...config.tags,
      [TAG.arch]: HOST_ARCHITECTURE,
      [TAG.fingerprint]: network.fingerprint,
      ...(hopPort !== undefined && { [TAG.hopPort]: String(hopPort) }),
      ...(options.settings.current.respawns && { [TAG.respawn]: "1" }),
      [TAG.voter]: voterId,
      ...(acme && { [TAG.certificates]: "1" }),
      ...(acmeDnsCommand && { [TAG.dnsChallenges]: "1" }),
    },
    keys: members.gossipKeys,
    keyringFile: members.keyringFile,
    keyChangeRefusal: enrolled.isEnforced ? KEY_CHANGE_REFUSAL : undefined,
    snapshotFile: `${dir}/${SNAPSHOT_FILE}`,
    knownAddresses: members.knownAddresses,
    // A node that runs the upstream Go implementation cannot prove its id. Accept it only if the cluster is
    // open to all nodes, even if it claims the id of a member.
    isMember: (each) => isForeign(each) ? enrolled.isOpen : enrolled.isMember(each.id),
    memberIds: () =>
      enrolled.isOpen
        ? undefined
        : enrolled.everyone.map(({ id }) => id).filter((id) => enrolled.isMember(id)),
    mayShareName: () => enrolled.mayShareName({ id: nodeId, name }),
    transport: network.transport,
    metrics: polledMetrics(registry),
    log,
  });
}

async function startCore(options: ClusterOptions, membership: SerfMember): Promise<ClusterCore> {
  const { nodeId, version, members: { enrolled }, records, requestRecords, durable, signer, verifier } =
    options;
  const { nodeName, cluster: config } = options.config;
  return new ClusterCore({
    node: {
      id: nodeId,
      name: nodeName,
      get ip() {
        return membership.self.address.host;
      },
    },
    agentVersion: version,
    incarnation: await durable.incarnation(Date.now()),
    startedMs: options.startedMs,
    isJoining: (config.joins.length > 0 || durable.hadPeers) && !enrolled.isOnlyMember(nodeId),
    isOnlyMember: () => enrolled.isOnlyMember(nodeId),
    lastProxyOf: (id) => usualHopAddress(options.members.knownAddressOf(id)),
    isSuspended: (workload) => scopesOf(records, nameInScope(workload)).some((rules) => rules.isSuspended),
    random: systemRandom(),
    nowMs: Date.now(),
    respawn: options.settings.current.respawns,
    respawnQuorum: config.quorum === "majority" ? "majority" : "none",
    awaited: await durable.takeLeftBehind(),
    tombstones: await durable.tombstones(),
    signer,
    verifier,
    requests: requestRecords,
    recordsDigest: () => records.table.digest,
  });
}

/** Registers the metrics of the cluster. */
export function addClusterMetrics(
  registry: Registry,
  { membership, core, events }: Pick<Cluster, "membership" | "core" | "events">,
): void {
  const { gauge, gaugeBy, counter } = polledMetrics(registry);
  gaugeBy("status", "hypercore_members", "Members of the cluster by status", () => {
    const members = Map.groupBy(membership.members().values(), ({ status }): string => status);
    return ["alive", "leaving", "left", "failed"].map((status) => [status, members.get(status)?.length ?? 0]);
  });
  gauge("hypercore_serf_queue_depth", "Queued gossip messages", () => membership.serf.queueDepth.total);
  counter(
    "hypercore_broadcast_skipped_total",
    "Gossip messages dropped because their queue was full",
    () => membership.serf.droppedBroadcasts,
  );
  counter(
    "hypercore_states_fetched_total",
    "States fetched from other nodes after missed updates",
    () => core.counters.statesFetched,
  );
  counter(
    "hypercore_reschedules_total",
    "Workloads of failed nodes that this node started to reschedule",
    () => core.counters.reschedules,
  );
  counter(
    "hypercore_copies_ended_total",
    "Containers on this node that were stopped because their workload runs on another node or was stopped",
    () => core.counters.instancesEnded,
  );
  gauge("hypercore_event_readers", "Readers of cluster events", () => events.readers);
  counter(
    "hypercore_event_readers_cut_off_total",
    "Readers of cluster events disconnected for being slow",
    () => events.cutOff,
  );
  gaugeBy(
    "kind",
    "hypercore_cluster_size",
    "Number of cluster records in memory, by kind",
    () => Object.entries(core.sizes),
  );
}
