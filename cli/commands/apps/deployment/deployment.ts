import type { IdMaps } from "../../../../agent/node/root_access.ts";
import type {
  DeployRequest,
  GetFoldersResponse,
  Service,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions, ConsentOptions, ProjectOptions } from "../../../options/mod.ts";
import type { BackupFields } from "../../../parse/backup.ts";
import type { MountData } from "../../../parse/mounts.ts";
import type { Journal } from "./changes.ts";
import type { NotePrinter } from "./notes.ts";

/** Flags of `deploy`. */
export interface DeployOptions extends ClientOptions, ProjectOptions, ConsentOptions {
  /**
   * Set for the `up` command. Only `up` has `--remove-orphans`, `--no-recreate`, `--scale`, `--wait` and
   * `--wait-timeout`.
   */
  isUp?: true;
  removeOrphans?: true;
  recreate?: boolean;
  /** Pairs of service name and replica count, from `--scale`. */
  scale?: [string, number][];
  /** Whether the user has consented that the replicas of `--scale` write to the same data. */
  allowsSharedWrites?: boolean;
  wait?: true;
  /** Value of `--wait-timeout`, in seconds. */
  waitTimeout?: number;
  deps?: boolean;
  build?: boolean;
  forceRecreate?: true;
  backup?: BackupFields;
  copies?: number;
  minCopies?: number;
  /**
   * Whether to migrate the project from Docker. False means deliberately starting without the data that is in
   * Docker.
   */
  fromDocker?: boolean;
  /** Other Docker projects to migrate together with this one (`--with`). */
  with?: string[];
  /**
   * For a project that `--with` adds to a migration: the services that Docker is running. Their Compose
   * profiles count as active. No flag sets this field.
   */
  activeServices?: string[];
  /**
   * The user's explicit choice between bind mounts (`--in-place`) and copies of the files (`--no-in-place`).
   */
  inPlace?: boolean;
  /**
   * The volumes of this project that other projects, which the same command migrates from Docker later, also
   * mount. No flag sets this field.
   */
  sharedVolumes?: readonly string[];
  /**
   * Value of `--trust-tokens`: whether API tokens with the role "operate" may manage the application's
   * services although they have writable bind mounts.
   */
  trustTokens?: boolean;
  /**
   * Set if `run SERVICE` deploys what its job depends on. That withdraws no grants, because the job has not
   * started yet. No flag sets this field.
   */
  isForJob?: true;
  mountData?: MountData[];
  excludeFolder?: string[];
  includeFolder?: string[];
  pull?: string;
  printRequest?: true;
  dryRun?: true;
  verbose?: true;
  json?: true;
}

/** The state of one run of `deploy` for one project. */
export interface Deployment {
  /** The project as read from the Compose files. The planning steps may modify its application. */
  project: ComposeApplication;
  /** Names of the services to deploy. Empty means all services. */
  services: string[];
  /** Services to recreate even if unchanged; see `DeployRequest.recreated`. */
  recreated?: string[];
  options: DeployOptions;
  /** What the cluster has recorded about the application's directories and home node. */
  known: GetFoldersResponse;
  /**
   * Whether services bind-mount the project's paths in place. True if root deploys on a node without
   * `--no-in-place`.
   */
  isInPlace: boolean;
  /** Host paths that the other projects in the same migration from Docker write to. */
  writtenByOthers?: readonly string[];
  isDryRun: boolean;
  /** Prefix of error messages, such as `Cannot deploy "shop"`. */
  action: string;
  notes: NotePrinter;
  /** The undo journal, shared by all projects of the command. */
  journal: Journal;
  api: Api;
  io: Io;
}

/** The parts of a `Deployment` that are needed to plan the mounts of a deployment or job. */
export type Mounting = Omit<Deployment, "isDryRun" | "notes" | "journal">;

/** The options and environment that select a project's Compose files. */
export type ProjectSource = Pick<Deployment, "options" | "io">;

export type DeployFields = Partial<
  Pick<DeployRequest, "takeOver" | "pullPolicy" | "keepsBuilds">
>;

/** A local directory from which a new volume is seeded. */
export interface CopiedDirectory {
  /** The name of the directory in messages to the user. */
  readonly label: string;
  /** Absolute path of the directory to copy, without symbolic links. */
  readonly path: string;
  readonly volume: string;
  readonly sizeBytes: number;
  /** The replica whose image declares the volume. */
  readonly slot?: { id: string; service: Service };
  /** The ID mappings, if the files are owned by the shifted IDs of a user namespace. */
  readonly idMaps?: IdMaps;
}
