import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerMount } from "../../runtime/engine.ts";
import type { StoredVolume } from "../../runtime/volumes/mod.ts";
import type { Containment } from "../../runtime/volumes/node_paths.ts";

/** What workloads need of this node's volumes. `NodeVolumes` in agent/storage/volumes/node_volumes.ts implements it, and names the errors. */
export interface VolumeProvider {
  /** Throws unless this node can provide these mounts. Creates nothing. */
  check(
    mounts: readonly ContainerMount[],
    options?: Containment & { application?: string; volumeCopies?: number; volumeMinCopies?: number },
  ): Promise<void>;
  /** Returns those of these paths at which this node has files that the workloads of an application, or of none, may mount. */
  findSources(paths: readonly string[], application?: string): Promise<string[]>;
  /** Returns the path at which this node has, or would have, the files of a volume. */
  dataPath(name: string): string;
  /** Prepares the mounts of a workload that is about to start, and creates missing volumes. */
  acquire(
    mounts: readonly ContainerMount[],
    options?: {
      volumeCopies?: number;
      volumeMinCopies?: number;
      application?: string;
      takenFrom?: string;
      isShared?: (name: string) => boolean;
      signal?: AbortSignal;
    },
  ): Promise<AcquiredMounts>;
  /** Resolves once a process may start with these mounts, because no other node has newer data. */
  requireCurrent(mounts: readonly ContainerMount[], signal?: AbortSignal): Promise<void>;
  /** Reports whether there are named volumes among these mounts, and all are mirrored. */
  areMirrored(mounts: readonly ContainerMount[]): boolean;
  /** Returns a message for each of these volumes that went back to a backup. */
  restoreNotices(mounts: readonly ContainerMount[]): string[];
  /** Returns a warning if these volumes do not get the number of copies that their workload asks for. */
  copyWarning(
    mounts: readonly ContainerMount[],
    request: { volumeCopies?: number; volumeMinCopies?: number },
  ): string | undefined;
  /** Returns the names of a workload's volumes, including those that its image declares. */
  of(workload: { id: string; mounts: readonly ContainerMount[] }): Promise<string[]>;
  list(): Promise<ListedVolume[]>;
  /** Deletes a volume and its data. It must not be mounted. */
  remove(name: string): Promise<void>;
  readonly handover: VolumeHandover;
  /** See `ReadDirectories` in agent/storage/volumes/read_directories.ts. */
  readonly readDirectories?: Record<"require" | "note", (request: VmSpawnRequest) => Promise<void>>;
}

/** The step of a move at which volumes change their node. Implemented by `Handover` in agent/storage/volumes/handover.ts. */
export interface VolumeHandover {
  /** On the old node: stores that it gives up its copies. */
  release(names: readonly string[]): Promise<void>;
  /** On the old node: deletes a released copy. */
  discard(name: string): Promise<void>;
  /** On the new node: takes the volumes that node `from` has sent. Returns the names of those that it now owns. */
  accept(names: readonly string[], from: string): Promise<string[]>;
  /** On the new node: takes the copies of a failed move out of use. */
  withdraw(names: readonly string[], options: { isRefused: boolean }): Promise<void>;
  /** Reports whether this node has accepted all of these volumes. Throws `unavailable` if it cannot tell yet. */
  areOwn(names: readonly string[]): Promise<boolean>;
  /** Reports whether the outcome of a move is known without asking its old node `from`. */
  areDecided(names: readonly string[], from: string): Promise<boolean>;
}

/** Mounts that are ready for the start of a container. */
export interface AcquiredMounts {
  /** The requested mounts, with the sources of bind mounts normalized. */
  mounts: ContainerMount[];
  /** Removes the volumes that were created for these mounts, except shared ones. Called if the workload cannot start. */
  undo(): Promise<void>;
}

/** A volume of this node. */
export interface ListedVolume extends StoredVolume {
  /** Id of the volume. An anonymous volume has its name as id. */
  id: string;
  /** Path of the volume's data; absent if the data is missing. */
  path?: string;
  /** Absent unless it is mirrored, or should be. */
  mirror?: MirrorStatus;
}

/** What only the holder knows about a mirrored volume. */
export interface MirrorStatus {
  /** Why it is not mounted, or its writes wait. */
  problem?: string;
  /** Error messages of failing repairs, conversions and comparisons. */
  warnings: string[];
  /** Progress of the copies that catch up, from 0 to 1, by their id. */
  progress: ReadonlyMap<string, number>;
  /** How its writes reach the copies, and why; absent without a mount. */
  dataPath?: { kind: string; reason: string };
}

/** A workload of this node that has volumes. */
export interface VolumeUser {
  id: string;
  volumes: readonly string[];
  /** Reports whether a volume belongs to its group, even if no workload mounts it; absent if the group has only `volumes`. */
  isOfGroup?: (name: string) => boolean;
  /** Whether mirrors take over its volumes if this node fails. The volumes then need leases. */
  mayFailOver: boolean;
  /** Whether it has a process, also in a suspended virtual machine. */
  isRunning: boolean;
}
