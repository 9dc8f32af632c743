/**
 * The data path of mirrored volumes on one node. It decides nothing: agent/storage/mirrors says who holds a volume and which copies are in
 * sync, and carries the calls of a {@linkcode Peer} to the other node's {@linkcode BlockCopy}. All methods throw RuntimeError.
 *
 * @module
 */
import type { DiskLevel } from "../disk_level.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import type { CopyAge, MountIdentity } from "./stamp.ts";
import type { OnProgress } from "../lib/progress.ts";

/** Unit in which copies are compared and caught up, bytes. */
export const BLOCK_BYTES = 64 << 10;
/** Maximum number of blocks in a call for checksums. */
export const MAX_CHECKSUM_BLOCKS = 1_024;
/** Number of blocks at which {@linkcode Mirror.listData} stops. Part of the protocol, because a shorter list counts as complete. */
export const MAX_LISTED_BLOCKS = 16_384;
/** Size of the part of an image behind its file system, which ends with the stamp; bytes. */
export const TRAILER_BYTES = 1 << 20;
/** Smallest size of a copy, bytes. Sizes are multiples of 1 MiB. */
export const MIN_COPY_BYTES = 16 << 20;
/** Largest size of a copy, bytes. */
export const MAX_COPY_BYTES = 2 ** 43;
/** Share of its disk's reserve that a mirror leaves free. If it would take that, it fails as on a full disk. */
export const MIRROR_FLOOR = 0.5;
/** Time for which a shutdown of the machine waits for a flush that makes progress, milliseconds. */
export const SHUTDOWN_FLUSH_MS = 600_000;
/** Pause between the heartbeats of a mounted volume: writes to all served copies that need no agent. Milliseconds. */
export const HEARTBEAT_MS = 2_000;
/** Longest {@linkcode Mirror.idleMs} of a healthy mount, whether or not its agent runs; milliseconds. */
export const MAX_HEARTBEAT_GAP_MS = HEARTBEAT_MS + 1_500;
/** What the operator is told about a volume after {@linkcode Holder.abort}. */
export const FORCED_UNMOUNT = "is unmounted by force, and loses the writes that were not synced";
/** Number of snapshots that a volume can have at a time. */
export const MAX_SNAPSHOTS = 4;
/** Why a {@linkcode Snapshot} ends or is refused. */
export const SNAPSHOT_REASONS = {
  unmount: "it was unmounted meanwhile",
  growth: "it was enlarged meanwhile; try again",
  tooMany: `${MAX_SNAPSHOTS} backups or exports are reading it already; try again when one has finished`,
};

/** The copies of a node. Their daemons outlive the agent, and the next one finds them by the copy's id. Implemented by `QemuBlockStore` in mod.ts. */
export interface BlockStore {
  /** Returns which program or device this node lacks to store copies, with a remedy; undefined if none. */
  lacks(): Promise<string | undefined>;
  /** Like {@linkcode lacks}, but also returns what only catch-ups lack. That is for reports: such a node can still be a mirror. */
  defect(): Promise<string | undefined>;
  /**
   * Returns a copy, which need not exist. `id` matches `[\w-]{1,64}`; `image` is the path of its file, in an existing directory.
   * With `skipsZeros`, written zeros take no space. That is for filling a new image: a database writes zeros in order to reserve space.
   */
  copy(id: string, image: string, options?: { skipsZeros?: boolean }): BlockCopy;
  /** Returns the ids of the copies that have daemons or mounts. */
  active(): Promise<string[]>;
  /** Ends the daemons and mounts of a copy at once, whatever they wait for. Its file can then be renamed or deleted. */
  abort(id: string): Promise<void>;
}

/** A node's copy of a volume: a sparse file with an ext4 file system. Implemented by `QemuCopy` in mod.ts. */
export interface BlockCopy {
  /** Creates the file atomically: with an empty file system, or blank for a mirror that will catch up. */
  create(options: { sizeBytes: number; isBlank?: boolean }): Promise<void>;
  /** Returns the sizes. Does not wait for a stalled volume. */
  usage(): Promise<CopyUsage>;
  /** Returns undefined unless the copy is mounted on a path that never gives the space of deleted files back. Does not wait. */
  deletedSpace?(): Promise<DeletedSpace | undefined>;
  readonly holder: Holder;
  readonly mirror: Mirror;
}

/** Sizes of a copy. */
export interface CopyUsage {
  /** Room for the file system, without the trailer. */
  sizeBytes: number;
  /** Space that the file takes on the node's disk. */
  allocatedBytes: number;
  /** Free and total space and inodes of the file system, while it is mounted. */
  level?: DiskLevel;
}

/** What the space of a copy on its node's disk is taken by, bytes. */
export interface DeletedSpace {
  /** Deleted files, and the written part of the journal. */
  deletedBytes: number;
  /** Files that exist. */
  dataBytes: number;
}

/** Maximum size of the journal of a file system. */
export const MAX_JOURNAL_BYTES = 64 << 20;

/**
 * What a crash leaves of writes that were not synced; see "Files after a crash" in docs/explanations/mirrors.md.
 *
 * - `ordered`: a file that was replaced by a rename has its old or its new content. A log can end in zeros.
 * - `journaled`: in addition, no log ends in zeros. All data is written twice, and a commit takes more round trips.
 */
export type DataMode = "ordered" | "journaled";

/** State of a mounted file system. */
export interface FileSystemState {
  /** Capacity to which the file system has been grown, bytes. Less than that of its copy while a resize is incomplete. */
  filledBytes: number;
  /** Whether it is mounted read-only, because `e2fsck` does not repair its errors unattended. */
  isDamaged: boolean;
  /** Whether this node may grow it while it is mounted. */
  growsMounted: boolean;
  /** Absent for a mount that 0.4.0 has made, which gives the guarantees of neither mode. */
  dataMode?: DataMode;
}

/** How the writes of a mounted volume reach its copies. All paths give the same guarantee; see docs/explanations/mirrors.md. */
export interface DataPath {
  /** With one mirror, a commit takes one round trip if `one-trip`, and two if `two-trip`. `buffered` lacks direct I/O, and can take one per page. */
  kind: "one-trip" | "two-trip" | "buffered";
  /** Why the volume has this path, for users. */
  reason: string;
  /** The peer that the reason is about. */
  peerId?: string;
}

/** Operations on the primary's copy. A peer is "served" while it gets each write synchronously. Implemented by `HolderStack` in holder.ts. */
export interface Holder {
  /**
   * Closes the copy's export, and mounts it. Each write is confirmed by all `peers`, which must be equal to this copy: after a clean
   * {@linkcode unmount} on any node, or after {@linkcode catchUp}. Throws {@linkcode PeerError} or {@linkcode FileSystemError}, and then
   * leaves nothing mounted.
   * The stamps of this mount have `identity`. Leave that out only to fill a new image, which then has neither stamps nor heartbeats.
   * `dataMode` is `ordered` by default, and cannot change until the unmount.
   */
  mount(peers: readonly Peer[], identity?: MountIdentity, options?: { dataMode?: DataMode }): Promise<void>;
  /** Reports whether the kernel has noted an error in the unmounted file system since its last check. */
  hasErrors(): Promise<boolean>;
  /** Returns the state of the file system; undefined without a mount. Does not wait for a stalled volume. */
  fileSystem(): Promise<FileSystemState | undefined>;
  /** Returns the path, which {@linkcode mount} chooses and {@linkcode serve} can change; undefined without a mount. Does not wait. */
  dataPath(): Promise<DataPath | undefined>;
  /** Bind-mounts the volume's files at the directory `target`, which is created, until the unmount. Idempotent. */
  bind(target: string): Promise<void>;
  /**
   * Replaces the back end by one with exactly these peers, each with a new export and key. Writes wait meanwhile, and none fails.
   * Leave a peer out only AFTER an epoch without it is decided. A new peer must have caught up just before; it is equal and
   * synchronous when this resolves, so add it to the set AFTERWARDS. After a {@linkcode PeerError}, writes may wait until the next call.
   */
  serve(peers: readonly Peer[]): Promise<void>;
  /**
   * Probes the daemons and peers, also of an idle volume; takes at most about `stallMs`. Call it twice a second, also during
   * other calls, or less often while it {@linkcode isIdle}.
   */
  check(stallMs: number): Promise<HolderState>;
  /** Reports whether the mounted volume has had no request since the previous call, and none waits. It costs far less than a check. */
  isIdle(): boolean;
  /** Returns the time since the latest heartbeat that all served copies have answered was sent, milliseconds; infinity without one. */
  unansweredMs(): Promise<number>;
  /**
   * Makes a peer that is not served equal, in one pass. Uses the dirty bitmap if the peer's stamp is recent enough, otherwise checksums.
   * After that comparison the peer is marked as incomplete, and gets each write until it is served or `signal` aborts. It confirms and
   * fails none, and is left out if it lets one wait for seconds. The next call continues where this one has failed.
   * Without a mount, only a peer that `isOutdated` is marked; one that differs in unconfirmed writes stays promotable. Throws {@linkcode PeerError}.
   */
  catchUp(
    peer: Peer,
    options: PassOptions & { distrustsBitmap?: boolean; isOutdated?: boolean },
  ): Promise<void>;
  /** Reports whether {@linkcode serve} can add a peer: its catch-up has ended, and it has missed no write since. Each `serve` ends that. */
  hasCaughtUp(peerId: string): boolean;
  /**
   * Makes the unmounted copy equal to a peer's, which must have a stamp. With `isOutdated` it is incomplete from the first change on; one that
   * differs only in unconfirmed writes stays usable throughout. Throws {@linkcode PeerError}.
   */
  fetch(
    peer: Peer,
    options:
      & { isOutdated: boolean }
      & Pick<PassOptions, "onlyIfEqual" | "dataBytes" | "onProgress" | "signal">,
  ): Promise<void>;
  /**
   * Keeps the {@linkcode RecentWrites} of two or more served peers known and few. They must be in sync. Call it every few seconds; it
   * calls them only after a new back end or many writes. Throws {@linkcode PeerError}, which only makes a later comparison longer.
   */
  trackWrites(peers: readonly Peer[], signal: AbortSignal): Promise<void>;
  /** Returns the numbers of the blocks in which a served peer differs, while the workload runs. Changes nothing. */
  compare(peer: Peer, options: PassOptions): Promise<number[]>;
  /**
   * Enlarges the mounted copy and those of the served `peers`. Returns false if the kernel refuses to grow a mounted file system; it then
   * grows at the next mount. Repeat it after a failure. Throws `invalid` for a smaller size.
   */
  grow(sizeBytes: number, peers: readonly Peer[]): Promise<boolean>;
  /** Reports whether the copy is mounted, and by a build that has {@linkcode prepareSnapshot}. A mount outlasts an upgrade. */
  hasSnapshots(): Promise<boolean>;
  /** Whether a snapshot exists, which {@linkcode grow} would break. */
  readonly isSnapshotInUse: boolean;
  /**
   * Does the slow part of a snapshot while the workload runs, and keeps flushing the volume until it is taken. Throws like a
   * {@linkcode Snapshot}, and `exhausted` beyond {@linkcode MAX_SNAPSHOTS}.
   */
  prepareSnapshot(signal: AbortSignal): Promise<Snapshot>;
  /** Lets the files take at most this much of a larger file system, until the unmount. Writes nothing to the volume. */
  limit(limitBytes: number): Promise<void>;
  /** Returns a copy of a directory's files into the mounted volume (`in`), or the reverse (`out`). Only the first outlasts a clean unmount. */
  copyFiles(direction: "in" | "out", dir: string, options?: { onProgress?: OnProgress }): FileCopy;
  /**
   * Writes what the kernel has cached of the volume to all served copies, however long that takes. Throws `timeout` if it makes no
   * progress. The volume stays in use, and {@linkcode serve} can drop a peer meanwhile. Does nothing without a mount.
   */
  flush(signal?: AbortSignal): Promise<void>;
  /**
   * Flushes, unmounts and ends the daemons. Throws if the flush fails, and then leaves the volume mounted. Returns whether all served peers
   * are equal to this copy block by block: not if a peer failed after the flush. Files that are still open fail from then on. False without a mount.
   * Unlike {@linkcode flush}, it throws `timeout` within seconds if a peer is silent.
   */
  unmount(): Promise<boolean>;
  /** Ends the mount and the daemons by force. As in a power cut, what was not synced is lost. Idempotent. */
  abort(): Promise<void>;
}

/**
 * The files of a mounted volume at one instant. It outlasts changes of the peers. An unmount, a growth, a filling disk and the end of the
 * agent break it, and never wait for its readers. The messages of its errors are only reasons, about "it", the volume. Disposal never throws.
 */
export interface Snapshot extends AsyncDisposable {
  /**
   * Fixes the instant. Call it once, while the volume's users are paused. Its duration does not grow with the page cache: if that had
   * too much for a short flush, `isFlushed` is false, and the snapshot is what a power cut would leave, with every synced write.
   */
  take(signal: AbortSignal): Promise<{ isFlushed: boolean }>;
  /** Mounts it read-only, and returns a directory that has the files in `data`. Idempotent. */
  open(): Promise<string>;
  /** Aborts soon after the snapshot has broken. Reads can fail or return wrong data before that. */
  readonly broken: AbortSignal;
  /** Throws the reason of {@linkcode broken} unless all reads so far were right. */
  verify(): Promise<void>;
}

/** Makes one tree of files equal to another; see `LiveCopy`. The methods throw `exhausted` if the files do not fit. */
export interface FileCopy extends Disposable {
  /** Copies while the workload runs. Optional. */
  prepare(signal: AbortSignal): Promise<void>;
  /** Copies the rest after its stop, durably. */
  finish(signal: AbortSignal): Promise<void>;
}

/** Result of {@linkcode Holder.check}. Peers are given by their ids. */
export type HolderState =
  | { kind: "unmounted" }
  /**
   * Writes wait if a peer is `stalled`: it is dead or cut off, or its disk is full, fails or hangs. With `isGuess`, several peers are
   * listed of which only one may be at fault; {@linkcode Holder.serve} fails at that one.
   */
  | { kind: "serving"; peers: string[]; stalled: string[]; isGuess?: true }
  /** A call is mounting, unmounting or replacing the back end. */
  | { kind: "changing" }
  /** The back end has ended or does not answer. Writes wait for {@linkcode Holder.serve}. */
  | { kind: "no-back-end"; peers: string[] }
  /** This node's disk is full or fails. Writes wait. Let a mirror take over; if `isFull`, `serve` can also try again. */
  | { kind: "disk-failed"; reason: string; isFull: boolean }
  /** This node's disk has not completed a write for a long time. Writes wait, and the back end cannot be killed. */
  | { kind: "disk-hangs" }
  /** The kernel has found an error in the file system, and refuses writes. Stop the workload and abort; the next mount checks it. */
  | { kind: "read-only" }
  /** The front end has ended, or was killed because it hung, so the workload gets I/O errors. Stop it and abort, which is an unclean end. */
  | { kind: "broken" };

/** Rate limit, progress and cancellation of a catch-up or comparison. */
export interface PassOptions {
  /** Rate limit of the data that is sent; for a comparison, of the data that is read. */
  bytesPerSecond: number;
  /** Asked after each batch of data. The pass waits for as long as it returns true. */
  isPaused?(): boolean;
  /** Timeout of a catch-up without a mount that must compare all data, because {@linkcode RecentWrites} are unknown; milliseconds. */
  fullPassMs?: number;
  /** Whether a pass without a mount throws {@linkcode CopiesDifferError} rather than overwrite a block. It then copies only the stamp. */
  onlyIfEqual?: boolean;
  /** Amount of data in the holder's copy without its holes, for the progress; by default, its size. */
  dataBytes?: number;
  /** Called by a catch-up after each batch. It pauses until the result resolves. */
  onProgress?(progress: CatchUpProgress): unknown;
  signal: AbortSignal;
}

/** Progress of a catch-up. */
export interface CatchUpProgress {
  /** Data that was sent or found equal. */
  doneBytes: number;
  totalBytes: number;
  /** Estimate of what remains to be sent. */
  leftBytes: number;
}

/**
 * Operations on a copy that is a mirror. The caller must check that requests come from the current primary; arguments are validated here.
 * Implemented by `MirrorExport` in export.ts.
 */
export interface Mirror {
  /**
   * Replaces the export by one for `request.key`. Nothing else starts an export.
   * Throws `precondition` if the copy is mounted, or if `isContinued` and the former export has ended.
   */
  open(request: ExportRequest, addresses: ExportAddresses): Promise<OpenExport>;
  /** Returns the first {@linkcode MAX_LISTED_BLOCKS} blocks of a range that are not holes, in order. */
  listData(range: BlockRange): Promise<number[]>;
  /** Returns the SHA-256 of each block, concatenated; nothing if all are holes. */
  checksums(blocks: readonly number[], signal?: AbortSignal): Promise<Uint8Array>;
  /** Returns the copy's stamp and size. `isUninterrupted` is set if it has received a new stamp while its export stayed open. */
  inspect(): Promise<CopyReport>;
  /** Starts or settles a dirty bitmap. Throws `precondition` unless the export is open, and has started the one to settle. */
  track(request: TrackRequest): Promise<void>;
  /** Those of the last export, from its end until the copy is changed; undefined if they are unknown. */
  recent: RecentWrites | undefined;
  /** Ends the export and syncs the file. Afterwards no write of the holder is confirmed. Idempotent. */
  close(): Promise<void>;
  /** Returns the time since the primary's last write arrived, milliseconds; infinity if that is unknown, or the export is not open. */
  idleMs(): Promise<number>;
  /** Returns the state of the export. After a restart of the machine it is `closed`. */
  state(): Promise<{ kind: "closed" | "open" } | { kind: "failed"; reason: string }>;
}

/** Another node's {@linkcode Mirror}, reached over an encrypted connection. The calls have no deadline but their `signal`. */
export interface Peer {
  /** Id of that copy, `[\w-]{1,64}`. */
  id: string;
  open(request: ExportRequest, signal: AbortSignal): Promise<OpenExport & { host: string }>;
  listData(range: BlockRange, signal: AbortSignal): Promise<number[]>;
  checksums(blocks: number[], signal: AbortSignal): Promise<Uint8Array>;
  inspect(signal: AbortSignal): Promise<CopyReport>;
  track(request: TrackRequest, signal: AbortSignal): Promise<void>;
}

export interface CopyReport extends CopyAge {
  /** Size of the whole image. */
  sizeBytes: number;
  /** Number of blocks of any copy that its agent has hashed. It shows that a call for checksums advances, also while that waits for its turn. */
  hashedBlocks: number;
  /** Why its export takes no writes; absent if it does. */
  exportFailure?: string;
}

/** The blocks of a mirror with writes that other copies may lack. Two mirrors of the same back end are equal in all others. */
export interface RecentWrites {
  /** Unique name of the back end that has sent them, `[\w-]{1,64}`. */
  backEnd: string;
  ranges: BlockRange[];
}

/** A step of {@linkcode Holder.trackWrites}. */
export interface TrackRequest extends Pick<RecentWrites, "backEnd"> {
  /** Unique name, `[\w-]{1,64}`. */
  bitmap: string;
  /** False starts the bitmap. True tells that all copies have the writes from before its start, so that it replaces the former one. */
  isSettled: boolean;
}

/** Request for an export. */
export interface ExportRequest {
  /** Pre-shared key for TLS, 64 hexadecimal digits. */
  key: string;
  /** Size of the holder's copy, which the mirror's takes on. */
  sizeBytes: number;
  /** Whether that size includes a trailer, to which the mirror moves its stamp. */
  hasTrailer?: boolean;
  /** Whether the primary relies on unflushed writes to the previous export, so that the request must fail if that export has ended. */
  isContinued: boolean;
  /** Asks for {@linkcode OpenExport.isOneTrip}. */
  wantsOneTrip?: boolean;
  /** Whether the export refuses writes, so that {@linkcode Mirror.recent} stays valid. */
  isReadOnly?: boolean;
}

/** Answer to an {@linkcode ExportRequest}. */
export interface OpenExport {
  /** Its TCP port. */
  port: number;
  /** Whether each write is durable when this export answers it, and it can punch holes. */
  isOneTrip?: boolean;
  /** {@linkcode Mirror.recent} before this export began, unless it `isContinued`. */
  recent?: RecentWrites;
}

/** IP addresses of an export. */
export interface ExportAddresses {
  /** Address on which it listens. */
  host: string;
  /** Address from which the holder connects. Packets from others are dropped. */
  holderHost: string;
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

/** See {@linkcode PassOptions.onlyIfEqual}. */
export class CopiesDifferError extends PeerError {
  constructor(peerId: string) {
    super(peerId, "it differs from the copy on this node, and either copy may be damaged");
  }
}

/** The file system of a copy cannot be mounted although its data path works, so the copy may be damaged. */
export class FileSystemError extends RuntimeError {
  constructor(cause: unknown) {
    super(cause instanceof RuntimeError ? cause.code : "failed", reasonOf(cause), { cause });
  }
}
