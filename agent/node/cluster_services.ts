import type { ServiceImpl } from "@connectrpc/connect";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { AuditService } from "../../proto/gen/hypercore/v1/audit_pb.ts";
import { BackupService, RepositoryService } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import { CertificateOrderService } from "../../proto/gen/hypercore/v1/certificate_pb.ts";
import { JointService } from "../../proto/gen/hypercore/v1/joint_pb.ts";
import { LossPeerService, type LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { OffsiteNodeService, type OffsiteService } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { PeerService } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { ProofService } from "../../proto/gen/hypercore/v1/proof_pb.ts";
import { RegisterService } from "../../proto/gen/hypercore/v1/register_pb.ts";
import { RecordService } from "../../proto/gen/hypercore/v1/record_pb.ts";
import { MetricsService } from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { FileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import { StatsService } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import { TransferService } from "../../proto/gen/hypercore/v1/transfer_pb.ts";
import { RunVoteService, type ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import type { SecretService } from "../../proto/gen/hypercore/v1/secret_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { adminService } from "../admin/admin_service.ts";
import { recordPeerCalls } from "../api/audit/record_calls.ts";
import { clusterAudit, localAudit } from "../api/audit/mod.ts";
import { clusterBackups, localBackups } from "../backups/backup_service.ts";
import { ClusterCalls } from "../forwarding/cluster_calls.ts";
import { LocalCalls } from "../forwarding/local_calls.ts";
import { LogSearch } from "../forwarding/log_search.ts";
import { lossPeerService, lossService } from "../loss/loss_service.ts";
import { offsiteNodeService, offsiteService } from "../offsite/offsite_service.ts";
import { peerService } from "../placement/peer_service.ts";
import { Revocation } from "../admin/revocation.ts";
import { QueryAnswers } from "../forwarding/query_answers.ts";
import { clusterFiles, localFiles } from "../forwarding/file_service.ts";
import { clusterStats, localStats } from "../forwarding/stats_service.ts";
import { transferService } from "../moves/transfer_service.ts";
import { scheduleService } from "../schedules/schedule_service.ts";
import { secretService } from "../secrets/secret_service.ts";
import { clusterVolumes, localVolumes } from "../volumes/volume_service.ts";
import { clusterWorkloads } from "../forwarding/workload_forwarding.ts";
import { WorkloadApi } from "../forwarding/workload_service.ts";
import { repositoryService } from "../backups/repository_service.ts";
import { ClusterCheck } from "../loss/cluster_check.ts";
import { NodeLoss } from "../loss/node_loss.ts";
import { Snapshots } from "../loss/snapshots.ts";
import { ScheduleStates } from "../schedules/schedule_states.ts";
import { recordService, type RecordSync } from "../records/record_sync.ts";
import type { ClusterCertificates } from "../certificates/mod.ts";
import type { NodeBackups } from "../backups/mod.ts";
import type { ClusterBeacon } from "../beacon/mod.ts";
import type { NodeOffsite } from "../offsite/mod.ts";
import type { SharedParts } from "./cluster_parts.ts";
import { shareImages } from "./in_use.ts";
import type { ClusterPlacement } from "../placement/mod.ts";

/** API services for clients, and handlers for gossip queries of other nodes. */
export interface ClusterServiceParts {
  calls: ClusterCalls;
  workloads: ServiceImpl<typeof WorkloadService>;
  admin: ServiceImpl<typeof ClusterAdminService>;
  audits: ServiceImpl<typeof AuditService>;
  volumes: ServiceImpl<typeof VolumeService>;
  files: ServiceImpl<typeof FileService>;
  stats: ServiceImpl<typeof StatsService>;
  backupService: ServiceImpl<typeof BackupService>;
  offsiteService: ServiceImpl<typeof OffsiteService>;
  schedules: ServiceImpl<typeof ScheduleService>;
  secretService: ServiceImpl<typeof SecretService>;
  lossService: ServiceImpl<typeof LossService>;
  logs: LogSearch;
  answers: QueryAnswers;
}

/** Creates the API services for clients, and registers the services for calls between nodes. */
export function clusterServices(
  parts: SharedParts,
  { placement, beacon, backups, offsite, recordSync, certificates }: {
    placement: ClusterPlacement;
    beacon: ClusterBeacon;
    backups: NodeBackups;
    offsite: NodeOffsite;
    recordSync: RecordSync;
    certificates: ClusterCertificates;
  },
): ClusterServiceParts {
  const { network } = parts;
  const { attestations, proofs } = beacon;
  const localCalls = new LocalCalls(parts);
  const localWorkloads = new WorkloadApi({ ...parts, localCalls }).service();
  const files = localFiles(parts);
  network.serve((router) => {
    router.service(PeerService, peerService({ ...parts, ...placement, recordSync }));
    router.service(ClusterService, {
      stop: ({ id, graceMs, removeVolumes }) => localCalls.stop(id, { graceMs, removeVolumes }),
      logs: async ({ id, tail }, { signal }) => ({
        logs: await localCalls.logs(id, { tail: tail || undefined, signal }),
      }),
    });
    router.service(RecordService, recordService(parts.records, Date.now));
    router.service(WorkloadService, localWorkloads);
    router.service(ProofService, parts.nodeProofs.service);
    router.service(AuditService, localAudit(parts));
    router.service(VolumeService, localVolumes(parts));
    router.service(StatsService, localStats(parts));
    router.service(MetricsService, parts.metrics.service);
    router.service(TransferService, transferService(parts));
    router.service(RegisterService, parts.registers.service());
    router.service(BackupService, localBackups({ ...parts, ...backups }));
    router.service(JointService, backups.jointService);
    router.service(RepositoryService, repositoryService(parts.repositoryStore, network));
    router.service(
      LossPeerService,
      lossPeerService({ ...parts, ...backups, offsite: offsite.offsite, recordSync }),
    );
    router.service(OffsiteNodeService, offsiteNodeService(offsite));
    router.service(FileService, files);
    shareImages(parts, router);
    router.service(CertificateOrderService, certificates.proxy.service);
    router.service(RunVoteService, parts.runVotes.service(parts.scheduleClock));
  }, { interceptors: [recordPeerCalls(parts.audit)], enrolment: parts.enrolServer });
  const logs = new LogSearch(parts);
  const scheduleStates = new ScheduleStates(parts);
  const calls = new ClusterCalls({ ...parts, ...placement, localCalls, logs, scheduleStates });
  const revocation = new Revocation({ ...parts, ...placement });
  const snapshots = new Snapshots({ ...parts, ...placement, ...backups, offsite: offsite.offsite });
  const loss = {
    ...parts,
    ...placement,
    ...backups,
    offsite: offsite.offsite,
    snapshots,
    revocation,
    recordSync,
  };
  return {
    calls,
    logs,
    workloads: clusterWorkloads(localWorkloads, { ...parts, ...placement, logs, scheduleStates }),
    admin: adminService({ ...parts, ...placement, revocation }),
    audits: clusterAudit(parts),
    volumes: clusterVolumes({ ...parts, ...placement, ...backups }),
    files: clusterFiles({ ...parts, local: files }),
    stats: clusterStats(parts),
    backupService: clusterBackups({ ...parts, ...backups }),
    offsiteService: offsiteService(offsite),
    schedules: scheduleService({ ...parts, ...placement }),
    secretService: secretService(parts),
    lossService: lossService({ check: new ClusterCheck(loss), loss: new NodeLoss(loss) }),
    answers: new QueryAnswers({ ...parts, ...placement, attestations, proofs, localCalls }),
  };
}
