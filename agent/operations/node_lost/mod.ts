/**
 * Node loss: the forecast of `hypercore check`, what happens next in an outage, and the plan and steps of
 * `hypercore node lost`. snapshots.ts collects the cluster's state, and core/ derives the forecast and the
 * plan from it without I/O. cluster_check.ts runs the check, and node_loss.ts carries out the plan. list/
 * keeps the findings current for the webhook and the dashboard. Automatic rescheduling after a failure is in
 * agent/cluster/core/failover/failover.ts.
 */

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
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { ownApplication, rules, type Scope } from "../../rpc/scope.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import type { DomainNetwork } from "../../network/certificates/domain_check.ts";
import type { Certificates } from "../../network/certificates/mod.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import { PortAccessRecords } from "../../network/ports/access/records.ts";
import type { PublishedPorts } from "../../network/ports/mod.ts";
import type { NodeTunnel } from "../../network/tunnel/mod.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { PortProber } from "../../../runtime/network/probe/port_prober.ts";
import type { Survey } from "../connectivity/survey.ts";
import type { Settings } from "../settings/mod.ts";
import { ClusterCheck } from "../check/cluster_check.ts";
import type { DefaultMinimums } from "./default_minimums.ts";
import { limitUses } from "../check/limits.ts";
import { lossPeerService, lossService, withoutRules } from "./loss_service.ts";
import { FindingList } from "../check/list/finding_list.ts";
import { ProbedFindings } from "../check/list/probed_findings.ts";
import { NodeLoss } from "./node_loss.ts";
import { Snapshots } from "../check/snapshots.ts";
import { storeLimits } from "../check/store_limits.ts";
import type { CopyFiles } from "../../storage/mirrors/copy_files.ts";
import type { ContainerTrial } from "../trial/mod.ts";

export interface LossOptions {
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
  volumes: NodeVolumes;
  copyFiles: CopyFiles;
  registers: Registers;
  restic: Restic;
  trial: ContainerTrial;
  backups: NodeBackups;
  offsite: Offsite;
  placement: Placement;
  revocation: Revocation;
  minimums: DefaultMinimums;
  subnets: Subnets;
  schedules: ScheduleRecords;
  certificates: Pick<Certificates, "statuses">;
  tunnel: NodeTunnel | undefined;
  ports: PublishedPorts;
  prober: PortProber;
  survey: Survey;
  domainNetwork: DomainNetwork;
  settings: Settings;
  log: Log;
}

/** Opens the services that forecast and declare the loss of nodes. */
export function openLoss(options: LossOptions): Feature & { snapshots: Snapshots; list: FindingList } {
  const { nodeId, network, enrolled, records, requestRecords, imageRecords, apps, engine, images, manager } =
    options;
  const { volumes, copyFiles, registers, restic, offsite, revocation, tunnel, prober, survey, log } = options;
  const { nodeName, dataDir, diskReserve, cluster: config } = options.config;
  const { membership, core, driver, states, events, recordSync } = options.cluster;
  const { backupRecords, repositoryNodes, restorer } = options.backups;
  const { placer, policies, folders, locks } = options.placement;
  const snapshots = new Snapshots({
    core,
    enrolled,
    apps,
    requestRecords,
    volumeRecords: registers.records,
    backupRecords,
    repositoryNodes,
    imageRecords,
    folders,
    offsite,
    portAccess: new PortAccessRecords(records),
    log,
  });
  const limits = async () => [...await limitUses(options), ...storeLimits(records)];
  const probed = new ProbedFindings(Date.now());
  const insecure = {
    name: nodeName,
    isEnrolled: enrolled.isEnforced,
    hasGossipKey: membership.isEncrypted,
    gossipHost: config.bind.host,
    apiHosts: [options.config.grpcBindAddr.host, options.config.httpBindAddr.host],
  };
  const check = new ClusterCheck({
    insecure: options.config.insecure ? insecure : undefined,
    probed,
    ports: options.ports,
    config,
    dataDir,
    diskReserve,
    engine,
    images,
    copyFiles,
    manager,
    restic,
    trial: options.trial,
    membership,
    network,
    subnets: options.subnets,
    limits,
    tunnel,
    prober,
    survey,
    log,
    nodeId,
    snapshots,
    apps,
    appStates: options.appStates,
    appHomes: options.appHomes,
    inventory: options.inventory,
    homes: registers.records.homes,
    core,
    policies,
    eligibility: options.placement.eligibility,
    domainNetwork: options.domainNetwork,
    settings: options.settings,
    certificates: options.certificates,
    schedules: options.schedules,
    unconfirmed: revocation.unconfirmed,
  });
  const list = new FindingList({ snapshots, check, probed, log });
  const loss = new NodeLoss({
    inventory: options.inventory,
    nodeId,
    nodeName,
    snapshots,
    core,
    driver,
    membership,
    enrolled,
    revocation,
    minimums: options.minimums,
    network,
    registers,
    backupRecords,
    requestRecords,
    recordSync,
    states,
    locks,
    placer,
    offsite,
    events,
    restorer,
    volumes,
    copyFiles,
    manager,
  });
  return {
    snapshots,
    list,
    [Symbol.asyncDispose]: () => list[Symbol.asyncDispose](),
    clientApis: [clientApi(LossService, {
      methods: lossService({ check, list, loss, snapshots, core }),
      access: {
        check: { role: "read", scope: "request", filter: withoutRules },
        getOutage: { role: "read", scope: "any" },
        getRebootState: { role: "read" },
        listFindings: { role: "read", scope: "any" },
        listForecasts: { role: "read" },
        planLoss: { role: "admin" },
        declareLost: { role: "admin", recorded: { fields: ["nodes"], isSession: true } },
      },
      fields: [
        rules(CheckRequestSchema, { application: checkedApplication, triesContainers: "free" }),
        rules(ListFindingsRequestSchema, { application: "free" }),
      ],
    })],
    peerApis: [peerApi(LossPeerService, {
      methods: lossPeerService({
        ports: options.ports,
        config,
        dataDir,
        diskReserve,
        engine,
        images,
        manager,
        restic,
        trial: options.trial,
        membership,
        network,
        prober,
        subnets: options.subnets,
        limits,
        tunnel,
        log,
        nodeId,
        registers,
        restorer,
        offsite,
        volumes,
        copyFiles,
        recordSync,
      }),
      recorded: {
        restoreAbandoned: { fields: [] },
        fitDefaults: { fields: [] },
        endMove: { fields: ["id", "isKept"] },
      },
    })],
  };
}

/**
 * Checks the `application` field of a check request against the scope of a token. Rejects an empty value,
 * which would check the whole cluster.
 */
function checkedApplication(request: { application: string }, scope: Scope): void {
  if (request.application !== "") return ownApplication(request, scope);
  throw new RuntimeError(
    "denied",
    'Cannot check the cluster: this token has a scope; name one of its applications, as in "hypercore check APP"',
  );
}
