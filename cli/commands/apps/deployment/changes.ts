import type { JsonValue } from "@bufbuild/protobuf";
import type { Destination } from "../../../../agent/node/root_access.ts";
import type { ProjectOptions } from "../../../options/mod.ts";

/** Records the changes of a deployment, so that they can be undone even if the command dies. */
export interface Journal {
  readonly changes: Changes;
  /** Adds a change of the deployment to the undo journal, and resolves once it is on disk. */
  add<Kind extends keyof Changes>(kind: Kind, change: Changes[Kind][number]): Promise<void>;
  /** Writes the deployment's recorded changes to the undo journal on disk. Throws `CommandError`. */
  save(): Promise<void>;
}

/** What a deployment has changed, or is about to change. */
export interface Changes {
  /**
   * The requests (`CopyRequest`, as JSON) with which the deployment has told the agent that it is copying
   * initial data into volumes.
   */
  copies: JsonValue[];
  /** Names of the images that the deployment has imported from Docker. */
  images: string[];
  /**
   * For each Docker project, the directories that the migration converts to managed directories. `isRaised`
   * is set once the migration has occupied the project's container and network names, so that Docker can no
   * longer start the project. A rollback frees these names.
   */
  covers: (DockerBlock & { paths: string[]; isRaised?: boolean })[];
  stoppedServices: StoppedServices[];
  /** The Docker projects that the deployment stops, in the order in which it stops them. */
  stoppedProjects: StoppedProject[];
  /** The applications that replace the stopped Docker projects, in rollout order. */
  takeOvers: StartedMigration[];
  /**
   * The Docker blocks (occupied names that keep Docker from starting a project) that are temporarily lifted,
   * so that Compose can create the containers for a migration back to Docker.
   */
  liftedBarriers: DockerBlock[];
  /** The migrations back to Docker, in the order in which Docker starts the projects. */
  departures: MigrationToDocker[];
}

/** Running services that a deployment command has stopped temporarily. */
export interface StoppedServices {
  application: string;
  services: string[];
  /** Set once the call that stops the services has returned or failed. */
  isSettled?: boolean;
}

/**
 * A migration back to Docker that is about to remove its application from the cluster. Once the application
 * is removed, recovery completes the migration instead of undoing it.
 */
export interface MigrationToDocker {
  application: string;
  /** Path of the project directory, with symbolic links resolved. */
  folder: string;
  /** The working directory in which Docker Compose is run. `env` has its environment variables. */
  cwd: string;
  env: Record<string, string>;
  /**
   * The Docker Compose flags that select the project. The next field lists the services to run in Docker, by
   * their keys in the Compose file. Both fields are absent in data that version 0.4.0 has stored.
   */
  selection?: ProjectOptions;
  services?: string[];
  /**
   * Whether starting the project in Docker must recreate its containers, which preserves their anonymous
   * volumes.
   *
   * This is needed if the project joins a network of another project that also migrates back. That network is
   * created anew with a new id, while the existing containers still refer to the old id.
   */
  recreates?: boolean;
  destinations: Destination[];
  /** Names of the volumes behind the project's managed directories. */
  released: string[];
  /** Whether any service was running. `idleServices` names the services that the user had stopped. */
  wasRunning: boolean;
  idleServices: string[];
  /** Set once the data has been copied to all its destinations in Docker, before Docker can write to it. */
  isInstalled?: boolean;
}

export interface StartedMigration {
  application: string;
  volumes: VolumeSelection;
  /**
   * Whether a service uses the host network, so that clients can reach it before the migration is complete.
   */
  isExposed: boolean;
  /** `AppFolders.served_until_ms` before the migration. Absent in data that version 0.5.0 has stored. */
  servedUntilMs?: number;
  /**
   * Set once the rollback of a failed migration has found the application in the cluster, and is about to
   * remove it.
   */
  isDiscarded?: boolean;
}

/**
 * A Docker block: the container and network names that are occupied so that Docker cannot start a project.
 * The containers need not exist.
 */
export interface DockerBlock {
  application: string;
  containers: string[];
  networks: string[];
}

/** The state of a Docker project before the migration stopped it. */
export interface StoppedProject {
  /**
   * The containers that were running, in stages with dependencies first. `isAwaited` means that other
   * containers wait until this one is healthy.
   */
  stages: { id: string; name: string; isPaused: boolean; isAwaited: boolean }[][];
  /** The container restart policies that the migration changed, with the old and new values. */
  policies: { id: string; before: string; after: string }[];
  /** Ids of the containers in the most recent stop request. */
  stopping: string[];
}

/**
 * A set of volumes. Named volumes are selected by name, and volumes that an image declares by the slot id of
 * their replica.
 */
export interface VolumeSelection {
  names: string[];
  slots: string[];
}
