import type { ConvertVolumesRequest } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { checkCopies, parseMounts } from "../../spec/mounts.ts";
import type { MirrorStatus } from "../../workloads/volume_provider.ts";
import type { StoredVolume, VolumeCopy } from "../../../runtime/volumes/mod.ts";
import type { MirrorCopy, Mirroring, Register } from "./core/register.ts";
import type { DiskImage } from "./core/restore_steps.ts";
import type { VolumeContent } from "./volume_content.ts";

/** What a workload asks of its volumes. */
export interface MirrorRequest {
  mounts: readonly ContainerMount[];
  /** Number of copies; zero for no change. */
  copies: number;
  /** Number of copies below which no write is confirmed; zero for no change. */
  minCopies: number;
  /** Set if the volumes are new, and get this much data before any workload has them, until `signal` aborts. */
  filling?: { dataBytes: number; signal: AbortSignal };
}

/** Returns the request of a message. Throws if that is malformed. */
export function mirrorRequestOf({ mounts, copies, minCopies }: ConvertVolumesRequest): MirrorRequest {
  checkCopies(copies, minCopies);
  return { mounts: parseMounts(mounts), copies, minCopies };
}

/**
 * What restores need for volumes that are disk images. Until a register lists an image, it lies in the directory of its volume (`dir`), and
 * is renamed or deleted with that. Implemented in agent/storage/mirrors/restored_images.ts.
 */
export interface ImageRestores {
  /** Returns why this node can store no image; undefined if it can. */
  refusal(): Promise<string | undefined>;
  /** Creates an image with this content, durably. Throws `precondition` if the disk fails or reaches its reserve meanwhile. */
  write(
    dir: string,
    volume: { name: string; content: VolumeContent; mirroring: Mirroring },
  ): Promise<DiskImage>;
  /** Describes the image in a directory; undefined if it has none. */
  inspect(dir: string): Promise<DiskImage | undefined>;
  /** Throws `precondition` unless other nodes have room for `min_copies` of all these volumes, besides their present copies. */
  checkRoom(volumes: readonly { register: Register; dataBytes: number }[]): Promise<void>;
  /**
   * Copies an image to new mirrors of a volume of this node, and returns those that are equal. They are deleted unless they are current
   * when `kept` is disposed. Throws `precondition` if they are too few for `min_copies`.
   */
  stageMirrors(
    dir: string,
    options: { name: string; kept: DisposableStack; signal: AbortSignal },
  ): Promise<MirrorCopy[]>;
  /** Returns the mirrors that answer, and still have the image. Throws like {@linkcode stageMirrors}. */
  confirmMirrors(name: string, image: DiskImage): Promise<MirrorCopy[]>;
  /** Writes what the kernel has cached of a volume, if it is mounted. Throws `unavailable` if that makes no progress. */
  flush(name: string, signal: AbortSignal): Promise<void>;
  /** Unmounts a reserved volume whose workloads have stopped. Throws rather than lose a write. */
  unmount(name: string): Promise<void>;
  /** Makes the image in a directory, if there is one, the file of a copy that the register now lists. */
  adopt(dir: string, copy: VolumeCopy): Promise<void>;
  /** Reverses {@linkcode adopt} for a copy that is replaced or set aside. Returns false if its data is missing. */
  retire(volume: StoredVolume): Promise<boolean>;
}

/** What the volumes of a node need from its mirrors, by their names. Implemented by `mirroredVolumes` in agent/storage/mirrors/mod.ts. */
export interface MirroredVolumes {
  /** Throws the reason if {@linkcode configure} would refuse. Changes nothing. */
  check(request: MirrorRequest): Promise<void>;
  /** Throws `precondition` unless other nodes have room for the mirrors of new volumes with this much data. */
  checkRoom(request: { copies: number; neededBytes: number }): Promise<void>;
  /** Returns the number of copies of new volumes whose workloads ask for none. */
  byDefault(): number;
  /** Applies the request of a workload that is about to be created. This node holds its volumes. */
  configure(request: MirrorRequest, signal?: AbortSignal): Promise<void>;
  /**
   * Applies the request of a later workload while the present ones run, which restart once. Resolves when its `min_copies` holds. Leaves
   * small volumes to {@linkcode configure}, which needs no additional restart.
   */
  convertEarly(request: MirrorRequest, signal: AbortSignal): Promise<void>;
  /** Mounts a volume that this node holds at its data directory. Throws `unavailable` without a majority. */
  open(name: string): Promise<void>;
  /** Unmounts a volume that is being removed. The caller holds the lock of the name. */
  close(name: string): Promise<void>;
  /** Ends the mount of a volume that this node has lost. Throws `unavailable` while a move may still bring it back. */
  vacate(name: string): Promise<void>;
  readonly images: ImageRestores;
  /** Lowers `min_copies` of recovered volumes to the number of copies that this cluster can keep. Returns a warning for each change. */
  fitMinCopies(names: readonly string[]): Promise<string[]>;
  /** Waits until the volumes have all their copies in sync. Returns a message for each that cannot get them now. */
  awaitCopies(names: readonly string[], signal: AbortSignal): Promise<string[]>;
  /** Reports whether a volume is an image that this node has mounted. False for a mount that a build without snapshots has made. */
  hasSnapshots(name: string): Promise<boolean>;
  /**
   * Does the slow part of snapshots while the workloads run, and keeps flushing the volumes until they are taken. `signal` also breaks
   * them later. Throws `unavailable`, or `exhausted` for a full disk and for too many snapshots of a volume.
   */
  prepareSnapshots(names: readonly string[], signal: AbortSignal): Promise<VolumeSnapshots>;
  status(name: string): MirrorStatus;
  /** Returns the ids of the volumes of which this node has a copy in sync that receives no writes from another node. */
  closedMirrors(): Promise<string[]>;
}

/** The files of several volumes at one instant; see `Snapshot` in runtime/mirror/contract.ts. Disposal never throws. */
export interface VolumeSnapshots extends AsyncDisposable {
  /** Fixes the instant. Call it once, while all users of the volumes are paused. Its duration does not grow with their data. */
  take(signal: AbortSignal): Promise<void>;
  /** Names of the volumes that were written faster than they could be flushed. Their snapshots are what a power cut would leave. */
  readonly unflushed: readonly string[];
  /** Mounts the snapshot of a volume read-only, and returns a directory that has its files in `data`. Call it after the pause. */
  open(name: string): Promise<string>;
  /** Aborts soon after any of the snapshots has broken, with the error that all methods then throw. */
  readonly broken: AbortSignal;
  /** Throws unless all reads so far were right. Call it after the last one, also if that has failed: its error has the reason. */
  verify(): Promise<void>;
}

/** Returns what the operator is told about a volume in {@linkcode VolumeSnapshots.unflushed}. */
export function unflushedWarning(name: string): string {
  return `volume "${name}" was written faster than it could be flushed, so its snapshot may lack the latest writes that were not synced, ` +
    "as after a power cut; repeat the backup or export when it is less busy";
}
