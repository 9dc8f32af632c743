import type { ConnectRouter, HandlerContext, ServiceImpl } from "@connectrpc/connect";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { AuditService } from "../../proto/gen/hypercore/v1/audit_pb.ts";
import { BackupService } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import { BeaconService } from "../../proto/gen/hypercore/v1/beacon_pb.ts";
import { CertificateService } from "../../proto/gen/hypercore/v1/certificate_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { DashboardService } from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { FileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import { IdentityService } from "../../proto/gen/hypercore/v1/identity_pb.ts";
import { ImageService } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { NodeService } from "../../proto/gen/hypercore/v1/node_pb.ts";
import { OffsiteService } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { PolicyService } from "../../proto/gen/hypercore/v1/policy_pb.ts";
import { ProofService } from "../../proto/gen/hypercore/v1/proof_pb.ts";
import { ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { SecretService } from "../../proto/gen/hypercore/v1/secret_pb.ts";
import { StatsService } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import { Slots } from "../../runtime/lib/locks.ts";
import type { ApiKey } from "../api/tls/api_key.ts";
import type { RotatableIdentity } from "../beacon/identity_file.ts";
import { identityService } from "../beacon/identity_service.ts";
import type { ClusterCalls } from "../forwarding/cluster_calls.ts";
import { policyService, type PolicyServiceOptions } from "../policy/policy_service.ts";
import { clientName, slotHolder } from "../rpc/principal.ts";
import { streamProgress } from "../rpc/progress.ts";
import { parseImage } from "../spec/mod.ts";
import { imageMessage, pullProgress } from "../workloads/convert.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { SharedImages } from "./shared_images.ts";

/** Image operations for clients. */
export type ClientImages = Pick<SharedImages, "pull" | "load" | "findBlobs" | "list" | "remove">;

/** Maximum number of concurrent image transfers by clients. */
export const MAX_IMAGE_TRANSFERS = 16;

/** Constant properties of a node. */
export interface NodeInfo {
  nodeName: string;
  nodeId: string;
  version: string;
  containerdNamespace: string;
  insecure: boolean;
  baseUrl: string;
}

/** API services and operations that cover the whole cluster. Optional ones are absent only in tests. */
export interface ClusterServices {
  readonly calls: Pick<ClusterCalls, "spawn" | "stop" | "list" | "logs">;
  /** Implemented by `workload_forwarding.ts`. */
  readonly workloads: ServiceImpl<typeof WorkloadService>;
  readonly admin: ServiceImpl<typeof ClusterAdminService>;
  readonly audits: ServiceImpl<typeof AuditService>;
  readonly volumeService?: ServiceImpl<typeof VolumeService>;
  readonly files?: ServiceImpl<typeof FileService>;
  readonly stats?: ServiceImpl<typeof StatsService>;
  readonly backupService?: ServiceImpl<typeof BackupService>;
  readonly offsiteService?: ServiceImpl<typeof OffsiteService>;
  readonly scheduleService?: ServiceImpl<typeof ScheduleService>;
  readonly secretService?: ServiceImpl<typeof SecretService>;
  readonly appService?: ServiceImpl<typeof AppService>;
  readonly lossService?: ServiceImpl<typeof LossService>;
  readonly certificateService?: ServiceImpl<typeof CertificateService>;
  readonly beacons?: ServiceImpl<typeof BeaconService>;
  readonly dashboard?: Omit<ServiceImpl<typeof DashboardService>, "createLogin">;
  /** Returns this node's view of the cluster for `NodeService.info`. */
  facts(): ClusterFacts;
  /** Announces a change of this node's state to the other members. */
  localChanged(): void;
}

/** A node's view of the cluster. */
export interface ClusterFacts {
  gossipAddress: string;
  gossipEncrypted: boolean;
  /**
   * Whether unauthenticated gossip messages can start and stop workloads. Nodes that run the original Go implementation send such
   * messages.
   */
  allowsOriginals: boolean;
  membersAlive: number;
  cordoned: boolean;
  clusterWorkloads: number;
  /** When workloads of failed nodes are rescheduled: "majority" (only with quorum) or "any" (also without quorum). */
  respawn: string;
  /** Whether standalone workloads are rescheduled, and not only replicas of applications. */
  respawnsAll: boolean;
  /** Number of agents that count toward the quorum. */
  quorumMembers: number;
  /** Number of agents that count toward the quorum and are reachable. */
  quorumAlive: number;
}

/** Dependencies of {@linkcode routes}. */
export interface ServiceOptions {
  cluster: ClusterServices;
  manager: WorkloadManager;
  engine: ContainerEngine;
  /** `failure` is the reason why this node cannot start containers. */
  runtimeCheck?: { readonly failure: string | undefined };
  images: ClientImages;
  identity: RotatableIdentity;
  proofs: ServiceImpl<typeof ProofService>;
  tokens: ServiceImpl<typeof TokenService>;
  /** Key of the API's self-signed certificate; absent if the operator provides the certificate or the API uses no TLS. */
  apiKey?: Pick<ApiKey, "pin">;
  /** Creates a one-time login code for a link to the dashboard. Absent only in tests. */
  createLogin?: ServiceImpl<typeof DashboardService>["createLogin"];
  facts: NodeInfo;
  /** Absent only in tests. */
  policy?: PolicyServiceOptions;
}

/** Returns a function that registers all services of the API port. */
export function routes(options: ServiceOptions): (router: ConnectRouter) => void {
  return (router) => {
    const { cluster } = options;
    router.service(ClusterService, clusterService(cluster.calls));
    router.service(WorkloadService, cluster.workloads);
    router.service(ClusterAdminService, cluster.admin);
    router.service(AuditService, cluster.audits);
    if (cluster.volumeService !== undefined) router.service(VolumeService, cluster.volumeService);
    if (cluster.files !== undefined) router.service(FileService, cluster.files);
    if (cluster.stats !== undefined) router.service(StatsService, cluster.stats);
    if (cluster.backupService !== undefined) router.service(BackupService, cluster.backupService);
    if (cluster.offsiteService !== undefined) router.service(OffsiteService, cluster.offsiteService);
    if (cluster.scheduleService !== undefined) router.service(ScheduleService, cluster.scheduleService);
    if (cluster.secretService !== undefined) router.service(SecretService, cluster.secretService);
    if (cluster.appService !== undefined) router.service(AppService, cluster.appService);
    if (cluster.lossService !== undefined) router.service(LossService, cluster.lossService);
    if (cluster.certificateService !== undefined) {
      router.service(CertificateService, cluster.certificateService);
    }
    if (cluster.beacons !== undefined) router.service(BeaconService, cluster.beacons);
    const { createLogin } = options;
    if (cluster.dashboard !== undefined && createLogin !== undefined) {
      router.service(DashboardService, { ...cluster.dashboard, createLogin });
    }
    router.service(ImageService, imageService(options.images));
    router.service(NodeService, nodeService(options));
    if (options.policy !== undefined) router.service(PolicyService, policyService(options.policy));
    router.service(ProofService, options.proofs);
    router.service(TokenService, options.tokens);
    router.service(
      IdentityService,
      identityService(options.identity, {
        nodeName: options.facts.nodeName,
        onRotated: () => cluster.localChanged(),
      }),
    );
  };
}

function clusterService(api: ClusterServices["calls"]): ServiceImpl<typeof ClusterService> {
  return {
    spawn: (request, context) => api.spawn(request, { signal: context.signal, by: clientName(context) }),
    stop: ({ id, graceMs, removeVolumes }, context) =>
      api.stop(id, { graceMs, removeVolumes, by: clientName(context) }),
    list: () => api.list(),
    async logs({ id, tail }, { signal }) {
      return { logs: await api.logs(id, { tail: tail || undefined, signal }) };
    },
  };
}

function imageService(images: ClientImages): ServiceImpl<typeof ImageService> {
  const transfers = new Slots("image transfers", MAX_IMAGE_TRANSFERS);
  return {
    async *pull({ imageRef }, context: HandlerContext) {
      using _slot = transfers.take(slotHolder(context));
      const { signal } = context;
      const ref = parseImage(imageRef);
      const events = streamProgress(({ onPull }) => images.pull(ref, { signal, onProgress: onPull }));
      for await (const event of events) {
        if (event.case === "pull") yield { event: { case: "progress", value: pullProgress(event.value) } };
        if (event.case === "result") yield { event: { case: "image", value: imageMessage(event.value) } };
      }
    },
    async load(requests, context) {
      using _slot = transfers.take(slotHolder(context));
      const { signal } = context;
      const messages = requests[Symbol.asyncIterator]();
      const first = await messages.next();
      const name = first.done || first.value.name === "" ? undefined : parseImage(first.value.name);
      const loaded = await images.load(archive(first, messages), { name, signal });
      return { images: loaded.map(imageMessage) };
    },
    async findBlobs({ digests }, { signal }) {
      return { digests: await images.findBlobs(digests, signal) };
    },
    async listImages(_request, { signal }) {
      return { images: (await images.list(signal)).map(imageMessage) };
    },
    async removeImage({ imageRef }, { signal }) {
      await images.remove(parseImage(imageRef), signal);
      return {};
    },
  };
}

async function* archive<T extends { data: Uint8Array }>(
  first: IteratorResult<T>,
  messages: AsyncIterator<T>,
): AsyncGenerator<Uint8Array> {
  try {
    for (let next = first; !next.done; next = await messages.next()) yield next.value.data;
  } finally {
    await messages.return?.();
  }
}

function nodeService(
  { engine, runtimeCheck, manager, cluster, apiKey, facts }: ServiceOptions,
): ServiceImpl<typeof NodeService> {
  return {
    async info() {
      const { version, socket, isPrivate, usernsObstacle } = await engine.health();
      const { capacity, usage } = manager;
      return {
        ...facts,
        ...cluster.facts(),
        apiPin: await apiKey?.pin(),
        containerdVersion: version,
        containerdSocket: socket,
        containerdPrivate: isPrivate,
        usernsObstacle,
        runtimeFailure: runtimeCheck?.failure,
        vcpusTotal: Math.floor(capacity.milliCpus / 1000),
        vcpusUsed: Math.ceil(usage.milliCpus / 1000),
        memoryTotalBytes: BigInt(capacity.memoryBytes),
        memoryUsedBytes: BigInt(usage.memoryBytes),
        workloads: usage.workloads,
      };
    },
  };
}
