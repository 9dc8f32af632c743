import type { ConvertVolumesRequest } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { parseMounts } from "../../spec/mounts.ts";
import { type VolumeOptions, volumeOptionsOf } from "../../spec/volume_options.ts";
import type { MirrorStatus } from "../../workloads/volume_provider.ts";
import type { StoredVolume, VolumeCopy } from "../../../runtime/volumes/mod.ts";
import type { MirrorCopy, Mirroring, Register } from "./core/register.ts";
import type { DiskImage } from "./core/restore_steps.ts";
import type { VolumeContent } from "./volume_content.ts";

/** The mirror settings that a workload requests for its volumes. */
export interface MirrorRequest {
  mounts: readonly ContainerMount[];
  /** For an option that is not given, a volume keeps its setting, and a new one gets the defaults of core/spare.ts. */
  options: VolumeOptions;
  /**
   * Set if the volumes are new, and are being seeded with `dataBytes` of data before any workload uses them.
   * `signal` aborts when the seeding ends.
   */
  filling?: Pick<PlannedCopies, "joins"> & { dataBytes: number; signal: AbortSignal };
}

/** The mirror settings that the workloads of a volume will request, before either of them exists. */
export interface PlannedCopies {
  copies: number;
  minCopies?: number;
  /** Names of the other volumes of these workloads, whose settings the new volume takes. */
  joins?: readonly string[];
}

/** Converts a `ConvertVolumesRequest` message to a mirror request. Throws if the message is malformed. */
export function mirrorRequestOf(request: ConvertVolumesRequest): MirrorRequest {
  return mirrorRequestFor(parseMounts(request.mounts), volumeOptionsOf(request));
}

/** Returns the request of a workload. `options` are those of the whole workload; its mounts have the others. */
export function mirrorRequestFor(mounts: readonly ContainerMount[], options: VolumeOptions): MirrorRequest {
  return { mounts, options: { ...options, snapshots: wantsSnapshots({ mounts }) } };
}

export function wantsSnapshots({ mounts }: Pick<MirrorRequest, "mounts">): boolean {
  return mounts.some((mount) => mount.type === "volume" && mount.hasSnapshots);
}

/** Whether a restore may lower a default minimum to 1, if no other node has room for the restored data. */
export interface MinimumConsent {
  acceptsLowerMinimum: boolean;
}

/**
 * The operations that restores need for volumes that are disk images. Until a restored image is listed in the
 * volume's replicated state, it is stored in the volume's directory (`dir`), and is renamed or deleted with
 * that directory. Implemented in agent/storage/mirrors/restored_images.ts.
 */
export interface ImageRestores {
  /** Returns why this node cannot store a disk image, or undefined if it can. */
  refusal(): Promise<string | undefined>;
  /**
   * Durably creates a disk image with this content. Throws `precondition` if the disk fails or reaches its
   * reserve meanwhile.
   */
  write(
    dir: string,
    volume: { name: string; content: VolumeContent; mirroring: Mirroring },
  ): Promise<DiskImage>;
  /** Describes the disk image in a directory, or returns undefined if there is none. */
  inspect(dir: string): Promise<DiskImage | undefined>;
  /**
   * Throws `precondition` unless other nodes have space for `min_copies` copies of all these volumes, in
   * addition to their current copies.
   */
  checkRoom(
    volumes: readonly { register: Register; dataBytes: number }[],
    consent: MinimumConsent,
  ): Promise<void>;
  /**
   * Copies a restored disk image to new mirrors, and returns the mirrors whose data is identical to the
   * image. Disposing `kept` deletes these mirrors, unless the restore has committed and made them copies of
   * the volume. Throws `precondition` if there are too few mirrors for `min_copies`.
   */
  stageMirrors(
    dir: string,
    options: MinimumConsent & { name: string; kept: DisposableStack; signal: AbortSignal },
  ): Promise<MirrorCopy[]>;
  /**
   * Returns the mirrors of a restored disk image that respond and still have the image. Throws `precondition`
   * if there are too few of them for `min_copies`.
   */
  confirmMirrors(name: string, image: DiskImage): Promise<MirrorCopy[]>;
  /**
   * Flushes the kernel's cache of a volume, if it is mounted. Throws `unavailable` if the flush makes no
   * progress.
   */
  flush(name: string, signal: AbortSignal): Promise<void>;
  /**
   * Unmounts a volume that the caller has reserved, after its workloads have stopped. Throws if unmounting
   * would lose writes.
   */
  unmount(name: string): Promise<void>;
  /**
   * Moves a restored disk image from `dir` to the place of the volume copy `copy`, which the volume's
   * replicated state now lists. Does nothing if `dir` has no disk image.
   */
  adopt(dir: string, copy: VolumeCopy): Promise<void>;
  /**
   * Moves the disk image of a volume copy from the shared directory of copies back into its volume's
   * directory, because the copy is being replaced or set aside. Returns false if the image is missing.
   */
  retire(volume: StoredVolume): Promise<boolean>;
}

/**
 * The operations that a node's volumes need from the mirroring feature, by volume name. Implemented by
 * `mirroredVolumes` in agent/storage/mirrors/mod.ts.
 */
export interface MirroredVolumes {
  /**
   * Throws if the requested mirror settings cannot be applied, so that {@linkcode configure} would reject
   * them. Changes nothing.
   */
  check(request: MirrorRequest): Promise<void>;
  /**
   * Throws `precondition` unless other nodes have space for the mirrors of new volumes with `neededBytes` of
   * data.
   */
  checkRoom(request: PlannedCopies & { neededBytes: number }): Promise<void>;
  /** Returns the default number of copies for new volumes whose workloads request no number. */
  byDefault(): number;
  /** Returns the `min_copies` of those volumes, or 0 if the cluster has set none. */
  minByDefault(): number;
  /**
   * Applies the mirror settings of a workload that is about to be created. This node must be the primary of
   * its volumes.
   */
  configure(request: MirrorRequest, signal?: AbortSignal): Promise<void>;
  /**
   * Turns on mirroring for the volumes of a workload that is yet to be deployed, while their current
   * workloads still run. Those workloads are restarted once, when a volume is converted to a disk image.
   * Resolves when the requested or default `min_copies` is in force.
   *
   * Skips small volumes. {@linkcode configure} converts a small volume when the new workload starts, which
   * needs no additional restart. A shared volume is not skipped if its writes will need a mirror.
   */
  convertEarly(request: MirrorRequest, signal: AbortSignal): Promise<void>;
  /**
   * Mounts a volume at its data directory. This node must be its primary. Throws `unavailable` without a
   * majority.
   */
  open(name: string): Promise<void>;
  /** Prepares a mounted volume for the start of a workload; see `Journaling.beforeStart`. */
  beforeStart(name: string, signal?: AbortSignal): Promise<void>;
  /** Creates directories of databases in a mounted volume that is about to be filled; see `Journaling.beforeFilling`. */
  beforeFilling(name: string, paths: readonly string[]): Promise<void>;
  /** Unmounts a volume that is being removed. The caller must hold the lock for the volume's name. */
  close(name: string): Promise<void>;
  /**
   * Unmounts a volume for which this node is no longer the primary. Throws `unavailable` while an unfinished
   * move may still return the volume to this node.
   */
  vacate(name: string): Promise<void>;
  readonly images: ImageRestores;
  /**
   * Lowers `min_copies` of recovered volumes to what this cluster can keep. Returns a warning for each change. With
   * `keepsExplicit`, lowers only default minimums. Each of the `groups` names volumes that fail over together.
   */
  fitMinCopies(
    groups: readonly (readonly string[])[],
    options?: { keepsExplicit: boolean },
  ): Promise<string[]>;
  /** Returns whether fewer than three members have room for a new volume with `dataBytes` of data. */
  lacksRoomForSpare(dataBytes: number): Promise<boolean>;
  /**
   * Lowers the default minimum of each group of volumes for which fewer than three members have room. The groups
   * are lists of volume ids. Skips volumes of which this node has no copy in sync.
   */
  fitDefaults(groups: readonly string[][]): Promise<void>;
  /** Waits until the volumes have all their copies in sync. Returns a message for each that cannot get them now. */
  awaitCopies(names: readonly string[], signal: AbortSignal): Promise<string[]>;
  /**
   * Returns whether a volume is a disk image that this node has mounted, and so supports snapshots. False for
   * a mount made by a version without snapshots.
   */
  hasSnapshots(name: string): Promise<boolean>;
  /**
   * Converts a plain directory, and the volumes that are used with it, to disk images for the sake of backups.
   * This restarts their workloads. Returns false without a change if the volume already is a disk image, or if
   * its owner has turned snapshots off. Throws `precondition` if the node has no room.
   */
  addSnapshots(name: string): Promise<boolean>;
  /**
   * Does the slow part of taking snapshots while the workloads run, and keeps flushing the volumes until the
   * snapshots are taken. Aborting `signal` later also destroys the snapshots. Throws `unavailable`, or
   * `exhausted` if the disk is full or a volume has too many snapshots.
   */
  prepareSnapshots(names: readonly string[], signal: AbortSignal): Promise<VolumeSnapshots>;
  status(name: string): MirrorStatus;
  /**
   * Returns the ids of the volumes for which this node has an in-sync copy that receives no writes from
   * another node.
   */
  closedMirrors(): Promise<string[]>;
}

/**
 * Snapshots of several volumes at one instant; see `Snapshot` in runtime/mirror/contract.ts. Disposal never
 * throws.
 */
export interface VolumeSnapshots extends AsyncDisposable {
  /**
   * Takes the snapshots. Call it once, while all users of the volumes are paused. Its duration does not
   * depend on the amount of data.
   */
  take(signal: AbortSignal): Promise<void>;
  /** Names of the volumes that were written faster than they could be flushed. Their snapshots are what a power cut would leave. */
  readonly unflushed: readonly string[];
  /** Mounts the snapshot of a volume read-only, and returns a directory that has its files in `data`. Call it after the pause. */
  open(name: string): Promise<string>;
  /** Aborts soon after any of the snapshots has broken, with the error that all methods then throw. */
  readonly broken: AbortSignal;
  /**
   * Throws unless all reads from the snapshots so far returned correct data. Call it after the last read,
   * even if that read failed, because this method's error names the cause.
   */
  verify(): Promise<void>;
}

/**
 * Returns the warning for a volume that could not be flushed before its snapshot. See {@linkcode
 * VolumeSnapshots.unflushed}.
 */
export function unflushedWarning(name: string): string {
  return `volume "${name}" was written faster than it could be flushed, so its snapshot may lack the latest writes that were not synced, ` +
    "as after a power cut; repeat the backup or export when it is less busy";
}
