import { untilAborted } from "../../runtime/lib/async.ts";
import type { DiskLevels, Reclaim } from "../../runtime/kernel/disk_level.ts";
import type { Subnets } from "../cluster/subnets/mod.ts";
import type { HandlerContext } from "@connectrpc/connect";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Api } from "../api/mod.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import { type OwnRoutes, type RouteUpdate, withoutCluster } from "../cluster/core/routing/route_set.ts";
import type { SerfMember } from "../cluster/state/serf_member.ts";
import type { PrivateNetworks } from "../network/discovery/private_networks.ts";
import type { NetworkSubsystem } from "../network/mod.ts";
import type { AppStore } from "../apps/store/app_store.ts";
import type { Apps } from "../apps/mod.ts";
import type { SchedulingSubsystem } from "../scheduling/mod.ts";
import { ownCandidate } from "../scheduling/placement/mod.ts";
import type { ReplicaSpec } from "../spec/mod.ts";
import type { OffsiteBackups } from "../storage/backups/restorer.ts";
import type { GroupEligibility } from "../storage/mirrors/eligible_nodes.ts";
import type { StorageSubsystem } from "../storage/mod.ts";
import type { NodeBeacon } from "../trust/beacon/node_beacon.ts";
import type { Candidate } from "../trust/policy/candidates.ts";
import type { NodeContext } from "../subsystem.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { Workload } from "../workloads/workload.ts";

/** The subsystems that can open only once the node has a cluster. */
interface ClusterSubsystems {
  cluster: ClusterSubsystem;
  network: NetworkSubsystem;
  storage: StorageSubsystem;
  scheduling: SchedulingSubsystem;
  apps: Apps;
  operations: {
    offsite: Omit<OffsiteBackups, "backUpFor"> & {
      state(): { volumes: ReadonlyMap<string, number> } | undefined;
    };
    tenantBackups: { backUp: OffsiteBackups["backUpFor"] };
  };
}

/**
 * Late-bound calls from a subsystem to one that opens after it. Each subsystem declares the calls that it
 * needs in its `later` option. `startNode` adds each subsystem to {@linkcode opened} as it opens.
 */
export class LaterSubsystems {
  readonly opened: {
    manager?: WorkloadManager;
    discovery?: PrivateNetworks;
    subsystems?: ClusterSubsystems;
    api?: Promise<Api>;
    apiTags?: Api["tags"];
  } = {};
  /** Whether the proxy serves clients. During startup its routes are incomplete, so it serves only other nodes. */
  isServing = false;
  /** Resolves once the node has joined the cluster and knows which subnets the other nodes have claimed. */
  readonly subnets = Promise.withResolvers<Pick<Subnets, "claimFurther">>();
  /** Resolves once the node has joined the cluster, and so has the current records of applications. */
  readonly joined = Promise.withResolvers<void>();
  readonly #node: NodeContext;
  readonly #start = Promise.withResolvers<void>();
  /**
   * Resolves once the node serves clients and its API. Per-workload work that is not urgent waits for this
   * promise.
   */
  readonly started = this.#start.promise;
  readonly endStart = () => this.#start.resolve();

  constructor(node: NodeContext) {
    this.#node = node;
  }

  // Workloads already run before the cluster's subsystems have opened. The following callbacks therefore also
  // work while those subsystems are missing.

  /** Publishes this node's state, and notifies the DNS server that the workloads have changed. */
  readonly onChange = () => {
    this.opened.discovery?.workloadsChanged();
    this.opened.subsystems?.scheduling.placement.local.changed();
  };
  readonly conditions = () => this.opened.subsystems?.cluster.core.barringConditions ?? [];
  readonly addressSupply = () => this.opened.subsystems?.cluster.subnets.supply;
  /**
   * Claims an additional subnet, waiting until the node has joined the cluster. After a subnet change, more
   * workloads may start than fit into the node's first subnet.
   */
  readonly claimSubnet = async () => await (await this.subnets.promise).claimFurther();
  readonly checkPlatform = async (request: VmSpawnRequest) =>
    await this.opened.subsystems?.storage.platforms.check(request);
  readonly reclaim: Reclaim = async (disk, bytes) =>
    await this.opened.subsystems?.storage.garbage.reclaim(disk, bytes);
  readonly reclaimIfLow = (levels: DiskLevels) =>
    this.opened.subsystems?.storage.garbage.reclaimIfLow(levels) ?? false;
  readonly apiTags = () => this.opened.apiTags ?? {};
  readonly hopPort = () => this.opened.subsystems?.cluster.hop.port;
  readonly transfers = () => this.opened.subsystems?.scheduling.transfers.calls;
  readonly shareWriters = () => this.opened.subsystems?.scheduling.placement.shareWriters;
  readonly dependenciesOf = (replica: ReplicaSpec) => this.#apps?.dependenciesOf(replica);
  readonly areNetworksReady = () => this.opened.discovery?.isReady ?? false;
  readonly isReplaced = (id: string) => this.opened.subsystems?.cluster.core.isReplaced(id) ?? false;
  readonly groupOf = (replica: ReplicaSpec) => this.#apps?.groupOf(replica);
  readonly isRollingOut: AppStore["isRollingOut"] = (id, replica) =>
    this.#apps?.isRollingOut(id, replica) ?? false;
  readonly grantsOf = async (application: string, signal: AbortSignal) => {
    await untilAborted(this.joined.promise, signal);
    return this.#apps!.directories.get(application).grants;
  };
  readonly hasRollout = () => this.#apps?.hasRollout ?? false;
  readonly isHome = () =>
    this.opened.subsystems?.storage.registers.records.homes.nodeIds().has(this.#node.nodeId) ?? false;
  readonly isRemoving = ({ application }: ReplicaSpec) =>
    this.#apps?.record(application)?.isRemoving === true;
  readonly routes = (own: OwnRoutes): RouteUpdate => ({
    ...(this.opened.subsystems?.network.routes(own) ?? withoutCluster(own)),
    isInternal: !this.isServing,
  });

  candidates(beacon: NodeBeacon): readonly Candidate[] {
    const { config, nodeId } = this.#node;
    return this.opened.subsystems?.scheduling.placement.policies.candidates() ??
      [ownCandidate({ config, nodeId, manager: this.manager, beacon, isCordoned: false })];
  }

  // The following calls throw if their subsystem is not open yet, which would be a bug.

  readonly isAddressOf = (nodeId: string, address: string) =>
    this.#require("subsystems").cluster.subnets.isAddressOf(nodeId, address);
  readonly nodeSubnets = () => this.#require("subsystems").cluster.subnets.claimed;
  readonly scopesOf = (workload: Workload) =>
    this.#require("subsystems").apps.replicaBackups.scopesOf(workload);
  readonly contextsOf = (names: readonly string[]) =>
    this.#require("subsystems").apps.restorePoints.contextsOf(names);
  readonly move = (id: string, signal: AbortSignal) =>
    this.#require("subsystems").scheduling.moves.failingVolumes.move(id, signal);
  readonly eligibility: GroupEligibility = {
    ofGroup: (members, asked) =>
      this.#require("subsystems").scheduling.placement.eligibility.ofGroup(members, asked),
  };
  readonly offsite: OffsiteBackups = {
    listBackups: (signal, scope) => this.#require("subsystems").operations.offsite.listBackups(signal, scope),
    backUpFor: (scope, signal) => this.#require("subsystems").operations.tenantBackups.backUp(scope, signal),
    readContexts: (id, signal) => this.#require("subsystems").operations.offsite.readContexts(id, signal),
    openBackup: (volume, choice) => this.#require("subsystems").operations.offsite.openBackup(volume, choice),
  };
  readonly offsiteTimes = () => this.opened.subsystems?.operations.offsite.state()?.volumes;
  readonly apiPin = async () => await (await this.#require("api")).pin();
  readonly createLogin = async (_request: unknown, context: HandlerContext) =>
    (await this.#require("api")).createLogin(context);

  get manager(): WorkloadManager {
    return this.#require("manager");
  }

  get membership(): SerfMember {
    return this.#require("subsystems").cluster.membership;
  }

  get #apps(): AppStore | undefined {
    return this.opened.subsystems?.apps.store;
  }

  #require<Name extends keyof LaterSubsystems["opened"]>(name: Name) {
    const part = this.opened[name];
    if (part === undefined) throw new Error(`Cannot use the node's ${name} this early in its start`);
    return part;
  }
}
