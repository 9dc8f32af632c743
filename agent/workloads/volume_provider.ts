import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Volume } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import type { ContainerMount } from "../../runtime/engine.ts";
import type { StoredVolume, VolumeFilter } from "../../runtime/volumes/mod.ts";
import type { Containment } from "../../runtime/volumes/node_paths.ts";
import type { JobSpec } from "../spec/mod.ts";

/**
 * The interface through which workloads use this node's volumes. `NodeVolumes` in
 * agent/storage/volumes/node_volumes.ts implements it, and documents the errors.
 */
export interface VolumeProvider {
  /** Throws unless this node can provide these mounts. Creates nothing. */
  check(
    mounts: readonly ContainerMount[],
    options?: Containment & MountingWorkload,
  ): Promise<void>;
  /**
   * Filters `paths` down to the ones that exist on this node and that the application's workloads may mount.
   * Without `application`, checks for standalone workloads.
   */
  findSources(paths: readonly string[], application?: string): Promise<string[]>;
  /** Returns the path at which this node stores, or would store, the files of a volume. */
  dataPath(name: string): string;
  /** Prepares the mounts of a workload that is about to start, and creates missing volumes. */
  acquire(
    mounts: readonly ContainerMount[],
    options?: AcquireOptions,
  ): Promise<AcquiredMounts>;
  /**
   * Resolves once it is certain that no other node has newer data for the volumes among these mounts. Only
   * then may a process start with them.
   */
  requireCurrent(mounts: readonly ContainerMount[], signal?: AbortSignal): Promise<void>;
  /**
   * Resolves once all in-sync copies of mirrored volumes have what was written through these mounts. Throws
   * `unavailable` if that makes no progress.
   */
  flush(mounts: readonly ContainerMount[], signal: AbortSignal): Promise<void>;
  /** Reports whether there are named volumes among these mounts, and all are mirrored. */
  areMirrored(mounts: readonly ContainerMount[]): boolean;
  /** Returns a notice for each of these volumes that was restored from a backup. */
  restoreNotices(mounts: readonly ContainerMount[]): string[];
  /** Returns a warning if these volumes do not get the number of copies that their workload asks for. */
  copyWarning(
    mounts: readonly ContainerMount[],
    request: { volumeCopies?: number; volumeMinCopies?: number },
  ): string | undefined;
  /** Returns the names of a workload's volumes, including those that its image declares. */
  of(workload: { id: string; mounts: readonly ContainerMount[] }): Promise<string[]>;
  list(isWanted?: VolumeFilter): Promise<ListedVolume[]>;
  /** Deletes a volume and its data. It must not be mounted. */
  remove(name: string): Promise<void>;
  readonly handover: VolumeHandover;
  /**
   * Checks and records the host directories that a workload reads; see `ReadDirectories` in
   * agent/storage/volumes/read_directories.ts.
   */
  readonly readDirectories?: Record<"require" | "note", (request: VmSpawnRequest) => Promise<void>>;
}

/**
 * The step of a move in which volumes pass from one node to another. Implemented by `Handover` in
 * agent/storage/volumes/handover.ts.
 */
export interface VolumeHandover {
  /**
   * Called on the node that the volumes are moving away from. Durably records that this node releases its
   * copies to the new node.
   */
  release(names: readonly string[]): Promise<void>;
  /** On the node that a volume has moved away from: deletes the copy that it has released. */
  discard(name: string): Promise<void>;
  /**
   * Called on the node that volumes are moving to. Takes ownership of the volumes that the node `from` has
   * sent, and returns the names of those that it now owns.
   */
  accept(names: readonly string[], from: string): Promise<string[]>;
  /**
   * Called on the destination node of a failed move. Makes the volume copies that it has received unavailable
   * to workloads.
   */
  withdraw(names: readonly string[], options: { isRefused: boolean }): Promise<void>;
  /**
   * Reports whether this node has become the owner of all of these volumes, which a move has sent to it.
   * Throws `unavailable` if it cannot tell yet.
   */
  areOwn(names: readonly string[]): Promise<boolean>;
  /**
   * Reports whether this node can tell if the move of these volumes has succeeded, without asking the node
   * `from` that sent them.
   */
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
  /** The state of the volume's mirroring. Absent unless the volume is mirrored, or is set to be. */
  mirror?: MirrorStatus;
}

/** The state of a mirrored volume that only its primary node knows. */
export interface MirrorStatus {
  /** Why the volume is not mounted, or why its writes are blocked. */
  problem?: string;
  /** Error messages of the volume's failing repairs, conversions and comparisons of copies. */
  warnings: string[];
  /** Progress of each copy that is being resynced, from 0 to 1, by copy id. */
  progress: ReadonlyMap<string, number>;
  /** While the volume has too few usable copies: why each of the others is unusable, by copy id. */
  faults?: ReadonlyMap<string, string>;
  /**
   * The method by which the volume's writes are replicated to its copies, and why that method was chosen.
   * Absent while the volume is not mounted.
   */
  dataPath?: { kind: Volume["dataPath"]; reason: string };
}

/** A workload of this node that has volumes. */
export interface VolumeUser {
  id: string;
  volumes: readonly string[];
  /**
   * Returns whether a volume moves and fails over together with this workload, even if no workload currently
   * mounts it. Absent if there are no such volumes besides `volumes`.
   */
  isOfGroup?: (name: string) => boolean;
  /** Whether mirrors take over the workload's volumes if this node fails. The volumes then need leases. */
  mayFailOver: boolean;
  /** Whether the workload has a process, even one in a suspended microVM. */
  isRunning: boolean;
}

/** The settings of a workload that affect its mounts. */
export interface MountingWorkload {
  /** The workload's application, whose allowed host directories it may mount. */
  application?: string;
  /** The workload's settings as a job. The volumes that it borrows keep their numbers of copies. */
  job?: JobSpec;
  /** The numbers of copies that the workload requests. */
  volumeCopies?: number;
  volumeMinCopies?: number;
}

export interface AcquireOptions extends MountingWorkload {
  /**
   * The source node, if the workload is moving to this node. Volumes copied from there can be used before the
   * handover.
   */
  takenFrom?: string;
  /** Returns whether another workload also uses a volume. Such volumes are kept after a failure. */
  isShared?: (name: string) => boolean;
  signal?: AbortSignal;
}
