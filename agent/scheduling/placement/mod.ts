/**
 * Placement decides on which node a workload runs. placer.ts locks the workload's name, evaluates the
 * policies, collects offers, and asks the best node. That node starts the workload in local_node.ts, which
 * other nodes call through peer_service.ts.
 */

import { systemRandom } from "../../../gossip/random.ts";
import { PeerService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Takeovers } from "../../storage/mirrors/takeovers.ts";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";
import type { NodeBeacon } from "../../trust/beacon/node_beacon.ts";
import type { SignedCalls } from "../../trust/beacon/signed_calls.ts";
import type { DurableState } from "../../cluster/state/durable.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { Ingress } from "../../network/ingress/mod.ts";
import type { AgentConfig } from "../../config.ts";
import type { NodeSettings } from "../../settings/mod.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { Images } from "../../storage/images/images.ts";
import type { ClusterKeyring } from "../../cluster/members/cluster_keyring.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { ClusterPolicies, PolicyNodes } from "./cluster_policies.ts";
import { type Candidate, localCandidate } from "../../trust/policy/candidates.ts";
import type { Policies } from "../../trust/policy/mod.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { ScheduleRecords } from "../cron/schedule_records.ts";
import type { WorkloadSecrets } from "../../cluster/secrets/workload_secrets.ts";
import type { ServiceGroups } from "../../spec/service_groups.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { newId } from "../../workloads/mod.ts";
import { Evictions, type EvictionsOptions } from "./eviction.ts";
import { Eligibility } from "./eligibility.ts";
import { DirectoryRecords } from "./directory_records.ts";
import { type Adopters, LocalNode, type LocalNodeOptions } from "./local_node.ts";
import type { Locks } from "../../cluster/state/locks.ts";
import { preferredHome } from "../../spec/home/home_paths.ts";
import { peerService, type PeerServiceOptions } from "./peer_service.ts";
import { Placer, type PlacerOptions } from "./placer.ts";
import { RequestFinder } from "./request_finder.ts";
import { ScopeLimits, type ScopeLimitsOptions } from "./scope_limits.ts";
import { ClusterShareWriters, type ClusterShareWritersOptions } from "./share_writers.ts";
import { Spreading, type SpreadingOptions } from "./spreading.ts";
import { type AddressOwners, Uniqueness, type UniquenessOptions } from "./uniqueness.ts";
import { VolumeNodes } from "./volume_nodes.ts";

export interface PlacementOptions {
  config: AgentConfig;
  settings: NodeSettings;
  identity: NodeIdentity;
  cluster: Cluster;
  durable: DurableState;
  locks: Locks;
  network: PeerNetwork;
  keyring: ClusterKeyring | undefined;
  enrolled: ClusterShareWritersOptions["enrolled"];
  signedCalls: SignedCalls;
  records: RecordStore;
  /** Brings the stored copies of the paths that an application mounts on this node up to date. */
  storeEdits(application: string): Promise<void>;
  imageRecords: ImageRecords;
  volumeRecords: VolumeRecords;
  schedules: ScheduleRecords;
  pools: UniquenessOptions["pools"];
  apps: ServiceGroups & Adopters & AddressOwners & SpreadingOptions["apps"] & ScopeLimitsOptions["apps"];
  manager: WorkloadManager;
  images: Images;
  workloadSecrets: WorkloadSecrets;
  beacon: NodeBeacon;
  policies: Policies;
  receiver: LocalNodeOptions["receiver"];
  entry: Ingress;
  portAccess: LocalNodeOptions["portAccess"];
  checkMounts: PlacerOptions["checkMounts"];
  /** Returns further state tags: the API's address, which logs this node has, and which writes it may have lost. */
  stateTags: () => Record<string, string>;
  takeovers: Pick<Takeovers, "failOver">;
  discovery: EvictionsOptions["discovery"];
  log: Log;
}

/** Selects nodes for workloads, and starts the workloads there. */
export interface Placement extends Feature {
  local: LocalNode;
  placer: Placer;
  eligibility: Eligibility;
  evictions: Evictions;
  shareWriters: ClusterShareWriters;
  locks: Locks;
  uniqueness: Uniqueness;
  limits: ScopeLimits;
  policies: ClusterPolicies;
  folders: DirectoryRecords;
  requests: RequestFinder;
  /** Returns the request with which another node would start a workload of this node, including edited files. */
  currentRequest: PeerServiceOptions["currentRequest"];
}

/**
 * Opens the placement of workloads, and the service through which other nodes place workloads on this node.
 */
export function openPlacement(options: PlacementOptions): Placement {
  const { config, identity, durable, network, keyring, signedCalls, records, imageRecords, volumeRecords } =
    options;
  const { schedules, apps, manager, images, workloadSecrets, beacon, receiver, takeovers, log } = options;
  const { membership, core, driver, view, states, events, recordSync, labels } = options.cluster;
  const { gate, context: policyContext } = options.policies;
  const { nodeId } = identity;
  const { nodeName } = config;
  const { locks, settings } = options;
  const local = new LocalNode({
    nodeId,
    nodeName,
    manager,
    images,
    config: config.cluster,
    core,
    driver,
    labels,
    durable,
    events,
    policyContext,
    beacon,
    receiver,
    takeovers,
    apps,
    entry: options.entry,
    portAccess: options.portAccess,
    stateTags: options.stateTags,
    settingDigests: settings.ownDigests,
  });
  settings.listen(() => local.republish());
  labels.onChange = () => local.republish();
  const currentRequest: Placement["currentRequest"] = async (workload) => {
    const { request } = workload.record;
    if (request.replica && preferredHome(request)) await options.storeEdits(request.replica.application);
    return workload.record.request;
  };
  const requests = new RequestFinder({ manager, view, network });
  const selfCandidate = () => ownCandidate({ config, nodeId, manager, beacon, isCordoned: local.isCordoned });
  const nodes = new PolicyNodes({ core, labels, selfCandidate, beacon });
  const policies = new ClusterPolicies({ nodeId, nodeName, gate, nodes, requests, log });
  const baseUrl = () => settings.current.baseDomain;
  const uniqueness = new Uniqueness({
    locks,
    core,
    view,
    states,
    schedules,
    pools: options.pools,
    apps,
    baseUrl,
    e2bHosts: () => settings.current.e2bHosts,
  });
  const exists = (owner: string) =>
    owner !== "" && (apps.names.has(owner) || (core.named(owner) ?? schedules.find(owner)) !== undefined);
  const folders = new DirectoryRecords({ nodeId, records, recordSync, locks, exists });
  const { discovery, enrolled, cluster: { signal } } = options;
  const limits = new ScopeLimits({
    records,
    recordSync,
    core,
    network,
    states,
    locks,
    apps,
    manager,
    signal,
  });
  const placer = new Placer({
    manager,
    nodeId,
    identity,
    local,
    core,
    membership,
    network,
    states,
    uniqueness,
    limits,
    policies,
    imageRecords,
    images,
    records,
    workloadSecrets,
    spreading: new Spreading({ core, apps }),
    volumes: new VolumeNodes({ volumeRecords, view, apps }),
    apps,
    folders,
    beacon,
    checkMounts: options.checkMounts,
    random: systemRandom(),
    newId,
  });
  const evictions = new Evictions({ nodeId, core, manager, discovery, states, network, signal, log });
  return {
    local,
    placer,
    eligibility: new Eligibility({ nodeId, manager, network, apps }),
    evictions,
    shareWriters: new ClusterShareWriters({
      nodeId,
      config: config.cluster,
      core,
      enrolled,
      states,
      network,
    }),
    locks,
    uniqueness,
    limits,
    policies,
    folders,
    requests,
    currentRequest,
    peerApis: [peerApi(PeerService, {
      methods: peerService({
        currentRequest,
        core,
        driver: options.cluster.driver,
        evictions,
        local,
        manager,
        images,
        locks,
        limits,
        records,
        recordSync,
        keyring,
        signedCalls,
      }),
      recorded: {
        place: { fields: ["id"] },
        standBy: { fields: ["id"] },
        fetchImage: { fields: ["imageRef"] },
        evict: { fields: ["id"] },
        fetchRequest: { fields: ["id"] },
        cordon: { fields: ["cordoned"] },
        installKeys: { fields: [] },
      },
    })],
  };
}

/** Returns this node as a placement candidate, with the properties that policies evaluate. */
export function ownCandidate(
  { config, nodeId, manager, beacon, isCordoned }:
    & Pick<PlacementOptions, "config" | "manager" | "beacon">
    & { nodeId: string; isCordoned: boolean },
): Candidate {
  return localCandidate({
    id: nodeId,
    name: config.nodeName,
    tags: config.cluster.tags,
    workloads: manager.list().filter(({ record }) => record.outcome === undefined),
    capacity: manager.capacity,
    usage: manager.usage,
    cordoned: isCordoned,
    info: beacon.localNodeInfo(),
  });
}
