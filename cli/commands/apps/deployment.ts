import type { IdMaps } from "../../../agent/node/root_access.ts";
import type { DeployRequest, GetFoldersResponse, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../client/mod.ts";
import type { ComposeApplication, FolderInPlace } from "../../compose/types.ts";
import type { Interrupt } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions, ProjectOptions } from "../../options/mod.ts";
import type { BackupFields } from "../../parse/backup.ts";
import type { MountData } from "../../parse/mounts.ts";
import type { Journal } from "./journal/changes.ts";
import type { NotePrinter } from "./notes.ts";
import type { Paragraph } from "./question.ts";
import type { Room } from "./room.ts";

/** Flags of `deploy`. */
export interface DeployOptions extends ClientOptions, ProjectOptions {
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
  /** False to decline or end it. */
  inPlace?: boolean;
  /** See `ComposeInput`. No flag sets it. */
  plannedInPlace?: readonly FolderInPlace[];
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
  yes?: true;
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
  isDryRun: boolean;
  /** Prefix of error messages, such as `Cannot deploy "shop"`. */
  action: string;
  notes: NotePrinter;
  /** Shared by all projects of the command. */
  journal: Journal;
  api: Api;
  io: Io;
}

/** What selects the files of a project. */
export type ProjectSource = Pick<Deployment, "options" | "io">;

/** A deployment with all that it must do besides the rollout. */
export interface Planned extends Deployment {
  tasks: DeployTask[];
}

/**
 * What one feature adds to a deployment. Planning it changes nothing, and throws for what cannot work. Each method is called on all
 * tasks of all projects before the next one, in the order below. What must be undone even if the command dies belongs in the journal.
 */
export interface DeployTask {
  paragraph?: Paragraph;
  /** The folders that it puts in place. */
  inPlace?: FolderInPlace[];
  /** Fields for the result of `--json`. */
  json?: Record<string, unknown>;
  /** Fields for the calls of `AppService.Deploy`, also for the dry runs. */
  request?: DeployFields;
  /** The folders and files that copier.ts brings into new volumes. */
  parts?: CopiedPart[];
  /** Whether `stop` stops services of the application, so that its volumes must be converted before. */
  stopsServices?: boolean;
  /** Acts on the user's consent, before the agent validates the application and images are built. */
  accept?(): Promise<void>;
  /** Throws for what cannot work on the nodes that the agent plans. The only method that a dry run calls too. */
  check?(filling: Filling & { room: Room }): Promise<void>;
  /** Tells the cluster which volumes the following steps fill. */
  record?(interrupt: Interrupt): Promise<void>;
  /** Does what takes long and needs no downtime, after the builds. */
  prepare?(filling: Filling): Promise<void>;
  /** Copies what has changed during `prepare`. Whatever is written on the node from now on prolongs the downtime. */
  catchUp?(filling: Filling): Promise<void>;
  /** Throws if the plan no longer holds, since the question and the copies take time. */
  recheck?(interrupt: Interrupt): Promise<void>;
  /** Stops what writes the data, for the last project first. */
  stop?(interrupt: Interrupt): Promise<void>;
  fill?(filling: Filling): Promise<void>;
  beforeRollout?(): Promise<void>;
  /** Runs after the rollout of its project, before that of the next. */
  rolledOut?(): Promise<void>;
  /** Runs after all rollouts have succeeded. */
  finish?(): Promise<void>;
  /** Runs instead of `finish` after any failure since the question, for the last task first. Must cope with steps that did not run. */
  undo?(): Promise<void>;
}

export type DeployFields = Partial<
  Pick<DeployRequest, "takeOver" | "pullPolicy" | "keepsBuilds">
>;

/** Parameters for filling volumes. */
export interface Filling {
  interrupt: Interrupt;
  /** Nodes that the agent plans for new volumes, by name. Whoever creates a volume sets its node here, so that its group can follow. */
  volumeNodes: Record<string, string>;
}

/** A folder or file with which a new volume is filled. All parts of a volume are on one machine. */
export interface CopiedPart {
  /** What the user calls it. */
  label: string;
  /** These three are as in the message `SourcePart`. */
  path: string;
  subpath: string;
  excluded?: string[];
  volume: string;
  sizeBytes: number;
  /** Name of its node; absent if it is on this machine. */
  node?: string;
  /** The replica whose image declares the volume. */
  slot?: { id: string; service: Service };
  /** Set if its files have the ids of a user namespace. */
  idMaps?: IdMaps;
}
