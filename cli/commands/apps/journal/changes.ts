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
  /** The folders that a move from Docker puts in place, and the containers of that project that write to such folders. */
  places: { application: string; paths: string[]; writers: { id: string; name: string }[] }[];
  stoppedServices: { application: string; services: string[] }[];
  /** In the order in which they stop. */
  stoppedProjects: StoppedProject[];
  /** Applications that replace those projects, in the order of their rollouts. `isDiscarded` is set once one can no longer serve. */
  takeOvers: { application: string; volumes: VolumeSelection; isDiscarded?: boolean }[];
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
