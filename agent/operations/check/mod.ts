/**
 * `hypercore check`: what is wrong now, what would happen if a node died, and what happens next in an outage.
 *
 * rules.ts is the table of all findings, and core/ computes them without I/O. cluster_check.ts collects the
 * facts for the rules: the cluster's state from snapshots.ts, the nodes' responses from probes.ts, and the
 * forecast from predictions.ts. own_probe.ts is this node's response to a probe. list/ keeps the findings
 * current for the webhook and the dashboard.
 */

import type { ServiceImpl } from "@connectrpc/connect";
import {
  CheckRequestSchema,
  ListFindingsRequestSchema,
  LossPeerService,
  LossService,
} from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Revocation } from "../admin/revocation.ts";
import type { AppHomeNodes } from "../../apps/home_node/app_home_nodes.ts";
import type { AppInventory } from "../../apps/inventory/mod.ts";
import type { AppStates } from "../../apps/status/app_states.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import type { NodeBackups } from "../../storage/backups/mod.ts";
import type { Restic } from "../../storage/backups/restic.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { RequestRecords } from "../../cluster/state/request_records.ts";
import type { AgentConfig } from "../../config.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { Images } from "../../storage/images/images.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { Offsite } from "../offsite/offsite.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { Placement } from "../../scheduling/placement/mod.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { ClientApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { type FieldRules, rules } from "../../rpc/scope.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import type { DomainNetwork } from "../../network/certificates/domain_check.ts";
import type { Certificates } from "../../network/certificates/mod.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import { SecretRecords } from "../../cluster/secrets/secret_records.ts";
import { PortAccessRecords } from "../../network/ports/access/records.ts";
import type { PublishedPorts } from "../../network/ports/mod.ts";
import type { NodeTunnel } from "../../network/tunnel/mod.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { PortProber } from "../../../runtime/network/probe/port_prober.ts";
import type { Survey } from "../connectivity/survey.ts";
import type { Settings } from "../settings/mod.ts";
import { ClusterCheck } from "./cluster_check.ts";
import { limitUses } from "./limits.ts";
import { FindingList } from "./list/finding_list.ts";
import { ProbedFindings } from "./list/probed_findings.ts";
import { Snapshots } from "./snapshots.ts";
import { storeLimits } from "./store_limits.ts";
import type { CopyFiles } from "../../storage/mirrors/copy_files.ts";
import type { ScopeDisks } from "../../storage/scope_disks/mod.ts";
import type { ContainerTrial } from "../trial/mod.ts";
import { checkedApplication, type CheckMethods, checkMethods, withoutRules } from "./check_service.ts";
import { probeNode, type ProbeOptions } from "./own_probe.ts";
import type { PoolRecords } from "../../scheduling/pools/pool_records.ts";

export interface CheckOptions {
  config: AgentConfig;
  nodeId: string;
  cluster: Cluster;
  network: PeerNetwork;
  enrolled: EnrolledNodes;
  records: RecordStore;
  requestRecords: RequestRecords;
  imageRecords: ImageRecords;
  apps: AppStore;
  appStates: AppStates;
  appHomes: AppHomeNodes;
  inventory: AppInventory;
  engine: ContainerEngine;
  images: Images;
  manager: WorkloadManager;
  copyFiles: CopyFiles;
  scopeDisks: ScopeDisks;
  registers: Registers;
  restic: Restic;
  trial: ContainerTrial;
  backups: NodeBackups;
  offsite: Offsite;
  placement: Placement;
  revocation: Revocation;
  subnets: Subnets;
  schedules: ScheduleRecords;
  pools: PoolRecords;
  certificates: Pick<Certificates, "statuses">;
  tunnel: NodeTunnel | undefined;
  ports: PublishedPorts;
  prober: PortProber;
  survey: Survey;
  domainNetwork: DomainNetwork;
  settings: Settings;
  log: Log;
}

/**
 * The open check. Its calls share `LossService` and `LossPeerService` with `node lost`, so ../node_lost/mod.ts
 * registers `api` and `probe` together with its own calls.
 */
export interface Check extends Feature {
  snapshots: Snapshots;
  list: FindingList;
  api: {
    methods: CheckMethods;
    access: Pick<ClientApi<typeof LossService>["access"], keyof CheckMethods>;
    fields: FieldRules;
  };
  probe: ServiceImpl<typeof LossPeerService>["probe"];
}

export function openCheck(options: CheckOptions): Check {
  const { enrolled, records, registers, log } = options;
  const { nodeName, dataDir, diskReserve, cluster: config } = options.config;
  const { membership, core } = options.cluster;
  const { backupRecords, repositoryNodes } = options.backups;
  const { policies, folders, eligibility } = options.placement;
  const snapshots = new Snapshots({
    ...options,
    core,
    volumeRecords: registers.records,
    backupRecords,
    repositoryNodes,
    folders,
    portAccess: new PortAccessRecords(records),
    secrets: new SecretRecords(records),
  });
  const limits = async () => [...await limitUses(options), ...storeLimits(records)];
  const probeOptions = {
    ...options,
    config,
    dataDir,
    diskReserve,
    membership,
    limits,
  } satisfies ProbeOptions;
  const probed = new ProbedFindings(Date.now());
  const insecure = {
    name: nodeName,
    isEnrolled: enrolled.isEnforced,
    hasGossipKey: membership.isEncrypted,
    gossipHost: config.bind.host,
    apiHosts: [options.config.grpcBindAddr.host, options.config.httpBindAddr.host],
  };
  const check = new ClusterCheck({
    ...probeOptions,
    insecure: options.config.insecure ? insecure : undefined,
    probed,
    snapshots,
    homes: registers.records.homes,
    core,
    policies,
    eligibility,
    unconfirmed: options.revocation.unconfirmed,
    records,
  });
  const list = new FindingList({ snapshots, check, probed, log });
  return {
    snapshots,
    list,
    [Symbol.asyncDispose]: () => list[Symbol.asyncDispose](),
    api: {
      methods: checkMethods({ check, list, snapshots, core }),
      access: {
        check: { role: "read", scope: "request", filter: withoutRules },
        getOutage: { role: "read", scope: "any" },
        getRebootState: { role: "read" },
        listFindings: { role: "read", scope: "any" },
        listForecasts: { role: "read" },
      },
      fields: [
        rules(CheckRequestSchema, { application: checkedApplication, triesContainers: "free" }),
        rules(ListFindingsRequestSchema, { application: "free" }),
      ],
    },
    probe: (request) => probeNode(probeOptions, request),
  };
}
