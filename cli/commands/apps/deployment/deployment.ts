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
  /** Set by the command `up`, which has the next five flags. */
  isUp?: true;
  removeOrphans?: true;
  recreate?: boolean;
  /** Numbers of replicas, with the names of their services. */
  scale?: [string, number][];
  wait?: true;
  /** Seconds. */
  waitTimeout?: number;
  deps?: boolean;
  build?: boolean;
  forceRecreate?: true;
  backup?: BackupFields;
  copies?: number;
  /** False to start without Docker's data on purpose. */
  fromDocker?: boolean;
  /** Other projects of Docker that move too. */
  with?: string[];
  /** No flag: the services that Docker runs of such a project, whose profiles are active. */
  activeServices?: string[];
  /** The explicit choice between real paths and copies. */
  inPlace?: boolean;
  /** No flag: the volumes that later projects of a move mount too. */
  sharedVolumes?: readonly string[];
  /** See `Application.trusts_tokens`. */
  trustTokens?: boolean;
  mountData?: MountData[];
  excludeFolder?: string[];
  includeFolder?: string[];
  pull?: string;
  printRequest?: true;
  dryRun?: true;
  verbose?: true;
  json?: true;
}

/** What one run of `deploy` does for one project. */
export interface Deployment {
  /** Planning may still change its application. */
  project: ComposeApplication;
  /** Names of the services that are deployed; none for all. */
  services: string[];
  /** See `DeployRequest.recreated`. */
  recreated?: string[];
  options: DeployOptions;
  /** What the cluster remembers of the application's folders. */
  known: GetFoldersResponse;
  /** Whether services get the real paths of the project: root deploys on a node, without `--no-in-place`. */
  isAtHome: boolean;
  /** Real paths to which the other projects of a move from Docker write. */
  writtenByOthers?: readonly string[];
  isDryRun: boolean;
  /** Prefix of error messages, such as `Cannot deploy "shop"`. */
  action: string;
  notes: NotePrinter;
  /** Shared by all projects of the command. */
  journal: Journal;
  api: Api;
  io: Io;
}

/** What the mounts of a deployment or job depend on. */
export type Mounting = Omit<Deployment, "isDryRun" | "notes" | "journal">;

/** What selects the files of a project. */
export type ProjectSource = Pick<Deployment, "options" | "io">;

export type DeployFields = Partial<
  Pick<DeployRequest, "takeOver" | "pullPolicy" | "keepsBuilds">
>;

/** A folder of this machine with which a new volume is filled. */
export interface CopiedFolder {
  /** What the user calls it. */
  readonly label: string;
  /** Absolute, without symbolic links. */
  readonly path: string;
  readonly volume: string;
  readonly sizeBytes: number;
  /** The replica whose image declares the volume. */
  readonly slot?: { id: string; service: Service };
  /** Set if its files have the ids of a user namespace. */
  readonly idMaps?: IdMaps;
}
