import type { JsonValue } from "@bufbuild/protobuf";
import type { Destination } from "../../../../agent/node/root_access.ts";
import type { ProjectOptions } from "../../../options/mod.ts";

/** Where a deployment notes what must be undone even if its command dies. */
export interface Journal {
  readonly changes: Changes;
  /** Adds a change, and returns when it is on the disk. */
  add<Kind extends keyof Changes>(kind: Kind, change: Changes[Kind][number]): Promise<void>;
  /** Stores the changes. Throws `CommandError`. */
  save(): Promise<void>;
}

/** What a deployment has changed, or is about to change. */
export interface Changes {
  /** The `CopyRequest`s that it has begun. */
  copies: JsonValue[];
  /** Names of the images that it has brought from Docker. */
  images: string[];
  /** For each project of Docker, the folders that its move covers. With `isRaised`, the move has blocked it, and an undo frees it. */
  covers: (Barrier & { paths: string[]; isRaised?: boolean })[];
  stoppedServices: StoppedServices[];
  /** In the order in which they stop. */
  stoppedProjects: StoppedProject[];
  /** Applications that replace those projects, in the order of their rollouts. */
  takeOvers: BegunTakeOver[];
  /** Set while Compose creates containers for the way back. */
  liftedBarriers: Barrier[];
  /** In the order in which Docker starts them. */
  departures: Departure[];
}

/** Services that ran before the command stopped them. */
export interface StoppedServices {
  application: string;
  services: string[];
  /** Set once no stop is under way. */
  isSettled?: boolean;
}

/** A way back to Docker that is about to remove its application. After that it is completed, and not undone. */
export interface Departure {
  application: string;
  /** Real path of the project. */
  folder: string;
  /** The working directory and the variables with which Compose reads it. */
  cwd: string;
  env: Record<string, string>;
  /** The flags that select the project in Docker, and the keys of the services that run there. Version 0.4.0 stored neither. */
  selection?: ProjectOptions;
  services?: string[];
  /**
   * Set if the project joins a network of another one that leaves. Compose stores the id of an external network in each container, and the
   * network gets a new id when its block is lifted. So the start must replace the containers, which keeps their anonymous volumes.
   */
  recreates?: boolean;
  destinations: Destination[];
  /** Names of the volumes of its covered folders. */
  released: string[];
  /** Whether any service ran, and the names of those that the user had stopped. */
  wasRunning: boolean;
  idleServices: string[];
  /** Set once all destinations have their files, before Docker can write to them. */
  isInstalled?: boolean;
}

export interface BegunTakeOver {
  application: string;
  volumes: VolumeSelection;
  /** Whether a service has the node's network, where nothing keeps clients from it. */
  isExposed: boolean;
  /** Set once an undo has found the application, and is about to remove it. */
  isDiscarded?: boolean;
}

/** What is blocked of a project in Docker: the names of its containers, which need not exist, and of its networks. */
export interface Barrier {
  application: string;
  containers: string[];
  networks: string[];
}

/** How a project of Docker ran before it was stopped. */
export interface StoppedProject {
  /** The containers that ran, dependencies first. `isAwaited` means that others depend on its health. */
  stages: { id: string; name: string; isPaused: boolean; isAwaited: boolean }[][];
  /** The restart policies that were changed. */
  policies: { id: string; before: string; after: string }[];
  /** Ids of the containers that were last told to stop. */
  stopping: string[];
}

/** Volumes by their names, and by the ids of the slots whose images declare them. */
export interface VolumeSelection {
  names: string[];
  slots: string[];
}
