/**
 * The interface to the data path of mirrored volumes on one node. The data path makes no decisions:
 * agent/storage/mirrors decides which node is a volume's primary and which copies are in sync, and forwards
 * the calls of a {@linkcode Peer} to the other node's {@linkcode BlockCopy}. All methods throw RuntimeError.
 *
 * @module
 */
import type { DiskLevel } from "../disk_level.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import type { CopyAge, MountIdentity } from "./stamp.ts";
import type { OnProgress } from "../lib/progress.ts";

/** Size of the blocks in which copies are compared and resynced, in bytes. */
export const BLOCK_BYTES = 64 << 10;
/** Maximum number of blocks in a call for checksums. */
export const MAX_CHECKSUM_BLOCKS = 1_024;
/**
 * Maximum number of blocks that {@linkcode Mirror.listData} returns. This is part of the protocol, because a
 * shorter list counts as complete.
 */
export const MAX_LISTED_BLOCKS = 16_384;
/**
 * Size of the trailer, in bytes. The trailer is the part of a disk image after the file system, and ends with
 * the stamp.
 */
export const TRAILER_BYTES = 1 << 20;
/** Minimum size of a volume copy, in bytes. Sizes are multiples of 1 MiB. */
export const MIN_COPY_BYTES = 16 << 20;
/** Maximum size of a volume copy, in bytes. */
export const MAX_COPY_BYTES = 2 ** 43;
/**
 * Fraction of the disk's reserve that a mirror must leave free. A mirror that would use this space fails as
 * if the disk were full.
 */
export const MIRROR_FLOOR = 0.5;
/** How long a shutdown of the machine waits for a flush that is still making progress, in milliseconds. */
export const SHUTDOWN_FLUSH_MS = 600_000;
/**
 * Interval between the heartbeats of a mounted volume, in milliseconds. A heartbeat is a write to all served
 * copies, and needs no agent.
 */
export const HEARTBEAT_MS = 2_000;
/**
 * Maximum {@linkcode Mirror.idleMs} while the primary is healthy, even if the primary's agent is not running,
 * in milliseconds.
 */
export const MAX_HEARTBEAT_GAP_MS = HEARTBEAT_MS + 1_500;
/** Message for the operator about a volume whose mount was aborted. */
export const FORCED_UNMOUNT = "is unmounted by force, and loses the writes that were not synced";
/** Number of snapshots that a volume can have at a time. */
export const MAX_SNAPSHOTS = 4;
/** Messages that say why a {@linkcode Snapshot} broke or was refused. */
export const SNAPSHOT_REASONS = {
  unmount: "it was unmounted meanwhile",
  growth: "it was enlarged meanwhile; try again",
  tooMany: `${MAX_SNAPSHOTS} backups or exports are reading it already; try again when one has finished`,
};

/**
 * The volume copies of a node. The daemons of a copy outlive the agent, and the next agent finds them by the
 * copy's id. Implemented by `QemuBlockStore` in mod.ts.
 */
export interface BlockStore {
  /**
   * Returns a message with a remedy if this node lacks a program or device that it needs to store copies.
   * Otherwise returns undefined.
   */
  lacks(): Promise<string | undefined>;
  /**
   * Like {@linkcode lacks}, but also reports features that only a resync needs. Use this for reports only,
   * because such a node can still be a mirror.
   */
  defect(): Promise<string | undefined>;
  /**
   * Returns a handle for a volume copy, which need not exist yet. `id` matches `[\w-]{1,64}`. `image` is the
   * path of the image file, in an existing directory. With `skipsZeros`, written zeros take no space. Use
   * that only to seed a new image, because a database writes zeros in order to reserve space.
   */
  copy(id: string, image: string, options?: { skipsZeros?: boolean }): BlockCopy;
  /** Returns the ids of the copies that have daemons or mounts. */
  active(): Promise<string[]>;
  /**
   * Kills the daemons and removes the mounts of a copy at once, even if they are blocked. The image file can
   * then be renamed or deleted.
   */
  abort(id: string): Promise<void>;
}

/** A node's copy of a volume: a sparse file with an ext4 file system. Implemented by `QemuCopy` in mod.ts. */
export interface BlockCopy {
  /**
   * Creates the image file atomically, with an empty file system. With `isBlank`, the file has no file
   * system, for a mirror that will be resynced.
   */
  create(options: { sizeBytes: number; isBlank?: boolean }): Promise<void>;
  /** Returns the size and disk usage of the copy. Does not wait for a stalled volume. */
  usage(): Promise<CopyUsage>;
  /**
   * Returns the space that deleted files still occupy in the image. Returns undefined unless the copy is
   * mounted with a data path that never frees such space. Does not wait for a stalled volume.
   */
  deletedSpace?(): Promise<DeletedSpace | undefined>;
  readonly primary: Primary;
  readonly mirror: Mirror;
}

/** Size and disk usage of a volume copy. */
export interface CopyUsage {
  /** Capacity available to the file system in bytes, excluding the trailer. */
  sizeBytes: number;
  /** Space that the sparse image file occupies on the node's disk, in bytes. */
  allocatedBytes: number;
  /** Free and total space and inodes of the file system, while it is mounted. */
  level?: DiskLevel;
}

/** Breakdown of the space that a volume copy occupies on the node's disk, in bytes. */
export interface DeletedSpace {
  /** Space occupied by deleted files, and by the written part of the journal. */
  deletedBytes: number;
  /** Space occupied by existing files. */
  dataBytes: number;
}

/** Maximum size of the journal of a file system. */
export const MAX_JOURNAL_BYTES = 64 << 20;

/**
 * The ext4 data mode, which decides what a crash leaves of writes that were not synced; see "Files after a
 * crash" in docs/explanations/mirrors.md.
 *
 * - `ordered`: a file that was replaced by a rename has its old or its new content. A log can end in zeros.
 * - `journaled`: in addition, no log ends in zeros. All data is written twice, and a commit takes more round
 *   trips.
 */
export type DataMode = "ordered" | "journaled";

/** State of a mounted file system. */
export interface FileSystemState {
  /**
   * Capacity to which the file system has been grown, in bytes. It is less than the copy's size while a
   * resize is incomplete.
   */
  filledBytes: number;
  /**
   * Whether the file system is mounted read-only, because it has errors that `e2fsck` does not repair
   * unattended.
   */
  isDamaged: boolean;
  /** Whether this node can grow the file system while it is mounted. */
  growsMounted: boolean;
  /**
   * The data mode of the mount. Absent for a mount made by release 0.4.0, which gives the guarantees of
   * neither mode.
   */
  dataMode?: DataMode;
}

/**
 * The method by which the writes of a mounted volume reach all copies. All methods give the same guarantee;
 * see docs/explanations/mirrors.md.
 */
export interface DataPath {
  /**
   * With one mirror, a commit takes one round trip with `one-trip`, and two with `two-trip`. `buffered` lacks
   * direct I/O, and can take one round trip per page.
   */
  kind: "one-trip" | "two-trip" | "buffered";
  /** Explanation for users of why the volume uses this data path. */
  reason: string;
  /** Id of the peer that `reason` refers to. */
  peerId?: string;
}

/**
 * Operations on the primary's copy of a volume. A peer is "served" while it receives each write
 * synchronously.
 */
export interface Primary {
  /**
   * Closes this copy's export, and mounts the copy. Each write is acknowledged by all `peers`. The peers must
   * be identical to this copy, as they are after a clean {@linkcode unmount} on any node, or after a resync.
   * Throws {@linkcode PeerError} or {@linkcode FileSystemError}, and then leaves nothing mounted.
   *
   * `identity` is written to the stamps of this mount. Omit it only to seed a new image, which then has
   * neither stamps nor heartbeats. `dataMode` is `ordered` by default, and cannot change until the unmount.
   */
  mount(peers: readonly Peer[], identity?: MountIdentity, options?: { dataMode?: DataMode }): Promise<void>;
  /**
   * Returns whether the kernel has recorded an error in the file system since its last check. The copy must
   * not be mounted.
   */
  hasErrors(): Promise<boolean>;
  /** Returns the state of the file system; undefined without a mount. Does not wait for a stalled volume. */
  fileSystem(): Promise<FileSystemState | undefined>;
  /**
   * Returns the volume's data path, which {@linkcode mount} chooses and {@linkcode serve} can change. Returns
   * undefined if the volume is not mounted. Does not wait for a stalled volume.
   */
  dataPath(): Promise<DataPath | undefined>;
  /**
   * Creates the directory `target`, and bind-mounts the volume's files there until the volume is unmounted.
   * Idempotent.
   */
  bind(target: string): Promise<void>;
  /**
   * Replaces the back end with one that serves exactly these peers, each with a new export and key. Writes
   * wait during the change, and none fails. After a {@linkcode PeerError}, writes may wait until the next
   * call.
   *
   * Leave a peer out only AFTER the cluster has decided on an epoch without it. A new peer must have finished
   * a resync just before. It is identical and synchronous once this call resolves, so add it to the in-sync
   * set only AFTERWARDS.
   */
  serve(peers: readonly Peer[]): Promise<void>;
  /**
   * Probes the daemons and peers, even if the volume is idle. Takes at most about `stallMs`. Call it twice a
   * second, also during other calls, or less often while {@linkcode isIdle} is true.
   */
  check(stallMs: number): Promise<PrimaryState>;
  /**
   * Returns whether the mounted volume has had no request since the previous call, and has none pending. This
   * is far cheaper than {@linkcode check}.
   */
  isIdle(): boolean;
  /**
   * Returns the age in milliseconds of the latest heartbeat that all served copies have answered, counted
   * from when it was sent. Returns infinity if there is none.
   */
  unansweredMs(): Promise<number>;
  /**
   * Resyncs a peer that is not served, so that it becomes identical in one pass. Uses the dirty bitmap if the
   * peer's stamp is recent enough, and checksums otherwise. Throws {@linkcode PeerError}, and the next call
   * continues where this one failed.
   *
   * After the comparison, the peer is marked as incomplete, and receives each new write until it is served or
   * `signal` aborts. Writes do not depend on its acknowledgement, and it is disconnected if it delays a write
   * for seconds.
   *
   * If the volume is not mounted, the peer is marked only with `isOutdated`. A peer that differs only in
   * unacknowledged writes can then still take over.
   */
  resync(
    peer: Peer,
    options: PassOptions & { distrustsBitmap?: boolean; isOutdated?: boolean },
  ): Promise<void>;
  /**
   * Returns whether {@linkcode serve} can add a peer, because the peer's resync has finished and it has
   * missed no write since. Each call of `serve` resets this.
   */
  hasResynced(peerId: string): boolean;
  /**
   * Makes this unmounted copy identical to a peer's copy, which must have a stamp. With `isOutdated`, this
   * copy is marked as incomplete before the first change. A copy that differs only in unacknowledged writes
   * stays usable throughout. Throws {@linkcode PeerError}.
   */
  fetch(
    peer: Peer,
    options:
      & { isOutdated: boolean }
      & Pick<PassOptions, "onlyIfEqual" | "dataBytes" | "onProgress" | "signal">,
  ): Promise<void>;
  /**
   * Rotates the dirty bitmaps of two or more served, in-sync peers, so that their {@linkcode RecentWrites}
   * stay known and small. Call it every few seconds. It contacts the peers only after a change of the back
   * end or after many writes. Throws {@linkcode PeerError}, whose only consequence is that a later comparison
   * takes longer.
   */
  trackWrites(peers: readonly Peer[], signal: AbortSignal): Promise<void>;
  /** Returns the numbers of the blocks in which a served peer differs, while the workload runs. Changes nothing. */
  compare(peer: Peer, options: PassOptions): Promise<number[]>;
  /**
   * Enlarges the mounted copy and the copies of the served `peers`. Returns false if the kernel refuses to
   * grow a mounted file system, which then grows at the next mount. Call it again after a failure. Throws
   * `invalid` for a smaller size.
   */
  grow(sizeBytes: number, peers: readonly Peer[]): Promise<boolean>;
  /**
   * Returns whether the copy is mounted, and was mounted by a build that supports {@linkcode
   * prepareSnapshot}. A mount can be older than the agent, because it survives an upgrade.
   */
  hasSnapshots(): Promise<boolean>;
  /** Whether a snapshot exists, which {@linkcode grow} would break. */
  readonly isSnapshotInUse: boolean;
  /**
   * Does the slow part of a snapshot while the workload runs, and keeps flushing the volume until the
   * snapshot is taken. Throws the same errors as a {@linkcode Snapshot}, and `exhausted` beyond {@linkcode
   * MAX_SNAPSHOTS}.
   */
  prepareSnapshot(signal: AbortSignal): Promise<Snapshot>;
  /**
   * Limits the space that files may use to `limitBytes`, if the file system is larger, until the unmount.
   * Writes nothing to the volume.
   */
  limit(limitBytes: number): Promise<void>;
  /**
   * Returns an operation that copies a directory's files into the mounted volume (`in`), or the reverse
   * (`out`). Only `in` survives a clean unmount.
   */
  copyFiles(direction: "in" | "out", dir: string, options?: { onProgress?: OnProgress }): FileCopy;
  /**
   * Writes the volume's page cache to all served copies, however long that takes. Throws `timeout` if there
   * is no progress. The volume stays in use, and {@linkcode serve} can drop a peer during the flush. Does
   * nothing if the volume is not mounted.
   */
  flush(signal?: AbortSignal): Promise<void>;
  /**
   * Flushes and unmounts the volume, and stops the daemons. Files that are still open fail from then on. If
   * the flush fails, throws and leaves the volume mounted. Unlike {@linkcode flush}, throws `timeout` within
   * seconds if a peer does not respond.
   *
   * Returns whether all served peers are identical to this copy. Returns false if a peer failed after the
   * flush, or if the volume was not mounted.
   */
  unmount(): Promise<boolean>;
  /**
   * Removes the mount and kills the daemons by force. As in a power cut, writes that were not synced are
   * lost. Idempotent.
   */
  abort(): Promise<void>;
}

/**
 * The files of a mounted volume at one instant. A snapshot survives changes of the peers. It breaks when the
 * volume is unmounted or grown, when the disk fills up, or when the agent exits, and none of these waits for
 * readers. Error messages contain only a reason, in which "it" is the volume. Disposal never throws.
 */
export interface Snapshot extends AsyncDisposable {
  /**
   * Takes the snapshot. Call this once, while the volume's workloads are paused. The duration does not grow
   * with the page cache. If the cache held too much for a short flush, `isFlushed` is false, and the snapshot
   * is what a power cut would leave, with every synced write.
   */
  take(signal: AbortSignal): Promise<{ isFlushed: boolean }>;
  /**
   * Mounts the snapshot read-only, and returns a directory whose subdirectory `data` has the files.
   * Idempotent.
   */
  open(): Promise<string>;
  /** Aborts soon after the snapshot has broken. Reads can fail or return wrong data before that. */
  readonly broken: AbortSignal;
  /**
   * Throws the reason of {@linkcode broken} unless all reads of the snapshot so far have returned correct
   * data.
   */
  verify(): Promise<void>;
}

/**
 * Makes one directory tree identical to another; see `LiveCopy`. The methods throw `exhausted` if the files
 * do not fit.
 */
export interface FileCopy extends Disposable {
  /** Copies the files while the workload is running. Calling this is optional. */
  prepare(signal: AbortSignal): Promise<void>;
  /** Copies the remaining changes durably, after the workload has stopped. */
  finish(signal: AbortSignal): Promise<void>;
}

/** The state of a primary's copy, as found by probing it. Peers are given by their ids. */
export type PrimaryState =
  | { kind: "unmounted" }
  /**
   * Writes are blocked if a peer is `stalled`: the peer is dead or cut off, or its disk is full, failing or
   * hanging. With `isGuess`, several peers are listed although only one may be at fault. The next call of
   * `serve` then fails with an error for the faulty peer.
   */
  | { kind: "serving"; peers: string[]; stalled: string[]; isGuess?: true }
  /** A call is mounting, unmounting or replacing the back end. */
  | { kind: "changing" }
  /** The back end has exited or does not respond. Writes are blocked until `serve` starts a new back end. */
  | { kind: "no-back-end"; peers: string[] }
  /**
   * This node's disk is full or failing, and writes are blocked. The caller should let a mirror take over. If
   * `isFull`, it can also try `serve` again.
   */
  | { kind: "disk-failed"; reason: string; isFull: boolean }
  /**
   * This node's disk has not completed a write for a long time. Writes are blocked, and the back end cannot
   * be killed.
   */
  | { kind: "disk-hangs" }
  /**
   * The kernel has found an error in the file system, and rejects writes. The caller should stop the workload
   * and abort the mount. The next mount checks the file system.
   */
  | { kind: "read-only" }
  /**
   * The front end has exited, or was killed because it hung, so the workload gets I/O errors. The caller
   * should stop the workload and abort the mount, which counts as an unclean unmount.
   */
  | { kind: "broken" };

/** Rate limit, progress and cancellation of a resync or comparison. */
export interface PassOptions {
  /** Rate limit of the data that a resync sends, or that a comparison reads. */
  bytesPerSecond: number;
  /** Called after each batch of data. The pass waits for as long as this returns true. */
  isPaused?(): boolean;
  /**
   * Timeout in milliseconds for a resync of an unmounted volume that must compare all data, because the
   * {@linkcode RecentWrites} are unknown.
   */
  fullPassMs?: number;
  /**
   * Whether a pass on an unmounted volume throws {@linkcode CopiesDifferError} instead of overwriting a block
   * that differs. Such a pass copies only the stamp.
   */
  onlyIfEqual?: boolean;
  /**
   * Amount of data in the primary's copy, excluding holes, for progress reports. Defaults to the copy's size.
   */
  dataBytes?: number;
  /** Called after each batch of a resync. The resync pauses until the result resolves. */
  onProgress?(progress: ResyncProgress): unknown;
  signal: AbortSignal;
}

/** Progress of a resync. */
export interface ResyncProgress {
  /** Number of bytes that were sent or found to be equal. */
  doneBytes: number;
  totalBytes: number;
  /** Estimated number of bytes that remain to be sent. */
  leftBytes: number;
}

/**
 * Operations on a copy that is a mirror. The caller must check that requests come from the current primary; arguments are validated here.
 * Implemented by `MirrorExport` in export.ts.
 */
export interface Mirror {
  /**
   * Replaces the NBD export with a new one that uses `request.key`. No other method starts an export. Throws
   * `precondition` if the copy is mounted, or if `isContinued` is set and the previous export has exited.
   */
  open(request: ExportRequest, addresses: ExportAddresses): Promise<OpenExport>;
  /** Returns the first {@linkcode MAX_LISTED_BLOCKS} blocks of a range that are not holes, in order. */
  listData(range: BlockRange): Promise<number[]>;
  /** Returns the concatenated SHA-256 of each block, or an empty array if all blocks are holes. */
  checksums(blocks: readonly number[], signal?: AbortSignal): Promise<Uint8Array>;
  /**
   * Returns the copy's stamp and size. `isUninterrupted` is set if the copy has received a new stamp while
   * its export stayed open.
   */
  inspect(): Promise<CopyReport>;
  /**
   * Starts or settles a dirty bitmap; see {@linkcode TrackRequest}. Throws `precondition` if the export is
   * not open, or has not started the bitmap that is to be settled.
   */
  track(request: TrackRequest): Promise<void>;
  /**
   * The blocks that the last export wrote most recently. Valid from the export's close until the copy is
   * modified, and undefined if unknown.
   */
  recent: RecentWrites | undefined;
  /**
   * Stops the export and syncs the image file. Afterwards, no write of the primary is acknowledged.
   * Idempotent.
   */
  close(): Promise<void>;
  /**
   * Returns the time since the primary's last write arrived, in milliseconds. Returns infinity if that is
   * unknown, or if the export is not open.
   */
  idleMs(): Promise<number>;
  /** Returns the state of the export. After a restart of the machine it is `closed`. */
  state(): Promise<{ kind: "closed" | "open" } | { kind: "failed"; reason: string }>;
}

/** Another node's {@linkcode Mirror}, reached over an encrypted connection. The calls have no deadline but their `signal`. */
export interface Peer {
  /** Id of the other node's copy, `[\w-]{1,64}`. */
  id: string;
  open(request: ExportRequest, signal: AbortSignal): Promise<OpenExport & { host: string }>;
  listData(range: BlockRange, signal: AbortSignal): Promise<number[]>;
  checksums(blocks: number[], signal: AbortSignal): Promise<Uint8Array>;
  inspect(signal: AbortSignal): Promise<CopyReport>;
  track(request: TrackRequest, signal: AbortSignal): Promise<void>;
}

export interface CopyReport extends CopyAge {
  /** Size of the whole image in bytes, including the trailer. */
  sizeBytes: number;
  /**
   * Total number of blocks that the node's agent has hashed, for all copies. A rising number shows that a
   * request for checksums is making progress, even while it is queued.
   */
  hashedBlocks: number;
  /** Why the copy's export accepts no writes; absent if it does accept them. */
  exportFailure?: string;
}

/**
 * The blocks of a mirror that have recent writes, which other copies may lack. Two mirrors of the same back
 * end are identical in all other blocks.
 */
export interface RecentWrites {
  /** Unique name of the back end that sent the writes, `[\w-]{1,64}`. */
  backEnd: string;
  ranges: BlockRange[];
}

/** Request to a mirror to start or settle a dirty bitmap of recent writes. */
export interface TrackRequest extends Pick<RecentWrites, "backEnd"> {
  /** Unique name of the dirty bitmap, `[\w-]{1,64}`. */
  bitmap: string;
  /**
   * False starts the bitmap. True settles it: all copies have the writes from before the bitmap's start, so
   * the previous bitmap can be dropped.
   */
  isSettled: boolean;
}

/** The primary's request to a mirror to open an NBD export. */
export interface ExportRequest {
  /** Pre-shared key for TLS, 64 hexadecimal digits. */
  key: string;
  /** Size of the primary's copy in bytes. The mirror resizes its copy to match. */
  sizeBytes: number;
  /** Whether `sizeBytes` includes a trailer, to which the mirror then moves its stamp. */
  hasTrailer?: boolean;
  /**
   * Whether the primary relies on unflushed writes to the previous export, so that the request must fail if
   * that export has exited.
   */
  isContinued: boolean;
  /**
   * Whether the primary asks for an export that makes each write durable before acknowledging it, which saves
   * a round trip per commit.
   */
  wantsOneTrip?: boolean;
  /** Whether the export rejects writes, so that {@linkcode Mirror.recent} stays valid. */
  isReadOnly?: boolean;
}

/** Answer to an {@linkcode ExportRequest}. */
export interface OpenExport {
  /** TCP port of the export. */
  port: number;
  /**
   * Whether this export makes each write durable before acknowledging it, and can punch holes. A commit then
   * takes only one round trip.
   */
  isOneTrip?: boolean;
  /**
   * The value of {@linkcode Mirror.recent} before this export was opened. Absent if the request had
   * `isContinued`.
   */
  recent?: RecentWrites;
}

/** IP addresses of an export. */
export interface ExportAddresses {
  /** Address on which the export listens. */
  host: string;
  /** Address from which the primary connects. Packets from other addresses are dropped. */
  primaryHost: string;
}

/** Consecutive blocks, by their numbers. */
export interface BlockRange {
  first: number;
  count: number;
}

/** Failure of one peer. The operation can be retried without that peer. */
export class PeerError extends RuntimeError {
  constructor(readonly peerId: string, cause: unknown) {
    super("unavailable", `Cannot use copy "${peerId}": ${reasonOf(cause)}`, { cause });
  }
}

/**
 * Error for a pass with {@linkcode PassOptions.onlyIfEqual} that has found a block in which the copies
 * differ.
 */
export class CopiesDifferError extends PeerError {
  constructor(peerId: string) {
    super(peerId, "it differs from the copy on this node, and either copy may be damaged");
  }
}

/**
 * Error for a copy whose file system cannot be mounted although the data path works, so the copy may be
 * damaged.
 */
export class FileSystemError extends RuntimeError {
  constructor(cause: unknown) {
    super(cause instanceof RuntimeError ? cause.code : "failed", reasonOf(cause), { cause });
  }
}
