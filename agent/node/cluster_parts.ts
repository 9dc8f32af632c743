import type { MetricsRegistry, Random } from "../../gossip/mod.ts";
import type { PolicyContext } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { AuditLog } from "../api/audit/audit_log.ts";
import type { LocalMetrics } from "../monitoring/local_metrics.ts";
import type { AppStore } from "../apps/app_store.ts";
import type { ImageRecords } from "../images/image_records.ts";
import type { Images } from "../images/images.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import type { BeaconObservation } from "../beacon/observation.ts";
import type { NodeBeacon } from "../beacon/node_beacon.ts";
import type { BackupRecords } from "../backups/backup_records.ts";
import type { RepositoryStore } from "../backups/repository_store.ts";
import type { Restic } from "../backups/restic.ts";
import type { ClusterEvents } from "../cluster/cluster_events.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { StateSigner, StateVerifier } from "../cluster/core/contract.ts";
import type { CoreDriver } from "../cluster/core_driver.ts";
import type { RequestRecords } from "../cluster/request_records.ts";
import type { SerfMember, SerfMemberOptions } from "../cluster/serf_member.ts";
import type { StateFetcher } from "../cluster/state_fetcher.ts";
import type { CertificateRecords } from "../certificates/certificate_records.ts";
import type { DomainNetwork } from "../certificates/domain_check.ts";
import type { AcmeConfig, ClusterConfig } from "../config.ts";
import type { ClusterKeyring } from "../members/cluster_keyring.ts";
import type { EnrolServer } from "../members/enrol_server.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import type { Candidate } from "../policy/candidates.ts";
import type { Proxy } from "../proxy/mod.ts";
import type { RecordStore } from "../records/records.ts";
import type { PolicyGate } from "../policy/gate.ts";
import type { RunVotes } from "../schedules/electors.ts";
import type { ScheduleRecords } from "../schedules/schedule_records.ts";
import type { RegistryLogins } from "../secrets/registry_logins.ts";
import type { SecretRecords } from "../secrets/secret_records.ts";
import type { WorkloadSecrets } from "../secrets/workload_secrets.ts";
import type { NodeProofs } from "./proofs.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Registers } from "../volumes/registers.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { DurableState } from "../cluster/durable.ts";

/** Dependencies of {@linkcode Cluster}. */
export interface ClusterParts {
  config: ClusterConfig;
  nodeId: string;
  nodeName: string;
  version: string;
  dataDir: string;
  manager: WorkloadManager;
  engine: ContainerEngine;
  images: Images;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  /** Fraction of the disk above which unused images are deleted. */
  imageDiskLimit: number;
  network: PeerNetwork;
  /** Port on which the proxy accepts hops from other nodes; absent if no port could be opened. */
  hopPort: number | undefined;
  durable: DurableState;
  /** This node's copy of the records that are replicated to all members. */
  records: RecordStore;
  /** Members, revoked nodes and join tokens of the cluster. */
  enrolled: EnrolledNodes;
  enrolServer: EnrolServer;
  /** Keys that all members share; absent in a cluster without enrolment. */
  keyring: ClusterKeyring | undefined;
  imageRecords: ImageRecords;
  secrets: SecretRecords;
  registryLogins: RegistryLogins;
  workloadSecrets: WorkloadSecrets;
  volumeRecords: VolumeRecords;
  registers: Registers;
  volumes: NodeVolumes;
  backupRecords: BackupRecords;
  /** Repositories on this node, which contain backups of other nodes' volumes. */
  repositoryStore: RepositoryStore;
  restic: Restic;
  /** Certificate authority for the domains of workloads; absent if this node orders no certificates. */
  acme?: AcmeConfig;
  /** Base domain of workload URLs. */
  baseUrl: string;
  certificateRecords: CertificateRecords;
  domainNetwork: DomainNetwork;
  proxy: Pick<Proxy, "requests" | "setCertificates" | "setChallenges">;
  schedules: ScheduleRecords;
  apps: AppStore;
  requestRecords: RequestRecords;
  /** This node's votes on which node starts each scheduled run. */
  runVotes: RunVotes;
  /** Clock for schedules, certificates and offsite backups, milliseconds since the epoch. */
  scheduleClock: () => number;
  gossip: Pick<SerfMemberOptions, "keys" | "keyringFile" | "snapshotFile" | "knownAddresses">;
  signer: StateSigner;
  verifier: StateVerifier;
  /** Evaluates the placement policies. */
  policyGate: PolicyGate;
  /** Returns this node as a placement candidate, including the properties that policies evaluate. */
  selfCandidate: () => Candidate;
  /** Returns the policy fields of this node's published state: the cluster policy's id and mode, and this node's tags. */
  policyContext: () => PolicyContext;
  identity: NodeIdentity;
  /** Returns the pinned public key of another node; undefined if none is pinned. */
  publicKeyOf: (nodeId: string) => Uint8Array | undefined;
  /** Updates the metrics after a beacon event. */
  observeBeacon: (observation: BeaconObservation) => void;
  /** Beacon of this node: its signed measurements, and the reputations of other nodes. */
  beacon: NodeBeacon;
  /** Proofs of this node's workloads: signed records of their resource use. */
  nodeProofs: NodeProofs;
  audit: AuditLog;
  newId: () => string;
  gossipMetrics?: MetricsRegistry;
  /** Called after a change of the workloads in private networks. */
  networksChanged: () => void;
  /** Stops the agent. */
  stop: () => void;
  log: Log;
}

/** Objects that the parts of a running {@linkcode Cluster} share. */
export interface SharedParts extends ClusterParts {
  membership: SerfMember;
  core: ClusterCore;
  driver: CoreDriver;
  view: ClusterView;
  states: StateFetcher;
  events: ClusterEvents;
  random: Random;
  /** Measurements of the resource use of this node and its workloads. */
  metrics: LocalMetrics;
  /** Aborted when this node leaves the cluster. */
  signal: AbortSignal;
}
