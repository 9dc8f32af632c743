/**
 * The interface to the data path of mirrored volumes on one node. The data path makes no decisions:
 * agent/storage/mirrors decides which node is a volume's primary and which copies are in sync, and forwards
 * the calls of a {@linkcode Peer} to the other node's {@linkcode BlockCopy}. All methods throw RuntimeError.
 *
 * @module
 */
import type { DiskLevel } from "../kernel/disk_level.ts";
import { reasonOf, RuntimeError, wrapError } from "../lib/errors.ts";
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
 * Size of the trailer, in bytes. The trailer is the part of a disk image after the file system. Its last
 * sector holds the stamp, which records the version of the data.
 */
export const TRAILER_BYTES = 1 << 20;
/** Minimum size of a volume copy, in bytes. Sizes are multiples of 1 MiB. */
export const MIN_COPY_BYTES = 16 << 20;
/** Maximum size of a volume copy, in bytes. */
export const MAX_COPY_BYTES = 2 ** 43;
/**
 * Fractions of the node's reserved disk space. Mirrors may use the reserve down to `MIRROR_FLOOR`. Below that, a
 * mirror that grows quickly fails as if the disk were full. Below `MIRROR_LIMIT`, any mirror that grows fails.
 */
export const [MIRROR_FLOOR, MIRROR_LIMIT] = [0.5, 0.125];
/** A copy grows quickly if it takes more than this fraction of a disk's reserve within this many milliseconds. */
export const [GROWTH_SHARE, GROWTH_WINDOW_MS] = [0.3, 600_000];
/** How long a shutdown of the machine waits for a flush that is still making progress, in milliseconds. */
export const SHUTDOWN_FLUSH_MS = 600_000;
/**
 * Interval between the heartbeats of a mounted volume, in milliseconds. A heartbeat is a write to all copies
 * that are replicated synchronously. A separate process sends it, so it continues while the agent is down.
 */
export const HEARTBEAT_MS = 1_000;
/**
 * The longest time that a mirror goes without a write ({@linkcode Mirror.idleMs}) while the primary is
 * healthy, in milliseconds. The primary's heartbeat writes ensure this even if its agent is not running.
 * It allows for the two seconds between the heartbeats of a primary that runs 0.6.0.
 */
export const MAX_HEARTBEAT_GAP_MS = 3_500;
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
   * Returns a message if this node lacks a program or device for storing volume copies ({@linkcode lacks}),
   * or a QEMU feature that only a resync needs. Use this only for health reports, because a node without
   * those QEMU features can still store a mirror. A node without copies may go without QEMU, so it gets a
   * message only if it has a QEMU that cannot store one.
   */
  defect(options?: { hasCopies?: boolean }): Promise<string | undefined>;
  /**
   * Returns a handle for a volume copy, which need not exist yet. `id` matches `[\w-]{1,64}`. `image` is the
   * path of the image file, in an existing directory.
   *
   * With `skipsZeros`, written zeros take no disk space. Use that only to fill a new image with its initial
   * files, and not for a running workload: a database writes zeros in order to reserve disk space.
   */
  copy(id: string, image: string, options?: { skipsZeros?: boolean }): BlockCopy;
  /** Returns the ids of the volume copies on this node that have a running daemon or a mount. */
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
   * system, for a mirror that will be resynced. Only an image with `journalsByInode` can be mounted in the
   * {@linkcode DataMode} `by-inode`.
   */
  create(options: { sizeBytes: number; isBlank?: boolean; journalsByInode?: boolean }): Promise<void>;
  /** Returns the size and disk usage of the copy. Does not wait for a stalled volume. */
  usage(): Promise<CopyUsage>;
  /**
   * Returns the space that deleted files still occupy in the disk image. Returns undefined if the volume is
   * not mounted, or if it is mounted in a way that frees such space by itself. Does not wait for a stalled
   * volume.
   */
  deletedSpace?(): Promise<DeletedSpace | undefined>;
  readonly primary: Primary;
  readonly mirror: Mirror;
}

/** Size and disk usage of a volume copy. */
export interface CopyUsage {
  /**
   * Capacity available to the file system in bytes. Excludes the metadata trailer at the end of the disk
   * image.
   */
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
  /** Space that the volume's files occupy, not counting deleted files. */
  dataBytes: number;
}

/** Maximum size of the journal of a file system. */
export const MAX_JOURNAL_BYTES = 64 << 20;

/**
 * The ext4 data mode, which decides what a crash leaves of writes that were not synced; see "Files after a
 * crash" in docs/explanations/storage.md.
 *
 * - `ordered`: a file that was replaced by a rename has its old or its new content. A log can end in zeros.
 * - `journaled`: in addition, no log ends in zeros. All data is written twice, and a commit takes more round
 *   trips.
 * - `by-inode`: like `journaled`, but like `ordered` in *exempt* directories; see exempt_directories.ts.
 */
export type DataMode = "ordered" | "journaled" | "by-inode";

/** The journaling that a mount should have. It cannot change until the unmount. */
export interface DataOptions {
  /** `ordered` by default. `by-inode` falls back to `journaled` if the image was not created for it. */
  dataMode?: DataMode;
  /** Paths in the volume. `by-inode` falls back to `journaled` unless they {@linkcode Primary.areJournaled}. */
  journaledPaths?: readonly string[];
  /** Whether the space of deleted files is first given back to the disks of all copies. */
  trims?: boolean;
}

/** Limits of a mounted volume, in bytes. Each can be infinite. */
export interface SpaceLimits {
  /** Space that the files may use. */
  filesBytes: number;
  /** Space that the sparse disk image may take once the page cache is written. This limit is approximate. */
  imageBytes: number;
}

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
   * The ext4 journaling mode (`data=`) of the mount. Absent if release 0.4.0 has mounted the volume, in which
   * case no mode's guarantees can be assumed.
   */
  dataMode?: DataMode;
}

/**
 * The method by which the writes of a mounted volume reach all copies. The methods differ in speed, but are
 * equally durable; see docs/explanations/storage.md.
 */
export interface DataPath {
  /**
   * The method of replication. With one mirror, a commit takes one network round trip with `one-trip`, and
   * two with `two-trip`. `buffered` is used if direct I/O is unavailable, and can take one round trip per
   * written page.
   */
  kind: "one-trip" | "two-trip" | "buffered";
  /** Explanation for users of why the volume's writes are replicated by this method. */
  reason: string;
  /** Id of the mirror that `reason` refers to, if any. */
  peerId?: string;
}

/**
 * Operations on the primary's copy of a volume. In this interface, a mirror (`peer`) is called "served" while
 * it receives each write synchronously.
 */
export interface Primary {
  /**
   * Mounts this copy as the volume's primary, after closing the NBD export through which it may have received
   * writes as a mirror. Each write must then be acknowledged by all mirrors in `peers`. These must be
   * identical to this copy, as they are after a clean {@linkcode unmount} on any node, or after a resync.
   * Throws {@linkcode PeerError} or {@linkcode FileSystemError}, and then leaves nothing mounted.
   *
   * `identity` identifies this mount in the version stamps that it writes to the copies. Omit it only to fill
   * a new image with its initial files; no stamps or heartbeats are written then.
   */
  mount(peers: readonly Peer[], identity?: MountIdentity, options?: DataOptions): Promise<void>;
  /** Whether the latest mount has ignored `trims`, because its journal had to be replayed first. */
  readonly hasSkippedTrim?: boolean;
  /** Returns whether these paths of the mounted volume neither contain an exempt directory nor are in one. */
  areJournaled(paths: readonly string[]): Promise<boolean>;
  /**
   * Creates a directory whose files are not journaled, with its parents. Does nothing if the path exists, or if
   * the image does not journal by inode.
   */
  createExempt(path: string): Promise<void>;
  /**
   * Replaces a directory with an exempt one, if it is empty and nothing has mounted it. Does nothing if the image
   * does not journal by inode.
   */
  exemptIfEmpty(path: string, signal?: AbortSignal): Promise<void>;
  /**
   * Returns whether the kernel has recorded an error in the file system since its last check. The copy must
   * not be mounted.
   */
  hasErrors(): Promise<boolean>;
  /** Returns the state of the file system; undefined without a mount. Does not wait for a stalled volume. */
  fileSystem(): Promise<FileSystemState | undefined>;
  /**
   * Returns the method by which the volume's writes reach the mirrors, which {@linkcode mount} chooses and
   * {@linkcode serve} can change. Returns undefined if the volume is not mounted. Does not wait for a stalled
   * volume.
   */
  dataPath(): Promise<DataPath | undefined>;
  /**
   * Creates the directory `target`, and bind-mounts the volume's files there until the volume is unmounted.
   * Idempotent.
   */
  bind(target: string): Promise<void>;
  /**
   * Changes the set of mirrors that receive each write synchronously to exactly `peers`. Each mirror opens a
   * new NBD export with a new key. The workload's writes wait during the change, and none fails. After a
   * {@linkcode PeerError}, writes may wait until the next call.
   *
   * Leave a mirror out only AFTER the cluster has recorded that it is out of sync. A new mirror must have
   * finished a resync just before. It is identical and synchronous once this call resolves, so record it as
   * in sync only AFTERWARDS.
   */
  serve(peers: readonly Peer[]): Promise<void>;
  /**
   * Probes the volume's QEMU daemons and its mirrors, even if the volume is idle. Takes at most about
   * `stallMs`. Call it twice a second, even while other methods are running. It may be called less often
   * while {@linkcode isIdle} is true.
   */
  check(stallMs: number): Promise<PrimaryState>;
  /**
   * Returns whether the mounted volume has had no request since the previous call, and has none pending. This
   * is far cheaper than {@linkcode check}.
   */
  isIdle(): boolean;
  /**
   * Returns the age in milliseconds of the latest heartbeat write that all synchronously replicated copies
   * have acknowledged, counted from when it was sent. Returns infinity if there is none.
   */
  unansweredMs(): Promise<number>;
  /**
   * Brings a mirror that does not receive synchronous writes up to date, in one pass over the data. If the
   * mirror's version stamp is recent enough, sends only the blocks in the dirty bitmap. Otherwise compares
   * checksums first. Throws {@linkcode PeerError}; the next call then continues where this one failed.
   *
   * Before data is sent, the mirror is marked as incomplete, so that it cannot take over. From then on it
   * also receives the workload's new writes, until it is passed to {@linkcode serve} or `signal` aborts. If
   * it delays a write for seconds, it is disconnected.
   *
   * If the volume is not mounted, the mirror is marked as incomplete only if `isOutdated` is set. This lets a
   * mirror that differs only in unacknowledged writes still take over.
   */
  resync(
    peer: Peer,
    options: PassOptions & { distrustsBitmap?: boolean; isOutdated?: boolean },
  ): Promise<void>;
  /**
   * Returns whether a mirror is ready to be passed to {@linkcode serve}: its resync has finished, and it has
   * missed no write since. Each call of `serve` resets this for all mirrors.
   */
  hasResynced(peerId: string): boolean;
  /**
   * Overwrites this unmounted copy with the data of another node's copy, which must have a version stamp. Set
   * `isOutdated` if this copy lacks acknowledged writes: it is then marked as incomplete before the first
   * change. Otherwise it stays usable throughout. Throws {@linkcode PeerError}.
   */
  fetch(
    peer: Peer,
    options:
      & { isOutdated: boolean }
      & Pick<PassOptions, "onlyIfEqual" | "dataBytes" | "onProgress" | "signal">,
  ): Promise<void>;
  /**
   * Makes the in-sync mirrors start new dirty bitmaps and drop their old ones, so that each mirror knows a
   * small set of recently written blocks ({@linkcode RecentWrites}). After a failover, only those blocks need
   * to be compared between the mirrors. Applies only with two or more mirrors.
   *
   * Call it every few seconds. It contacts the mirrors only after the set of mirrors has changed, or after
   * many writes. Throws {@linkcode PeerError}, whose only consequence is that a later comparison takes
   * longer.
   */
  trackWrites(peers: readonly Peer[], signal: AbortSignal): Promise<void>;
  /**
   * Compares this copy with an in-sync mirror while the workload runs, and returns the numbers of the blocks
   * that differ. Changes nothing.
   */
  compare(peer: Peer, options: PassOptions): Promise<number[]>;
  /**
   * Enlarges the mounted copy and the mirrors in `peers`, which must be in sync. Returns false if the kernel
   * refuses to grow a mounted file system, which then grows at the next mount. Call it again after a failure.
   * Throws `invalid` for a smaller size.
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
   * Prepares a snapshot of the volume while the workload keeps running, so that taking it later is fast.
   * Keeps flushing the volume until then. Throws `exhausted` if {@linkcode MAX_SNAPSHOTS} snapshots already
   * exist, and otherwise the same errors as the methods of {@linkcode Snapshot}.
   */
  prepareSnapshot(signal: AbortSignal): Promise<Snapshot>;
  /** Makes writes beyond these limits fail with ENOSPC, until the unmount. Writes nothing to the volume. */
  limit(limits: SpaceLimits): Promise<void>;
  /**
   * Returns an operation that copies a directory's files into the mounted volume (`in`), or the reverse
   * (`out`). An `in` operation can be continued after the volume was cleanly unmounted and mounted again; an
   * `out` operation cannot.
   */
  copyFiles(direction: "in" | "out", dir: string, options?: { onProgress?: OnProgress }): FileCopy;
  /**
   * Writes the volume's page cache to this copy and all in-sync mirrors, however long that takes. Throws
   * `timeout` if there is no progress. The volume stays in use, and {@linkcode serve} can drop a mirror
   * during the flush. Does nothing if the volume is not mounted.
   */
  flush(signal?: AbortSignal): Promise<void>;
  /**
   * Flushes and unmounts the volume, and stops the daemons. Files that are still open fail from then on. If
   * the flush fails, throws and leaves the volume mounted. Unlike {@linkcode flush}, throws `timeout` within
   * seconds if a mirror does not respond.
   *
   * Returns whether all mirrors that were receiving the writes are identical to this copy. Returns false if a
   * mirror failed after the flush, or if the volume was not mounted.
   */
  unmount(): Promise<boolean>;
  /**
   * Removes the mount and kills the daemons by force. As in a power cut, writes that were not synced are
   * lost. Idempotent.
   */
  abort(): Promise<void>;
}

/**
 * The files of a mounted volume at one instant. Adding or removing mirrors does not affect a snapshot. It
 * becomes invalid, even while it is being read, when the volume is unmounted or enlarged, the disk fills up,
 * or the agent exits.
 *
 * Error messages contain only a reason, in which "it" is the volume. Disposal never throws.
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
  /**
   * Aborts soon after the snapshot has become invalid, for example because the disk is full. Reads of the
   * snapshot can fail or return wrong data even before this signal aborts.
   */
  readonly broken: AbortSignal;
  /**
   * Checks that all reads of the snapshot so far have returned correct data. Otherwise throws the error with
   * which the signal {@linkcode broken} aborts.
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

/**
 * The state of a volume's copy on its primary node, as found by probing the copy. Mirrors are given by their
 * ids.
 */
export type PrimaryState =
  | { kind: "unmounted" }
  /**
   * The volume is mounted, and replicated to the mirrors in `peers`. Writes are blocked if `stalled` lists
   * any mirror. A mirror is stalled if it is dead or cut off, or if its disk is full, failing or hanging.
   * `isGuess` means that perhaps only one of the listed mirrors is at fault. The next call of `serve` then
   * fails with an error that names it. `lags` lists the mirrors that delay the writes.
   */
  | { kind: "serving"; peers: string[]; stalled: string[]; isGuess?: true; lags?: Lag[] }
  /** An operation is in progress that mounts or unmounts the volume, or changes its set of mirrors. */
  | { kind: "changing" }
  /**
   * The back end, the QEMU daemon that replicates the volume's writes, has exited or does not respond. Writes
   * are blocked until `serve` starts a new one.
   */
  | { kind: "no-back-end"; peers: string[] }
  /**
   * This node's disk is full or failing, and writes are blocked. The caller should let a mirror take over. If
   * `isFull`, it can also try `serve` again.
   */
  | { kind: "disk-failed"; reason: string; isFull: boolean }
  /**
   * This node's disk has not completed a write for a long time. Writes are blocked, and the QEMU daemon that
   * waits for the disk cannot be killed.
   */
  | { kind: "disk-hangs" }
  /**
   * The kernel has found an error in the file system, and rejects writes. The caller should stop the workload
   * and abort the mount. The next mount checks the file system.
   */
  | { kind: "read-only" }
  /**
   * The front end, the QEMU daemon that provides the volume's block device, has exited or was killed because
   * it hung. The workload gets I/O errors. The caller should stop the workload and abort the mount, which
   * counts as an unclean unmount.
   */
  | { kind: "broken" };

/** A mirror that has answered a probe much later than the other mirrors, or not in time. */
export interface Lag {
  id: string;
  /** Whether the probe has timed out behind data that the mirror was receiving. */
  isSaturated: boolean;
}

/** Rate limit, progress and cancellation of a resync or comparison. */
export interface PassOptions {
  /** Rate limit of the data that a resync sends, or that a comparison reads. */
  bytesPerSecond: number;
  /**
   * Polled after each batch of data. A resync or comparison of volume copies pauses for as long as this
   * returns true.
   */
  isPaused?(): boolean;
  /**
   * Timeout in milliseconds for the resync of an unmounted volume. Applies only if the resync has to compare
   * all data, because it is not known which blocks were written last ({@linkcode RecentWrites}).
   */
  fullPassMs?: number;
  /**
   * If set, the resync of an unmounted volume only verifies that both copies have the same data, and then
   * copies the version stamp. If a block differs, it throws {@linkcode CopiesDifferError} instead of
   * overwriting the block.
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
  /** Number of bytes that the resync has sent to the mirror, or has found to be equal on both copies. */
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
   * Starts the NBD export through which the primary writes to this mirror, with the TLS key `request.key`.
   * Replaces any previous export. No other method starts an export. Throws `precondition` if the copy is
   * mounted, or if `isContinued` is set and the previous export has exited.
   */
  open(request: ExportRequest, addresses: ExportAddresses): Promise<OpenExport>;
  /** Returns the first {@linkcode MAX_LISTED_BLOCKS} blocks of a range that are not holes, in order. */
  listData(range: BlockRange): Promise<number[]>;
  /** Returns the concatenated SHA-256 of each block, or an empty array if all blocks are holes. */
  checksums(blocks: readonly number[], signal?: AbortSignal): Promise<Uint8Array>;
  /**
   * Returns the copy's size and its stamp, which records the version of its data. `isUninterrupted` is set if
   * the primary has written a new stamp since the NBD export was opened, and the export has stayed open
   * since.
   */
  inspect(): Promise<CopyReport>;
  /**
   * Starts a new dirty bitmap of the blocks that the primary writes, or drops the previous bitmap; see
   * {@linkcode TrackRequest}. Throws `precondition` if the NBD export is not open, or if the request names a
   * bitmap that was not started.
   */
  track(request: TrackRequest): Promise<void>;
  /**
   * The blocks that the primary wrote last before this mirror's NBD export was closed, which other mirrors
   * may lack. Valid from the close until the copy is modified. Undefined if unknown.
   */
  recent: RecentWrites | undefined;
  /**
   * Stops the NBD export through which the primary writes to this mirror, and syncs the image file.
   * Afterwards, no write of the primary is acknowledged. Idempotent.
   */
  close(): Promise<void>;
  /**
   * Returns the time since the primary's last write arrived, in milliseconds. Returns infinity if that is
   * unknown, or if this mirror's NBD export is not open.
   */
  idleMs(): Promise<number>;
  /**
   * Returns the state of the NBD export through which the primary writes to this mirror. After a restart of
   * the machine it is `closed`.
   */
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
  /**
   * Size of the whole disk image in bytes, including the trailer after the file system, which holds the
   * version stamp.
   */
  sizeBytes: number;
  /**
   * Total number of blocks that the node's agent has hashed, for all copies. A rising number shows that a
   * request for checksums is making progress, even while it is queued.
   */
  hashedBlocks: number;
  /**
   * Why the NBD export through which the primary writes to this copy accepts no writes. Absent if it does
   * accept them.
   */
  exportFailure?: string;
}

/**
 * The blocks of a mirror that were written most recently, and that other copies may lack after a crash of the
 * primary. Two mirrors that received their writes from the same daemon on the primary (`backEnd`) are
 * identical in all other blocks.
 */
export interface RecentWrites {
  /** Unique name of the primary's QEMU daemon that sent the writes, `[\w-]{1,64}`. */
  backEnd: string;
  ranges: BlockRange[];
}

/**
 * Request from the primary to a mirror to start a new dirty bitmap of written blocks, or to drop the previous
 * bitmap once it is no longer needed.
 */
export interface TrackRequest extends Pick<RecentWrites, "backEnd"> {
  /** Unique name of the dirty bitmap, `[\w-]{1,64}`. */
  bitmap: string;
  /**
   * Selects one of two steps in switching a mirror to a new dirty bitmap, which tracks recently written
   * blocks. If false, the mirror starts the new bitmap. If true, the mirror drops the previous bitmap,
   * because all copies of the volume have received the writes that came before the new bitmap.
   */
  isSettled: boolean;
}

/** The primary's request to a mirror to open an NBD export. */
export interface ExportRequest {
  /** Pre-shared key for TLS, 64 hexadecimal digits. */
  key: string;
  /** Size of the primary's copy in bytes. The mirror resizes its copy to match. */
  sizeBytes: number;
  /**
   * Whether `sizeBytes` includes the metadata trailer that follows the file system. If so, the mirror moves
   * its version stamp to the end of the resized image.
   */
  hasTrailer?: boolean;
  /**
   * Whether the primary is reconnecting, and relies on the mirror still having the unflushed writes from the
   * previous connection. If so, the request must fail if the mirror's NBD daemon has exited since, because
   * those writes may be lost.
   */
  isContinued: boolean;
  /**
   * Whether the primary asks for an NBD export that makes each write durable before acknowledging it. That
   * saves a separate flush, and so one network round trip per commit.
   */
  wantsOneTrip?: boolean;
  /**
   * Whether the NBD export rejects writes. This keeps the mirror's list of recently written blocks
   * ({@linkcode Mirror.recent}) valid.
   */
  isReadOnly?: boolean;
}

/**
 * A mirror's answer when the primary asks it to open an NBD server for the volume's writes ({@linkcode
 * ExportRequest}).
 */
export interface OpenExport {
  /** TCP port of the mirror's NBD export. */
  port: number;
  /**
   * Whether the mirror's NBD export makes each write durable before acknowledging it, and can punch holes. A
   * commit then needs no separate flush, and takes only one network round trip.
   */
  isOneTrip?: boolean;
  /**
   * The blocks that the mirror received last before this NBD export was opened; see {@linkcode
   * Mirror.recent}. Absent if the request had `isContinued`.
   */
  recent?: RecentWrites;
}

/** IP addresses of the two ends of the NBD connection from a volume's primary to a mirror. */
export interface ExportAddresses {
  /** Address on which the mirror's NBD export listens. */
  host: string;
  /** Address from which the primary connects. Packets from other addresses are dropped. */
  primaryHost: string;
}

/** Consecutive blocks, by their numbers. */
export interface BlockRange {
  first: number;
  count: number;
}

/** Failure of one mirror of a volume. The operation can be retried without that mirror. */
export class PeerError extends RuntimeError {
  constructor(readonly peerId: string, cause: unknown) {
    super("unavailable", reasonOf(cause), { action: `use copy "${peerId}"`, cause });
  }
}

/**
 * Thrown if a resync that may only verify the data ({@linkcode PassOptions.onlyIfEqual}) finds a block in
 * which the two copies differ.
 */
export class CopiesDifferError extends PeerError {
  constructor(peerId: string) {
    super(peerId, "it differs from the copy on this node, and either copy may be damaged");
  }
}

/**
 * Error for a volume copy whose block device works but whose file system cannot be mounted. The copy may be
 * damaged.
 */
export class FileSystemError extends RuntimeError {
  constructor(cause: unknown) {
    const { code, reason, action, isWhole } = wrapError(
      cause,
      cause instanceof RuntimeError ? cause.code : "failed",
    );
    super(code, reason, { action, isWhole, cause });
  }
}
