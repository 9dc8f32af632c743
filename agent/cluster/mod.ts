import { setTimeout } from "node:timers/promises";
import type { ServiceImpl } from "@connectrpc/connect";
import { systemRandom } from "../../gossip/mod.ts";
import type { AuditService } from "../../proto/gen/hypercore/v1/audit_pb.ts";
import type { BackupService } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import type { BeaconService } from "../../proto/gen/hypercore/v1/beacon_pb.ts";
import type { CertificateService } from "../../proto/gen/hypercore/v1/certificate_pb.ts";
import type { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { FileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import type { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import type { OffsiteService } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import type { ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import type { SecretService } from "../../proto/gen/hypercore/v1/secret_pb.ts";
import type { StatsService } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import type { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import type { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { HOST_ARCHITECTURE } from "../../runtime/image/platform.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { type ClusterApps, startApps } from "../apps/mod.ts";
import type { BackupCustody } from "../backups/backup_custody.ts";
import type { Backups } from "../backups/backups.ts";
import type { InPlaceRestores } from "../backups/in_place_restores.ts";
import { nodeBackups } from "../backups/mod.ts";
import { ClusterBeacon } from "../beacon/mod.ts";
import { certificateService } from "../certificates/certificate_service.ts";
import { ClusterCertificates } from "../certificates/mod.ts";
import type { ClusterCalls } from "../forwarding/cluster_calls.ts";
import type { QueryAnswers } from "../forwarding/query_answers.ts";
import { ImageGarbage } from "../images/image_garbage.ts";
import type { ClusterFacts, ClusterServices } from "../images/image_service.ts";
import { dashboardService } from "../monitoring/dashboard_service.ts";
import { LocalMetrics } from "../monitoring/local_metrics.ts";
import { handOver } from "../moves/hand_over.ts";
import type { Mover } from "../moves/mover.ts";
import { ClusterEffects } from "../node/cluster_effects.ts";
import { forwardWorkloadEvents, receiveGossip } from "../node/cluster_gossip.ts";
import type { ClusterParts, SharedParts } from "../node/cluster_parts.ts";
import { clusterServices } from "../node/cluster_services.ts";
import { requiredImages } from "../node/in_use.ts";
import { type NodeOffsite, nodeOffsite } from "../offsite/mod.ts";
import type { ClusterPolicies } from "../placement/cluster_policies.ts";
import type { LocalNode } from "../placement/local_node.ts";
import type { Locks } from "../placement/locks.ts";
import { clusterPlacement } from "../placement/mod.ts";
import { VolumeMembers } from "../placement/volume_members.ts";
import type { JoinedProofs } from "../proof/mod.ts";
import type { PeerUpstream } from "../proxy/mod.ts";
import { joinRecords } from "../records/mod.ts";
import type { RecordSync } from "../records/record_sync.ts";
import type { RecordStore } from "../records/records.ts";
import { startScheduler } from "../schedules/mod.ts";
import type { Scheduler } from "../schedules/scheduler.ts";
import type { VolumeCluster } from "../volumes/volume_copies.ts";
import type { TransferPeers } from "../workloads/context.ts";
import type { RouteSet } from "../workloads/routes.ts";
import { ClusterEvents } from "./cluster_events.ts";
import { ClusterRoutes } from "./cluster_routes.ts";
import { ClusterView } from "./cluster_view.ts";
import { ClusterCore } from "./core/cluster_core.ts";
import { isForeign, TAG } from "./core/tags.ts";
import { CoreDriver } from "./core_driver.ts";
import { SerfMember } from "./serf_member.ts";
import { StateFetcher } from "./state_fetcher.ts";

/**
 * Maximum time to wait for the states of other nodes after the start, in milliseconds. After that, this node serves clients even if
 * the states are missing.
 */
export const MAX_JOIN_WAIT_MS = 5_000;
const JOIN_POLL_MS = 20;

/** This node as a member of its cluster. A composition root: only creates and connects components. */
export class Cluster implements ClusterServices, AsyncDisposable {
  readonly membership: SerfMember;
  readonly core: ClusterCore;
  readonly events: ClusterEvents;
  readonly view: ClusterView;
  readonly locks: Locks;
  readonly policies: ClusterPolicies;
  readonly calls: ClusterCalls;
  readonly workloads: ServiceImpl<typeof WorkloadService>;
  readonly admin: ServiceImpl<typeof ClusterAdminService>;
  readonly audits: ServiceImpl<typeof AuditService>;
  readonly volumeService: ServiceImpl<typeof VolumeService>;
  readonly files: ServiceImpl<typeof FileService>;
  readonly stats: ServiceImpl<typeof StatsService>;
  readonly backupService: ServiceImpl<typeof BackupService>;
  readonly offsiteService: ServiceImpl<typeof OffsiteService>;
  readonly scheduleService: ServiceImpl<typeof ScheduleService>;
  readonly secretService: ServiceImpl<typeof SecretService>;
  readonly lossService: ServiceImpl<typeof LossService>;
  readonly beacons: ServiceImpl<typeof BeaconService>;
  readonly dashboard: ReturnType<typeof dashboardService>;
  /** Backups of this node's volumes. */
  readonly backups: Backups;
  readonly backupCustody: BackupCustody;
  readonly inPlaceRestores: InPlaceRestores;
  readonly offsite: NodeOffsite;
  readonly imageGarbage: ImageGarbage;
  readonly proofs: JoinedProofs["service"];
  /** Answers queries of nodes that run the original Go implementation, and counts them for the metrics. */
  readonly queries: QueryAnswers;
  readonly recordSync: RecordSync;
  /** Client with which the source and target nodes of a move call each other to transfer the workload and its volumes. */
  readonly transfers: TransferPeers;
  readonly scheduler: Scheduler;
  readonly certificates: ClusterCertificates;
  readonly certificateService: ServiceImpl<typeof CertificateService>;
  readonly #parts: SharedParts;
  readonly #closing = new AbortController();
  readonly #local: LocalNode;
  readonly #mover: Mover;
  readonly #routes: ClusterRoutes;
  readonly #apps: ClusterApps;
  #last: AsyncDisposable | undefined;

  /** Starts gossip with the persisted state, and joins the cluster in the background. Throws an Error if the start fails. */
  static async open(parts: ClusterParts): Promise<Cluster> {
    const { config, nodeId, nodeName, network, durable, gossip, version } = parts;
    const membership = await SerfMember.open({
      name: nodeName,
      nodeId,
      bind: config.bind,
      advertise: config.advertise,
      profile: config.profile,
      tags: {
        ...config.tags,
        [TAG.arch]: HOST_ARCHITECTURE,
        [TAG.fingerprint]: network.fingerprint,
        ...(parts.hopPort !== undefined && { [TAG.hopPort]: String(parts.hopPort) }),
        ...(config.respawn && { [TAG.respawn]: "1" }),
        [TAG.voter]: parts.registers.voter.id,
        ...(parts.acme && { [TAG.certificates]: "1" }),
      },
      ...gossip,
      // The original proves no id, so that of a member must not admit it.
      isMember: (each) => isForeign(each) ? parts.enrolled.isOpen : parts.enrolled.isMember(each.id),
      mayShareName: () => parts.enrolled.mayShareName({ id: nodeId, name: nodeName }),
      transport: network.transport,
      metrics: parts.gossipMetrics,
      log: parts.log,
    });
    try {
      const core = new ClusterCore({
        node: {
          id: nodeId,
          name: nodeName,
          get ip() {
            return membership.self.address.host;
          },
        },
        agentVersion: version,
        incarnation: await durable.incarnation(Date.now()),
        isJoining: (config.joins.length > 0 || durable.hadPeers) && !parts.enrolled.isOnlyMember(nodeId),
        isOnlyMember: () => parts.enrolled.isOnlyMember(nodeId),
        random: systemRandom(),
        nowMs: Date.now(),
        respawn: config.respawn,
        respawnQuorum: config.quorum === "majority" ? "majority" : "none",
        awaited: await durable.takeLeftBehind(),
        tombstones: await durable.tombstones(),
        signer: parts.signer,
        verifier: parts.verifier,
        requests: parts.requestRecords,
        recordsDigest: () => parts.records.table.digest,
      });
      return new Cluster(parts, { membership, core });
    } catch (error) {
      await membership[Symbol.asyncDispose]();
      throw error;
    }
  }

  private constructor(parts: ClusterParts, own: { membership: SerfMember; core: ClusterCore }) {
    const shared = this.#parts = shareParts(parts, { ...own, signal: this.#closing.signal });
    const { membership, core, events, view, driver, network } = shared;
    const beacon = new ClusterBeacon(shared);
    const backups = nodeBackups(shared);
    const recordSync = this.recordSync = joinRecords(shared);
    const placement = clusterPlacement(shared, { backups, recordSync });
    const replicasChanged = (application: string) => this.#apps.watcher.replicasChanged(application);
    driver.performWith(
      new ClusterEffects({ ...shared, ...placement, beacon, recordSync, replicasChanged }).perform,
    );
    const certificates = this.certificates = new ClusterCertificates(shared, { ...placement, recordSync });
    this.certificateService = certificateService(certificates);
    const offsite = this.offsite = nodeOffsite(shared, { placer: placement.placer, recordSync });
    const services = clusterServices(shared, {
      placement,
      beacon,
      backups,
      offsite,
      recordSync,
      certificates,
    });
    const { placer } = placement;
    const { calls } = services;
    this.scheduler = startScheduler(shared, { placer, calls, recordSync });
    this.#apps = startApps(shared, { placement, calls, recordSync, backups });
    this.membership = membership;
    this.core = core;
    this.events = events;
    this.view = view;
    this.locks = placement.locks;
    this.policies = placement.policies;
    this.transfers = placement.transfers;
    this.calls = calls;
    this.workloads = services.workloads;
    this.admin = services.admin;
    this.audits = services.audits;
    this.volumeService = services.volumes;
    this.files = services.files;
    this.stats = services.stats;
    this.backupService = services.backupService;
    this.offsiteService = services.offsiteService;
    this.backups = backups.backups;
    this.backupCustody = backups.custody;
    this.inPlaceRestores = backups.inPlace;
    const required = () => requiredImages(shared);
    this.imageGarbage = new ImageGarbage({ ...shared, required, nowMs: Date.now });
    shared.images.whenFull?.((bytes) => this.imageGarbage.collect(bytes));
    this.scheduleService = services.schedules;
    this.secretService = services.secretService;
    this.lossService = services.lossService;
    this.beacons = beacon.service;
    this.dashboard = dashboardService(shared);
    this.proofs = beacon.proofs.service;
    this.queries = services.answers;
    this.#local = placement.local;
    this.#mover = placement.mover;
    this.#routes = new ClusterRoutes(shared);
    network.resolveWith((id) => shared.enrolled.isMember(id) ? membership.locate(id) : undefined);
    receiveGossip(shared, { ...services, routes: this.#routes, recordSync });
    void forwardWorkloadEvents(shared);
    beacon.connect();
    this.localChanged();
    this.#closing.signal.addEventListener("abort", shared.enrolled.listen(() => membership.membersChanged()));
    this.#apps.watcher.start();
    // The state of a workload tells whether its volumes were restored.
    const volumeChanged = ({ holder }: { holder: string }) => holder === parts.nodeId && this.localChanged();
    this.#closing.signal.addEventListener("abort", shared.volumeRecords.listen(volumeChanged));
    membership.keepJoining(parts.config.joins);
  }

  /** Publishes this node's state after a change. Calls in the same tick of the event loop are coalesced. */
  localChanged(): void {
    this.#local.changed();
  }

  /**
   * Resolves once this node has received the states and records of the other nodes, after {@linkcode MAX_JOIN_WAIT_MS} at the
   * latest. Resolves immediately if there are no nodes to join. Rejects if `signal` aborts.
   */
  async joined(signal: AbortSignal): Promise<void> {
    if (this.#parts.config.joins.length === 0 && this.membership.serf.formerMembers === 0) return;
    const endMs = performance.now() + MAX_JOIN_WAIT_MS;
    while ((!this.core.hasJoined || this.recordSync.isBehind) && performance.now() < endMs) {
      await setTimeout(JOIN_POLL_MS, undefined, { signal });
    }
  }

  /**
   * Cluster information for the management of this node's volumes, for example whether another member has a volume with the same
   * name.
   */
  get volumes(): VolumeCluster {
    return new VolumeMembers({ ...this.#parts, recordSync: this.recordSync });
  }

  /** Returns the services that a replica's service depends on, directly or indirectly. */
  dependenciesOf(replica: { application: string; service: string }) {
    return this.#parts.apps.dependenciesOf(replica);
  }

  /** Returns the services that share volumes with a replica. */
  groupOf(replica: { application: string; service: string; slotId: string }) {
    return this.#parts.apps.groupOf(replica);
  }

  get appService(): ClusterApps["service"] {
    return this.#apps.service;
  }

  /** This node's copy of the records that are replicated to all members. */
  get records(): RecordStore {
    return this.#parts.records;
  }

  /** Whether this node is cordoned, which means that it accepts no new workloads. */
  get isCordoned(): boolean {
    return this.#local.isCordoned;
  }

  /** Moves workloads to other nodes because this machine shuts down; see {@linkcode handOver}. */
  handOver(): Promise<void> {
    return handOver({ ...this.#parts, local: this.#local, mover: this.#mover });
  }

  /** Registers a resource to dispose after all others. */
  closeLast(resource: AsyncDisposable): void {
    this.#last = resource;
  }

  /**
   * Leaves the cluster, so that other nodes withdraw their routes to this one, and releases all resources.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    const { membership, driver, network, durable, records, requestRecords, log } = this.#parts;
    await this.inPlaceRestores[Symbol.asyncDispose]();
    await this.offsite[Symbol.asyncDispose]();
    await this.backups[Symbol.asyncDispose]();
    await this.backupCustody[Symbol.asyncDispose]();
    await this.#parts.volumes[Symbol.asyncDispose]();
    await Promise.all([requestRecords.leave(), durable.saveLeftBehind(this.core.leftBehind)]).catch(
      (error) => {
        log.warn("cannot record that this node leaves", { reason: reasonOf(error) });
      },
    );
    if (membership.serf.aliveCount > 1) await membership.leave();
    this.#closing.abort();
    driver[Symbol.dispose]();
    this.recordSync[Symbol.dispose]();
    this.scheduler[Symbol.dispose]();
    this.#parts.metrics[Symbol.dispose]();
    this.#apps.controller[Symbol.dispose]();
    this.certificates[Symbol.dispose]();
    await network.closeCalls();
    await membership[Symbol.asyncDispose]();
    await durable.flush();
    await records[Symbol.asyncDispose]();
    await this.#last?.[Symbol.asyncDispose]();
  }

  /** Fetches the current state of a node. Called when a hop fails because the route to the node is stale. */
  routeIsStale(nodeId: string): void {
    void this.#parts.states.fetch({ nodeId });
  }

  /** Returns the proxy of another node as an upstream; undefined if that proxy accepts no hops. */
  peer(nodeId: string): PeerUpstream | undefined {
    return this.#routes.peer(nodeId);
  }

  /** Returns the proxy's routes to the workloads of all nodes. `own` are the routes to this node's workloads. */
  routes(own: RouteSet): RouteSet {
    return this.certificates.complete(this.#routes.table(own));
  }

  /** Returns the cluster information that `hypercore info` shows. */
  facts(): ClusterFacts {
    const { alive, known } = this.core.headcount;
    const { host, port } = this.membership.self.address;
    return {
      gossipAddress: host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`,
      gossipEncrypted: this.membership.isEncrypted,
      allowsOriginals: this.#parts.enrolled.isOpen,
      membersAlive: this.membership.serf.aliveCount,
      cordoned: this.isCordoned,
      clusterWorkloads: this.core.list().length,
      respawn: this.#parts.config.quorum,
      respawnsAll: this.#parts.config.respawn,
      quorumMembers: known,
      quorumAlive: alive,
    };
  }
}

/** Creates the objects that the components of a {@linkcode Cluster} share. */
function shareParts(
  parts: ClusterParts,
  own: { membership: SerfMember; core: ClusterCore; signal: AbortSignal },
): SharedParts {
  const { core, signal } = own;
  const driver = new CoreDriver(core);
  return {
    ...parts,
    ...own,
    driver,
    view: new ClusterView(core, (id) => parts.manager.find(id)?.proof),
    states: new StateFetcher({ core, driver, network: parts.network, signal }),
    events: new ClusterEvents(Date.now),
    metrics: new LocalMetrics({ ...parts, core }),
    random: systemRandom(),
  };
}
