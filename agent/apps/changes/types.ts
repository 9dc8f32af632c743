/** Types that are shared by all operations that change an application, such as a deployment or a rollback. */

import type { BackupPolicy } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type {
  Application,
  Commit,
  Content,
  Plan,
  Service,
  SharedData,
  TakeOver,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { MountSources } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import type { Project } from "../../../proto/gen/hypercore/v1/project_pb.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { PortAccessRecorder } from "../../network/ports/access/recorder.ts";
import type { OnBehalf, Principal } from "../../rpc/principal.ts";
import type { Scope } from "../../rpc/scope.ts";
import type { SecretRecords } from "../../cluster/secrets/secret_records.ts";
import type { WorkloadSecrets } from "../../cluster/secrets/workload_secrets.ts";
import type { Images } from "../../storage/images/images.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { DirectoryRecords } from "../../scheduling/placement/directory_records.ts";
import type { ScopeLimits } from "../../scheduling/placement/scope_limits.ts";
import type { Uniqueness } from "../../scheduling/placement/uniqueness.ts";
import type { AppCopiesOptions } from "../volumes/app_copies.ts";
import type { AppGarbage } from "../store/app_garbage.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppUrls } from "../status/app_states.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppVolumes } from "../volumes/app_volumes.ts";
import type { AppsView } from "../core/apps_core.ts";
import type { ReleaseOptions } from "../core/releases.ts";
import type { EarlyConversion } from "../volumes/early_conversions.ts";
import type { ChoiceRequest, ImageChoice } from "../versions/image_choice.ts";
import type { LeftVolumes } from "../home_node/left_volumes.ts";
import type { DataGuard } from "../origins/mod.ts";
import type { DataImages } from "../versions/data_images.ts";
import type { DataHistory, LaterDataConsent } from "../versions/data_history.ts";
import type { Preflight } from "./preflight.ts";
import type { ExternalVolumesOptions } from "./external_volumes.ts";

export interface AppChangesOptions
  extends
    Pick<AppCopiesOptions, "defaultCopies" | "defaultMinCopies">,
    Pick<ExternalVolumesOptions, "volumes"> {
  images: Pick<Images, "declaredVolumes">;
  store: AppStore;
  urls: Pick<AppUrls, "arePublic" | "isPrivate">;
  view: Pick<AppsView, "liveNodes">;
  locks: Pick<AppLocks, "take">;
  garbage: Pick<AppGarbage, "reserve">;
  core: Pick<
    ClusterCore,
    "isStopped" | "isMember" | "nodes" | "replicas" | "hasMajority" | "headcount" | "unreachable"
  >;
  recordSync: Pick<RecordSync, "fetch">;
  appVolumes: Pick<AppVolumes, "of" | "used">;
  folders: Pick<DirectoryRecords, "uses">;
  volumeRecords: Pick<VolumeRecords, "holders" | "declaredBy" | "registers" | "homes">;
  dataGuard: Pick<DataGuard, "check">;
  uniqueness: Pick<Uniqueness, "lockAll">;
  limits: Pick<ScopeLimits, "refusal" | "check" | "reserve">;
  workloadSecrets: Pick<WorkloadSecrets, "check">;
  secrets: Pick<SecretRecords, "isOutdatedIn">;
  imageChoice: Pick<ImageChoice, "choose" | "keep" | "keepServiceImages">;
  dataImages: Pick<DataImages, "noteRemoval" | "requireNamed" | "leftStopped">;
  dataHistory: Pick<DataHistory, "check" | "note">;
  leftVolumes: Pick<LeftVolumes, "find" | "bring" | "isInPlace">;
  preflight: Pick<Preflight, "check" | "checkRebuilds">;
  portAccess: Pick<PortAccessRecorder, "deploying">;
  nodeId: string;
  nodeName: string;
  newId: () => string;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
}

/** Options for changes of an application. A dry run returns the plan, but changes nothing. */
export interface ChangeOptions extends OnBehalf, LaterDataConsent {
  signal?: AbortSignal;
  isDryRun?: boolean;
  /**
   * The authenticated client that requests the change. Absent for changes that the cluster makes on its own,
   * such as repairs.
   */
  client?: Principal;
  scope?: Scope;
  /** Set if the deployment migrates a project from Docker and takes over the containers' data and ports. */
  takeOver?: TakeOver;
  /**
   * Sources of bind mounts that the client will allow or create before it deploys. A dry run does not check
   * that they exist. See `DeployRequest.pending_paths`.
   */
  pendingPaths?: readonly string[];
  /**
   * Grants, such as "host-network", that the client will give the application before it deploys. A dry run
   * assumes that they exist. See `DeployRequest.pending_grants`.
   */
  pendingGrants?: readonly string[];
  /** Whether the client consents that several replicas of a service write to the same data. */
  allowsSharedWrites?: boolean;
  /** See `DeployRequest.trusts_loaded_images`. */
  trustsLoadedImages?: boolean;
  /**
   * If true, a change that requires converting volumes to disk images changes nothing, and only returns the
   * conversions in `Change.conversions`. They can take hours, so the caller runs them without holding the
   * application's lock.
   */
  convertsFirst?: boolean;
}

/**
 * The options of a change to an application, plus details that depend on the command that makes the change.
 */
export interface ApplyOptions extends ChangeOptions {
  /** What the change does, for error messages, such as `scale "shop"`. */
  action: string;
  /**
   * Whether the change is a repair, in which the cluster replaces replicas without a client's request. A
   * repair skips the checks of placement and capacity.
   */
  isRepair?: boolean;
  /** Whether the client supplies the definitions of the services, as a deployment does. */
  definesServices?: boolean;
}

/** Result of a change: the plan, and the key of the revision to roll out. */
export interface Change {
  plan: Plan;
  revision: string;
  /**
   * Version of the access restrictions on the application's routes, as it was before the change. Set only if
   * the change can alter them. It is read in advance, because the rollout may finish before the change
   * returns.
   */
  protectionsBefore?: string;
  conversions?: EarlyConversion[];
}

/**
 * Input for the next revision of an application: its services and file contents, the cause of the change, and
 * which replicas can be reused.
 */
export interface Next extends Pick<ChoiceRequest, "policyOf">, Pick<ReleaseOptions, "isRerun"> {
  services: readonly Service[];
  contents?: readonly Content[];
  /**
   * New Compose files to store, or the key of stored ones (a value of `AppRevision.project`). By default, the
   * revision keeps the current files.
   */
  project?: Project | string;
  folders?: Application["folders"];
  /** The application's definition as the client sent it. Set only if the change is a deployment. */
  deployed?: Application;
  /** Name of the service that gets a new image from `hypercore update`. */
  updated?: string;
  /**
   * Where the data of the mounts comes from. Set for deployments and rollbacks, because only these can change
   * the source of a mount.
   */
  sources?: MountSources;
  /** Returns whether the change applies to a service. By default, it applies to all services. */
  isChosen?: (service: string) => boolean;
  cause: string;
  commit?: Commit;
  /**
   * New backup policy for the services that do not declare their own. An interval of zero removes the policy.
   */
  backup?: BackupPolicy;
  /**
   * New number of volume copies for the services that do not declare their own. 1 converts mirrored volumes
   * back to plain ones, and 0 leaves the volumes unchanged.
   */
  copies?: number;
  /** New `min_copies` for the services that do not declare their own. Zero removes the setting. */
  minCopies?: number;
  /** Reports whether all replicas of a service must be replaced. */
  isRenewed?: (service: string) => boolean;
  isUsable?: (id: string) => boolean;
  /**
   * Returns whether the change should start a service. Such a service gets new replicas if it has failed, or
   * if it was stopped on a node that has since been lost.
   */
  isStarted?: (service: string) => boolean;
  /**
   * Returns whether the user explicitly named a service. If a service was left stopped after a restore from a
   * backup, it may start only when the user names it. Defaults to `isStarted`.
   */
  isNamed?: (service: string) => boolean;
  /**
   * Names of the services that the rollout does not wait for, and whose replicas may fail. See
   * `AppRevision.optional_services`.
   */
  optionalServices?: string[];
  /**
   * Names of services that are not running and are either orphans or in inactive Compose profiles. A change
   * that would start one of them is rejected.
   */
  dormant?: string[];
  warnings?: string[];
  notes?: string[];
  /** Throws if a new service would write to the data of an orphaned service that the deployment keeps. */
  checkOrphans?: (sharedData: readonly SharedData[]) => void;
  /**
   * Whether the revision only adapts global services to the current nodes; see `AppRevision.follows_nodes`.
   * Such a revision does not replace replicas that have exited.
   */
  followsNodes?: boolean;
  /** Whether the revision restores an earlier one. */
  isRollback?: boolean;
}
