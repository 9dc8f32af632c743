import type { JsonValue } from "@bufbuild/protobuf";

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
  /** For each project of Docker, the folders that its move covers. */
  covers: (Barrier & { paths: string[] })[];
  stoppedServices: { application: string; services: string[] }[];
  /** In the order in which they stop. */
  stoppedProjects: StoppedProject[];
  /** Applications that replace those projects, in the order of their rollouts. */
  takeOvers: BegunTakeOver[];
}

export interface BegunTakeOver {
  application: string;
  volumes: VolumeSelection;
  /** Whether a service has the node's network, where nothing keeps clients from it. */
  isExposed: boolean;
  /** Set once it can no longer serve. */
  isDiscarded?: boolean;
}

/** What is blocked of a project in Docker: its containers that write to covered folders, and its networks by their names. */
export interface Barrier {
  application: string;
  writers: { id: string; name: string }[];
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
