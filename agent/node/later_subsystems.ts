/**
 * Calls from a subsystem to one that opens after it. Workloads run before the node has a cluster, so the lower
 * subsystems see the higher ones through three interfaces, each of which is absent until it is open.
 */

import { untilAborted } from "../../runtime/lib/async.ts";
import type { DiskLevels, Reclaim } from "../../runtime/kernel/disk_level.ts";
import type { Subnets } from "../cluster/subnets/mod.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Api } from "../api/mod.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import { type OwnRoutes, type RouteUpdate, withoutCluster } from "../cluster/core/routing/route_set.ts";
import type { PrivateNetworks } from "../network/discovery/private_networks.ts";
import type { NetworkSubsystem } from "../network/mod.ts";
import type { Apps } from "../apps/mod.ts";
import type { Previews } from "../sandboxes/mod.ts";
import type { SchedulingSubsystem } from "../scheduling/mod.ts";
import { mayNeedLease } from "../scheduling/workers/single_workers.ts";
import type { StorageOptions, StorageSubsystem } from "../storage/mod.ts";
import type { Candidate } from "../trust/policy/candidates.ts";
import { requireOpen } from "../subsystem.ts";
import type { WorkloadApps, WorkloadCluster } from "../workloads/context.ts";
import type { Workload } from "../workloads/workload.ts";
import type { openOperations } from "../operations/mod.ts";

export interface LaterCluster extends WorkloadCluster {
  subnets: Pick<Subnets, "isAddressOf" | "claimed">;
  /** Returns the port for requests from the proxies of other nodes. */
  hopPort(): number | undefined;
  /** Adds the routes to the workloads of other nodes. */
  routes: NetworkSubsystem["routes"];
  /** Returns the nodes that policies evaluate. */
  candidates(): readonly Candidate[];
  /** Publishes this node's state. */
  publish(): void;
}

export interface LaterApps extends WorkloadApps {
  grantsOf(application: string): readonly string[];
}

export interface LaterStorage {
  checkPlatform(request: VmSpawnRequest): Promise<void>;
  reclaim: Reclaim;
  reclaimIfLow(levels: DiskLevels): boolean;
}

/** The subsystems that can open only once the node has a cluster. */
export interface ClusterSubsystems {
  cluster: ClusterSubsystem;
  network: NetworkSubsystem;
  storage: StorageSubsystem;
  scheduling: SchedulingSubsystem;
  apps: Apps;
  operations: ReturnType<typeof openOperations>;
}

/** What is open so far. Each subsystem declares the part that it needs in its `later` option. */
export class LaterSubsystems {
  cluster?: LaterCluster;
  apps?: LaterApps;
  storage?: LaterStorage;
  scopeRoom?: StorageSubsystem["scopeDisks"];
  #workers?: SchedulingSubsystem["workers"];
  discovery?: PrivateNetworks;
  previews?: Pick<Previews, "takeChanges">;
  api?: Promise<Api>;
  /** The tags that the API adds to this node's published state once it listens. */
  apiTags: Api["tags"] = {};
  /** Whether the proxy serves clients. During startup its routes are incomplete, so it serves only other nodes. */
  isServing = false;
  /** Resolves once the node has joined the cluster and knows which subnets the other nodes have claimed. */
  readonly subnets = Promise.withResolvers<Pick<Subnets, "claimFurther">>();
  /** Resolves once the node has joined the cluster, and so has the current records of applications. */
  readonly joined = Promise.withResolvers<void>();
  readonly #start = Promise.withResolvers<void>();
  /**
   * Resolves once the node serves clients and its API. Per-workload work that is not urgent waits for this
   * promise.
   */
  readonly started = this.#start.promise;
  readonly endStart = () => this.#start.resolve();

  /** Makes the three interfaces present. */
  open(
    { cluster, network, storage, scheduling: { placement, transfers, workers }, apps }: ClusterSubsystems,
  ): void {
    const { store } = apps;
    this.#workers = workers;
    this.scopeRoom = storage.scopeDisks;
    this.cluster = {
      conditions: () => cluster.core.barringConditions,
      addressSupply: () => cluster.subnets.supply,
      isReplaced: (id) => cluster.core.isReplaced(id),
      transfers: transfers.calls,
      shareWriters: placement.shareWriters,
      subnets: cluster.subnets,
      hopPort: () => cluster.hop.port,
      routes: (own) => network.routes(own),
      candidates: () => placement.policies.candidates(),
      publish: () => placement.local.changed(),
    };
    this.apps = {
      dependenciesOf: (replica) => store.dependenciesOf(replica),
      groupOf: (replica) => store.groupOf(replica),
      isRemoving: ({ application }) => store.record(application)?.isRemoving === true,
      isRollingOut: (id, replica) => store.isRollingOut(id, replica),
      currentFiles: apps.currentFiles,
      containmentOf: (request, options) => network.containment.of(request, options),
      grantsOf: (application) => store.directories.get(application).grants,
    };
    this.storage = {
      checkPlatform: (request) => storage.platforms.check(request),
      reclaim: (disk, bytes) => storage.garbage.reclaim(disk, bytes),
      reclaimIfLow: (levels) => storage.garbage.reclaimIfLow(levels),
    };
  }

  /** Publishes this node's state, and notifies the DNS server that the workloads have changed. */
  readonly onChange = () => {
    this.discovery?.workloadsChanged();
    this.cluster?.publish();
  };
  /**
   * Claims an additional subnet, waiting until the node has joined the cluster. After a subnet change, more
   * workloads may start than fit into the node's first subnet.
   */
  readonly claimSubnet = async () => await (await this.subnets.promise).claimFurther();
  readonly areNetworksReady = () => this.discovery?.isReady === true;
  readonly grantsOf = async (application: string, signal: AbortSignal) => {
    await untilAborted(this.joined.promise, signal);
    return requireOpen(this.apps, "applications").grantsOf(application);
  };
  readonly requireLease = async (workload: Workload, signal: AbortSignal) => {
    if (!mayNeedLease(workload)) return;
    await untilAborted(this.joined.promise, signal);
    await this.#workers?.require(workload, signal);
  };
  readonly routes = (own: OwnRoutes): RouteUpdate => {
    const update = this.cluster?.routes(own) ?? withoutCluster(own);
    const changes = new Map([...update.changes, ...this.previews?.takeChanges() ?? []]);
    return { ...update, changes, isInternal: !this.isServing };
  };
}

/**
 * Returns the calls from the storage subsystem to those above it. They all open in one turn of the event loop,
 * so `opened` is complete before the first call.
 */
export function callsOfStorage(opened: () => ClusterSubsystems): Omit<StorageOptions["later"], "onChange"> {
  const offsite = () => opened().operations.offsite;
  return {
    scopesOf: (workload) => opened().apps.replicaBackups.scopesOf(workload),
    contextsOf: (names) => opened().apps.restorePoints.contextsOf(names),
    move: (id, signal) => opened().scheduling.moves.failingVolumes.move(id, signal),
    eligibility: {
      ofGroup: (members, asked) => opened().scheduling.placement.eligibility.ofGroup(members, asked),
    },
    offsite: {
      listBackups: (signal, scope) => offsite().listBackups(signal, scope),
      backUpFor: (scope, signal) => opened().operations.tenantBackups.backUp(scope, signal),
      readContexts: (id, signal) => offsite().readContexts(id, signal),
      openBackup: (volume, choice) => offsite().openBackup(volume, choice),
    },
    offsiteTimes: () => offsite().state()?.volumes,
  };
}
