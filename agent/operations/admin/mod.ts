/**
 * Cluster administration: members, join tokens, keys, cordon and drain, and information about a node.
 * admin_service.ts implements the API. revocation.ts removes a member permanently, and unconfirmed_records.ts
 * lets operators review the records that a revoked member wrote.
 */

import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  ClusterAdminService,
  MoveRequestSchema,
  WatchClusterRequestSchema,
} from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { InfoRequestSchema, NodeService } from "../../../proto/gen/hypercore/v1/node_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { formatHostPort } from "../../../runtime/lib/hosts.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { RequestRecords } from "../../cluster/state/request_records.ts";
import type { AgentConfig } from "../../config.ts";
import type { NodeSettings } from "../../settings/mod.ts";
import type { Members } from "../../cluster/members/mod.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { Placement } from "../../scheduling/placement/mod.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { changes, type ClientApi, clientApi, READ } from "../../rpc/access.ts";
import type { Feature, RecordKinds } from "../../rpc/mod.ts";
import { all, ownWorkload, rules } from "../../rpc/scope.ts";
import type { NodeTunnel } from "../../network/tunnel/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { managedDirectoriesBlocker } from "../../storage/managed_directories/whole_node.ts";
import type { ContainerTrial } from "../trial/mod.ts";
import { adminService, type AdminServiceOptions } from "./admin_service.ts";
import { Revocation } from "./revocation.ts";

export interface AdminOptions {
  config: AgentConfig;
  settings: NodeSettings;
  nodeId: string;
  version: string;
  cluster: Cluster;
  network: PeerNetwork;
  members: Members;
  records: RecordStore;
  requestRecords: RequestRecords;
  /** Returns the record kinds that each feature has registered. */
  recordKinds: () => readonly RecordKinds[];
  engine: Pick<ContainerEngine, "health">;
  /** `failure` is the reason why this node cannot start containers. */
  runtimeCheck: { readonly failure: string | undefined };
  trial: Pick<ContainerTrial, "failure">;
  manager: WorkloadManager;
  placement: Placement;
  moves: AdminServiceOptions["moves"];
  minimums: AdminServiceOptions["minimums"];
  addresses: AdminServiceOptions["addresses"];
  tunnel: NodeTunnel | undefined;
  /**
   * Returns the fingerprint with which clients can pin the API's TLS certificate, or undefined if that
   * certificate is not self-signed.
   */
  apiPin: () => Promise<string | undefined>;
  /** Called before this node joins another cluster. */
  prepareJoin: () => Promise<void>;
  /** Stops the agent. */
  stop: () => void;
  log: Log;
}

/** Opens the services for administrators. */
export function openAdmin(options: AdminOptions): Feature & { revocation: Revocation } {
  const {
    config: { nodeName },
    network,
    records,
    requestRecords,
    recordKinds,
    moves,
    prepareJoin,
    stop,
    log,
  } = options;
  const { membership, core, events } = options.cluster;
  const { enrolled, keyring } = options.members;
  const { locks } = options.placement;
  const revocation = new Revocation({
    nodeName,
    enrolled,
    keyring,
    records,
    requestRecords,
    recordKinds,
    membership,
    core,
    network,
    locks,
    log,
  });
  return {
    revocation,
    clientApis: [
      adminApi(
        adminService({
          membership,
          core,
          moves,
          events,
          enrolled,
          revocation,
          minimums: options.minimums,
          tunnel: options.tunnel,
          entryCommand: options.config.entry?.command,
          addresses: options.addresses,
          prepareJoin,
          leaveBlocker: () => managedDirectoriesBlocker(options.config.dataDir),
          stop,
        }),
      ),
      clientApi(NodeService, {
        methods: { info: (request) => nodeInfo(options, request) },
        access: { info: { role: "read", scope: "any" } },
        fields: [rules(InfoRequestSchema, { triesContainer: "refused" })],
      }),
    ],
  };
}

function adminApi(methods: ServiceImpl<typeof ClusterAdminService>): ClientApi {
  return clientApi(ClusterAdminService, {
    methods,
    access: {
      members: READ,
      // The addresses are not recorded in the audit log, because a malformed one may contain a join token or
      // gossip key.
      join: changes("admin"),
      leave: changes("admin"),
      forceLeave: changes("admin", "node"),
      // Requires the role "admin", because gossip events and queries reach all members, and queries can start
      // and stop workloads.
      sendEvent: changes("admin", "name"),
      query: changes("admin", "name"),
      // The operations "show" and "list" also require the role "admin", because they return the gossip keys.
      manageKeys: changes("admin", "operation"),
      // Requires the role "admin", because a join token gives access to everything.
      createJoinToken: changes("admin", "uses"),
      listJoinTokens: { role: "admin" },
      removeJoinToken: changes("admin", "id"),
      revoke: { ...changes("admin", "node"), isOverridable: true },
      review: { role: "admin" },
      confirm: { ...changes("admin", "node", "subjects"), isOverridable: true },
      discard: { ...changes("admin", "node", "subjects"), isOverridable: true },
      rtt: READ,
      reachability: READ,
      cordon: changes("admin", "node", "cordoned"),
      drain: changes("admin", "node"),
      move: { ...changes("operate", "id", "to"), scope: "request" },
      watchCluster: { ...READ, scope: "any" },
    },
    fields: [
      rules(MoveRequestSchema, { id: ownWorkload, ...all("free", "to minUptimeMs") }),
      rules(WatchClusterRequestSchema, {}),
    ],
  });
}

/** Returns the facts about this node that `hypercore node info` shows, such as its name, version and capacity. */
async function nodeInfo(
  options: AdminOptions,
  { triesContainer }: { triesContainer: boolean },
): Promise<MessageInitShape<typeof NodeService.method.info.output>> {
  const { config, nodeId, version, cluster: { membership, core }, members, manager, placement } = options;
  const { nodeName, containerdNamespace, insecure } = config;
  const containerd = await options.engine.health();
  const { capacity, usage } = manager;
  return {
    nodeName,
    nodeId,
    version,
    containerdNamespace,
    insecure,
    baseUrl: options.settings.current.baseDomain,
    apiPin: await options.apiPin(),
    gossipAddress: formatHostPort(membership.self.address),
    gossipEncrypted: membership.isEncrypted,
    allowsOriginals: members.enrolled.isOpen,
    membersAlive: membership.serf.aliveCount - core.nodes().filter(({ life }) => life === "stale").length,
    cordoned: placement.local.isCordoned,
    clusterWorkloads: core.list().length,
    respawn: config.cluster.quorum,
    respawnsAll: options.settings.current.respawns,
    quorumMembers: core.headcount.known,
    quorumAlive: core.headcount.alive,
    containerdVersion: containerd.version,
    containerdSocket: containerd.socket,
    containerdPrivate: containerd.isPrivate,
    usernsObstacle: containerd.usernsObstacle,
    runtimeFailure: options.runtimeCheck.failure ??
      (triesContainer ? await options.trial.failure() : undefined),
    vcpusTotal: Math.floor(capacity.milliCpus / 1000),
    vcpusUsed: Math.ceil(usage.milliCpus / 1000),
    memoryTotalBytes: BigInt(capacity.memoryBytes),
    memoryUsedBytes: BigInt(usage.memoryBytes),
    workloads: usage.workloads,
  };
}
