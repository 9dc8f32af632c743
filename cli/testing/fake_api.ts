import type { AddressInfo } from "node:net";
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { connectNodeAdapter } from "@connectrpc/connect-node";
import { translateErrors } from "../../agent/rpc/errors.ts";
import http2 from "../../runtime/deno/http2.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { AuditService } from "../../proto/gen/hypercore/v1/audit_pb.ts";
import { BeaconService } from "../../proto/gen/hypercore/v1/beacon_pb.ts";
import { BackupFileService } from "../../proto/gen/hypercore/v1/backup_files_pb.ts";
import { FileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import { IdentityService } from "../../proto/gen/hypercore/v1/identity_pb.ts";
import { HistoryService } from "../../proto/gen/hypercore/v1/history_pb.ts";
import { ImageService } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { LogService } from "../../proto/gen/hypercore/v1/log_pb.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { NodeService } from "../../proto/gen/hypercore/v1/node_pb.ts";
import { ProofService } from "../../proto/gen/hypercore/v1/proof_pb.ts";
import { PolicyService } from "../../proto/gen/hypercore/v1/policy_pb.ts";
import { StatsService } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { BackupService } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import { PreviewService } from "../../proto/gen/hypercore/v1/preview_pb.ts";
import { SecretService } from "../../proto/gen/hypercore/v1/secret_pb.ts";
import { RemovalService } from "../../proto/gen/hypercore/v1/removal_pb.ts";
import { ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";

/** Handlers of a fake agent. By default it has no applications and no findings; other calls fail with `unimplemented`. */
export interface FakeApi {
  token?: string;
  cluster?: Partial<ServiceImpl<typeof ClusterService>>;
  workloads?: Partial<ServiceImpl<typeof WorkloadService>>;
  logs?: Partial<ServiceImpl<typeof LogService>>;
  images?: Partial<ServiceImpl<typeof ImageService>>;
  admin?: Partial<ServiceImpl<typeof ClusterAdminService>>;
  node?: Partial<ServiceImpl<typeof NodeService>>;
  identity?: Partial<ServiceImpl<typeof IdentityService>>;
  beacons?: Partial<ServiceImpl<typeof BeaconService>>;
  proofs?: Partial<ServiceImpl<typeof ProofService>>;
  policies?: Partial<ServiceImpl<typeof PolicyService>>;
  audits?: Partial<ServiceImpl<typeof AuditService>>;
  tokens?: Partial<ServiceImpl<typeof TokenService>>;
  previews?: Partial<ServiceImpl<typeof PreviewService>>;
  volumes?: Partial<ServiceImpl<typeof VolumeService>>;
  stats?: Partial<ServiceImpl<typeof StatsService>>;
  backups?: Partial<ServiceImpl<typeof BackupService>>;
  backupFiles?: Partial<ServiceImpl<typeof BackupFileService>>;
  files?: Partial<ServiceImpl<typeof FileService>>;
  schedules?: Partial<ServiceImpl<typeof ScheduleService>>;
  apps?: Partial<ServiceImpl<typeof AppService>>;
  loss?: Partial<ServiceImpl<typeof LossService>>;
  removal?: Partial<ServiceImpl<typeof RemovalService>>;
  secrets?: Partial<ServiceImpl<typeof SecretService>>;
}

/** Serves the API on a free loopback port until disposed of. */
export async function serveFakeApi(fake: FakeApi): Promise<{ address: string } & AsyncDisposable> {
  const sessions = new Set<http2.ServerHttp2Session>();
  const server = http2.createServer(connectNodeAdapter({
    interceptors: [translateErrors(silentLog), (next) => (request) => {
      if (fake.token !== undefined && request.header.get("authorization") !== `Bearer ${fake.token}`) {
        throw new ConnectError("a valid token is needed", Code.Unauthenticated);
      }
      return next(request);
    }],
    routes(router) {
      router.service(ClusterService, fake.cluster ?? {});
      router.service(WorkloadService, fake.workloads ?? {});
      router.service(LogService, fake.logs ?? {});
      router.service(ImageService, fake.images ?? {});
      router.service(ClusterAdminService, fake.admin ?? {});
      router.service(NodeService, fake.node ?? {});
      router.service(IdentityService, fake.identity ?? {});
      router.service(BeaconService, fake.beacons ?? {});
      router.service(ProofService, fake.proofs ?? {});
      router.service(PolicyService, fake.policies ?? {});
      router.service(AuditService, fake.audits ?? {});
      router.service(TokenService, fake.tokens ?? {});
      router.service(PreviewService, fake.previews ?? {});
      router.service(VolumeService, fake.volumes ?? {});
      router.service(StatsService, fake.stats ?? {});
      router.service(BackupService, fake.backups ?? {});
      router.service(BackupFileService, fake.backupFiles ?? {});
      router.service(FileService, fake.files ?? {});
      router.service(RemovalService, fake.removal ?? {});
      router.service(ScheduleService, fake.schedules ?? {});
      router.service(AppService, {
        list: () => ({}),
        getProtection: () => ({}),
        getFolders: () => ({}),
        getInventory: () => ({}),
        awaitCopies: () => ({}),
        async *beginCopy() {
          yield await Promise.resolve({});
        },
        ...fake.apps,
      });
      router.service(HistoryService, { listIncidents: () => ({}), listEvents: () => ({}) });
      router.service(LossService, { check: () => ({}), listFindings: () => ({}), ...fake.loss });
      router.service(SecretService, fake.secrets ?? {});
    },
  }));
  server.on("session", (session) => {
    sessions.add(session);
    session.on("close", () => sessions.delete(session));
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return {
    address: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    async [Symbol.asyncDispose]() {
      const closed = new Promise<void>((resolve) => server.close(() => resolve()));
      for (const session of sessions) session.destroy();
      await closed;
    },
  };
}
