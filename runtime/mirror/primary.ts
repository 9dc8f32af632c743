import { Mutex } from "async-mutex";
import { type DiskLevel, formatSize } from "../kernel/disk_level.ts";
import { AbortScope, allDone, Cached, untilAborted } from "../lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../lib/errors.ts";
import { makeDirectory } from "../lib/files.ts";
import { KeyedLock } from "../lib/locks.ts";
import { whileProgressing } from "../lib/progress.ts";
import { LiveCopy } from "../volumes/live_copy.ts";
import { type BackEnd, BackEnds } from "./back_end.ts";
import type { CopyContext } from "./context.ts";
import {
  type DataPath,
  type DeletedSpace,
  type FileCopy,
  FileSystemError,
  type FileSystemState,
  type Mirror,
  type PassOptions,
  type Peer,
  type Primary,
  type PrimaryState,
  type Snapshot,
  SNAPSHOT_REASONS,
  type SpaceLimits,
} from "./contract.ts";
import type { ExemptDirectories } from "./exempt_directories.ts";
import { FileSystem } from "./file_system.ts";
import { Flusher } from "./flusher.ts";
import { Daemon } from "./daemon.ts";
import { FrontEnd } from "./front_end.ts";
import { Heartbeat, heartbeatAgeMs } from "./heartbeat.ts";
import { type Image, INODE_BYTES } from "./image.ts";
import { Resyncs } from "./resync/resyncs.ts";
import { unmountedChannels } from "./resync/relay.ts";
import { compare, equalize, fetchDifferences } from "./resync/passes.ts";
import { describePath, SLOW_IMAGE, slowPeer } from "./path/choice.ts";
import { checkDaemon } from "./path/daemon_check.ts";
import type { LoopMode } from "./path/loop_device.ts";
import { SATURATED_BYTES } from "./path/saturation.ts";
import { freeUnusedBlocks } from "./path/free_blocks.ts";
import { NbdClient } from "./nbd.ts";
import { Trimmer } from "./path/trimmer.ts";
import { WriteRate } from "./path/write_rate.ts";
import { openLink, type PeerLink } from "./peer_link.ts";
import { withRecentWrites, WriteTracking } from "./recent/tracking.ts";
import { Snapshots } from "./snapshot/snapshots.ts";
import { Stamper } from "./stamper.ts";
import { readSuperblock } from "./superblock.ts";
import { switchBackEnd } from "./switch.ts";

/**
 * Default interval between the checkpoints of a mounted volume, in milliseconds; see {@linkcode
 * CopyContext.checkpointMs}.
 */
const CHECKPOINT_MS = 30_000;
/**
 * Default time without a completed request after which the flush of a volume fails, in milliseconds. This is
 * much longer than it takes to drop a failed mirror, so a failed mirror does not make a flush fail.
 */
const IDLE_MS = 30_000;
/**
 * How often to check whether a volume's heartbeat and flusher processes are running, and restart them if not,
 * in milliseconds.
 */
const REVIVE_MS = 5_000;

/**
 * The layers that serve a volume on its primary: the ext4 file system, the front end (a QEMU daemon that
 * provides the block device), and the back end (a QEMU daemon that replicates the writes). This class
 * serializes their changes. The state of the layers is in the kernel and in files.
 */
export class PrimaryStack implements Primary, Disposable {
  hasSkippedTrim = false;
  readonly #context: CopyContext;
  readonly #image: Image;
  readonly #mirror: Mirror;
  readonly #front: FrontEnd;
  readonly #backs: BackEnds;
  readonly #resyncs: Resyncs;
  readonly #heartbeat: Heartbeat;
  readonly #flusher: Flusher;
  readonly #stamper: Stamper;
  readonly #fileSystem: FileSystem;
  readonly #tracking = new WriteTracking();
  readonly #snapshots: Snapshots;
  /** Frees the space of deleted files. Each mount gets a new trimmer. */
  #trimmer: Trimmer | undefined;
  readonly #turn = new Mutex();
  readonly #exempting = new Mutex();
  /** Serializes the updates of each mirror's dirty bitmap, by mirror id. */
  readonly #bitmaps = new KeyedLock();
  /** Aborts all calls in progress when the volume is unmounted. */
  #calls = new AbortController();
  #changes = { begun: 0, ended: 0 };
  /**
   * When the last checkpoint (the periodic write of a version stamp to all copies) finished, by
   * `performance.now()`. Infinity while a checkpoint is running.
   */
  #checkpointAtMs = performance.now();
  /**
   * How many configuration changes and I/O requests the volume had seen before the last successful
   * checkpoint, the periodic write of a version stamp to all copies. If the counts are still the same, the
   * volume has been idle since.
   */
  #checkpointed: string | undefined;
  /**
   * Cached capacity and file system state of the volume. They change only when the volume is mounted or
   * enlarged.
   */
  readonly #capacityBytes = new Cached(() => this.#image.capacityBytes());
  readonly #fileSystemState = new Cached(() => this.#fileSystem.state());
  /** When to check next that the heartbeat and flusher processes are running. Infinity during that check. */
  #reviveAtMs = 0;
  /**
   * The volume's write rate, and whether its loop device currently has the long request queue, which is used
   * at high rates. `isLong` is undefined until this agent has set the queue's length.
   */
  #queue: { rate: WriteRate; isLong?: boolean } = { rate: new WriteRate() };

  constructor(context: CopyContext, { image, mirror }: { image: Image; mirror: Mirror }) {
    this.#context = context;
    this.#image = image;
    this.#mirror = mirror;
    this.#front = new FrontEnd(context);
    this.#heartbeat = new Heartbeat(context);
    this.#flusher = new Flusher(context, this.#front.daemon);
    this.#stamper = new Stamper(image, this.#front);
    this.#backs = new BackEnds(context, image);
    this.#fileSystem = new FileSystem(context, this.#front.device);
    this.#resyncs = new Resyncs(context, {
      image,
      front: this.#front,
      backs: this.#backs,
      stamper: this.#stamper,
      whileSteady: (work) => this.#turn.runExclusive(work),
    });
    this.#snapshots = new Snapshots(context, {
      image,
      front: this.#front,
      fileSystem: {
        flush: (signal) => this.flush(signal),
        commit: (signal) => this.#fileSystem.commit(signal),
        writtenBytes: () => this.#fileSystem.writtenBytes(),
      },
    });
  }

  /** Whether the copy is mounted, or is being mounted or unmounted. */
  get isActive(): boolean {
    return this.#changes.begun > this.#changes.ended || this.#front.daemon.wasStarted;
  }

  /** Returns the free and total space and inodes of the file system; undefined without a mount. */
  level(): Promise<DiskLevel | undefined> {
    return this.#fileSystem.level();
  }

  /**
   * Returns how much space deleted files still occupy in the disk image, and the size of the live data.
   * Returns undefined if the volume is not mounted, or can return freed space to the host. Implements
   * `BlockCopy.deletedSpace`.
   */
  async deletedSpace(): Promise<DeletedSpace | undefined> {
    const level = await this.level();
    if (level === undefined || (await this.#front.mode())?.canTrim) return undefined;
    const dataBytes = await this.#fileSystem.usedBytes() +
      INODE_BYTES * (level.total.inodes - level.free.inodes);
    const { blocks } = await Deno.stat(this.#image.path);
    return { deletedBytes: Math.max(0, 512 * blocks! - dataBytes), dataBytes };
  }

  /** Returns the capacity that is available to the volume's file system, in bytes. */
  capacityBytes(): Promise<number> {
    return this.#isSettled ? this.#capacityBytes.get() : this.#image.capacityBytes();
  }

  async hasErrors(): Promise<boolean> {
    return (await readSuperblock(this.#image.path)).errorCount > 0;
  }

  fileSystem(): Promise<FileSystemState | undefined> {
    return this.#isSettled ? this.#fileSystemState.get() : this.#fileSystem.state();
  }

  async dataPath(): Promise<DataPath | undefined> {
    const [mode, back] = await allDone([this.#front.mode(), this.#backs.current()]);
    if (!this.#fileSystem.isMounted || mode === undefined || back === undefined) return undefined;
    return describePath({ mode, hasDirectIo: this.#fileSystem.hasDirectIo(), slowPeers: back.slowPeers });
  }

  mount(...[peers, identity, options]: Parameters<Primary["mount"]>): Promise<void> {
    return this.#change(async (signal) => {
      if (this.#fileSystem.isMounted) throw this.#refusal("mount", "it is mounted already");
      await this.#mirror.close();
      this.#mirror.recent = undefined;
      await this.#remove();
      try {
        if (identity !== undefined) await this.#image.addTrailer(identity);
        const loopMode = await this.#startDaemons(peers, signal);
        using watch = this.#backs.watch();
        using scope = new AbortScope([signal, watch.signal]);
        const peerIds = peers.map(({ id }) => id);
        await untilAborted(this.#stamper.begin(identity, { peerIds, signal: scope.signal }), scope.signal);
        this.hasSkippedTrim = Boolean(options?.trims) && !await this.#freeUnusedBlocks(scope.signal);
        this.#checkpointAtMs = performance.now();
        await untilAborted(
          this.#fileSystem.mount(await this.#image.capacityBytes(), scope.signal, { loopMode, ...options }),
          scope.signal,
        ).catch(async (error) => {
          const hasDataPath = !scope.signal.aborted && await this.#front.daemon.process() !== undefined;
          throw hasDataPath ? new FileSystemError(error) : error;
        });
        if (identity !== undefined) await this.#startHelpers();
      } catch (error) {
        await this.#remove();
        throw error;
      }
    });
  }

  areJournaled(paths: readonly string[]): Promise<boolean> {
    return this.#withExempt((exempt) => exempt.areJournaled(paths));
  }

  createExempt(path: string): Promise<void> {
    return this.#withExempt((exempt) => exempt.create(path));
  }

  exemptIfEmpty(path: string, signal?: AbortSignal): Promise<void> {
    return this.#withExempt((exempt) => exempt.replaceIfEmpty(path), signal);
  }

  async bind(target: string): Promise<void> {
    this.#requireMount("bind");
    await this.#fileSystem.bind(target, this.#calls.signal);
  }

  serve(peers: readonly Peer[]): Promise<void> {
    return this.#change(async (signal) => {
      this.#requireMount("serve");
      const joined = await switchBackEnd(peers, {
        image: this.#image,
        front: this.#front,
        backs: this.#backs,
        resyncs: this.#resyncs,
        signal,
        timeoutMs: this.#context.stepMs,
      });
      for (const link of joined) await this.#completeJoin(link, signal);
    });
  }

  async check(stallMs: number): Promise<PrimaryState> {
    const { ended } = this.#changes;
    const isSteady = () => this.#changes.begun === ended;
    const state = isSteady() ? await this.#observe(stallMs) : undefined;
    return state !== undefined && isSteady() ? state : { kind: "changing" };
  }

  isIdle(): boolean {
    return this.#fileSystem.isIdle();
  }

  unansweredMs(): Promise<number> {
    return heartbeatAgeMs(this.#context.dir);
  }

  async resync(...[peer, options]: Parameters<Primary["resync"]>): Promise<void> {
    using scope = new AbortScope([options.signal, this.#calls.signal]);
    const { signal } = scope;
    const openChannel = unmountedChannels(this.#context, this.#image);
    const pass = { ...options, image: this.#image, openChannel, signal };
    await this.#bitmaps.run(peer.id, async () => {
      const { isMounted } = this.#fileSystem;
      if (await this.#serving(peer) !== undefined) {
        throw this.#refusal("resync a mirror of", "the mirror is already in sync");
      }
      if (options.distrustsBitmap) await this.#front.forgetBitmap(peer.id);
      if (isMounted) return await this.#resyncs.run(peer, { ...pass, lifetime: options.signal });
      await this.#mirror.close();
      const link = await openLink(peer, { ...await this.#image.layout(), isContinued: false }, { signal });
      await withRecentWrites(equalize, { link, own: this.#mirror.recent, options: pass });
    }, { signal });
  }

  hasResynced(peerId: string): boolean {
    return this.#resyncs.completed(peerId) !== undefined;
  }

  fetch(...[peer, { signal, ...options }]: Parameters<Primary["fetch"]>): Promise<void> {
    return this.#change(async (calls) => {
      if (this.#fileSystem.isMounted) throw this.#refusal("overwrite", "it is mounted");
      using scope = new AbortScope([signal, calls]);
      await this.#mirror.close();
      this.#mirror.recent = undefined;
      await this.#image.setFastPath(false);
      const openChannel = unmountedChannels(this.#context, this.#image);
      await fetchDifferences(peer, { ...options, openChannel, image: this.#image, signal: scope.signal });
    });
  }

  async compare(peer: Peer, options: PassOptions): Promise<number[]> {
    using scope = new AbortScope([options.signal, this.#calls.signal]);
    const before = await this.#serving(peer);
    if (before === undefined) throw this.#refusal("compare", "the mirror is not in sync");
    const blocks = await compare(peer, this.#front, { ...options, image: this.#image, signal: scope.signal });
    if (blocks.length === 0 || await this.#serving(peer) === before) return blocks;
    throw this.#refusal("compare", "its mirrors have changed meanwhile");
  }

  async trackWrites(peers: readonly Peer[], cancel: AbortSignal): Promise<void> {
    const { ended } = this.#changes;
    const isSteady = () => this.#changes.begun === ended;
    using scope = new AbortScope([cancel, this.#calls.signal]);
    const { signal } = scope;
    const back = await this.#backs.current();
    if (back === undefined || !isSteady() || !peers.every(({ id }) => back.peers.includes(id))) return;
    await this.#tracking.renewIfDue(peers, {
      backEnd: back.name,
      writtenBytes: this.#fileSystem.writtenBytes(),
      drain: async () => isSteady() && await this.#front.drain(signal).then(isSteady),
      signal,
      timeoutMs: this.#context.stepMs,
    });
  }

  async grow(sizeBytes: number, peers: readonly Peer[]): Promise<boolean> {
    this.#requireMount("grow");
    const { signal } = this.#calls;
    const formerBytes = await this.#image.capacityBytes();
    if (sizeBytes < formerBytes) {
      throw cannot("shrink a volume", "invalid", `it has ${formatSize(formerBytes)}, and can only grow`);
    }
    // Allow no snapshots while the volume grows, because the QEMU filter that implements a snapshot has a
    // fixed size.
    using _ban = this.#snapshots.ban(SNAPSHOT_REASONS.growth);
    await this.#removeSnapshots(signal);
    await this.#change(async () => {
      await this.#resyncs.fail("the volume has grown meanwhile");
      await this.#image.setCapacity(sizeBytes);
    });
    await this.serve(peers);
    using watch = this.#backs.watch();
    using scope = new AbortScope([signal, watch.signal]);
    await this.#front.resize(await this.#image.sizeBytes(), scope.signal);
    // Write a new version stamp at the end of the enlarged disk images. This also waits for any pending write
    // of a stamp at the old end, which would otherwise corrupt the file system once it has grown into that
    // space.
    await this.#stamper.advance(scope.signal);
    return await this.#fileSystem.grow(sizeBytes, scope.signal).finally(() =>
      this.#fileSystemState.invalidate()
    );
  }

  hasSnapshots(): Promise<boolean> {
    return Promise.resolve(this.#fileSystem.isMounted);
  }

  get isSnapshotInUse(): boolean {
    return this.#snapshots.inUse.aborted;
  }

  async prepareSnapshot(signal: AbortSignal): Promise<Snapshot> {
    if (!this.#fileSystem.isMounted) throw new RuntimeError("unavailable", SNAPSHOT_REASONS.unmount);
    return await this.#snapshots.prepare(signal);
  }

  async limit(limits: SpaceLimits): Promise<void> {
    this.#requireMount("limit");
    await this.#fileSystem.limit(limits, 512 * (await Deno.stat(this.#image.path)).blocks!);
  }

  copyFiles(...[direction, dir, options]: Parameters<Primary["copyFiles"]>): FileCopy {
    let copy: LiveCopy | undefined;
    // If files are being copied out of the volume, abort that when the volume is unmounted. Continuing later
    // would miss changes made through a new mount.
    const source = direction === "out" ? this.#calls.signal : undefined;
    const pass = (name: "prepare" | "finish") => async (signal: AbortSignal) => {
      this.#requireMount("copy the files of");
      using scope = new AbortScope([signal, source, this.#calls.signal]);
      if (direction === "out") await makeDirectory(dir);
      const files = await this.#fileSystem.files(scope.signal);
      copy ??= direction === "in"
        ? new LiveCopy(dir, { ...options, target: files, isInImage: true })
        : new LiveCopy(files, { ...options, target: dir });
      await copy[name](scope.signal);
    };
    return {
      prepare: pass("prepare"),
      finish: pass("finish"),
      [Symbol.dispose]: () => copy?.[Symbol.dispose](),
    };
  }

  async flush(signal?: AbortSignal): Promise<void> {
    if (!this.#fileSystem.isMounted) return;
    using scope = new AbortScope([signal, this.#calls.signal]);
    await this.#whileProgressing((signal) => this.#fileSystem.sync(signal), scope.signal);
  }

  async unmount(): Promise<boolean> {
    using _ban = this.#snapshots.ban(SNAPSHOT_REASONS.unmount);
    await this.#resyncs.fail("the volume is being unmounted");
    // Abort the flush if a mirror stalls. Waiting would not help, because a stalled mirror cannot be removed
    // from the volume while it is being unmounted.
    using watch = this.#backs.watch();
    await this.flush(watch.signal).catch((cause) => {
      if (!watch.signal.aborted) throw cause;
      throw cannot(`unmount "${this.#image.path}"`, "timeout", reasonOf(watch.signal.reason), { cause });
    });
    this.#cancelCalls();
    return await this.#change(async (calls) => {
      using scope = new AbortScope([calls, watch.signal]);
      try {
        if (!this.#fileSystem.isMounted) return false;
        await this.#flusher.remove();
        await this.#whileProgressing(async (signal) => {
          await this.#fileSystem.unmount(signal);
          await this.#stamper.advance(signal);
        }, scope.signal);
        return true;
      } catch (error) {
        this.#context.log.warn(
          "a volume's data was written to disk, but the volume could not be unmounted cleanly",
          {
            dir: this.#context.dir,
            reason: reasonOf(error),
          },
        );
        return false;
      } finally {
        await this.#remove();
      }
    });
  }

  abort(): Promise<void> {
    this.#cancelCalls();
    return this.#change(() => this.#remove());
  }

  /** Closes this agent's connections to the daemons. The daemons and the mount keep running. */
  [Symbol.dispose](): void {
    this.#backs.disconnect();
  }

  /** Whether this copy of the volume is mounted, and no change to it is in progress. */
  get #isSettled(): boolean {
    return this.#changes.begun === this.#changes.ended && this.#fileSystem.isMounted;
  }

  /**
   * Chooses how writes are replicated, and starts the daemons for it: the mirrors' NBD exports, and this
   * node's back end and front end. Returns the loop device mode that is safe with this setup.
   */
  async #startDaemons(peers: readonly Peer[], signal: AbortSignal): Promise<LoopMode> {
    const request = { ...await this.#image.layout(), isContinued: false };
    const limits = { signal, timeoutMs: this.#context.stepMs };
    const prepare = async (isWanted: boolean) => {
      const wantsOneTrip = await this.#image.setFastPath(isWanted);
      const links = await allDone(peers.map((peer) => openLink(peer, { ...request, wantsOneTrip }, limits)));
      const slow = links.find(({ isOneTrip }) => !isOneTrip);
      return { links, obstacle: wantsOneTrip ? slow && slowPeer(slow.peer.id) : SLOW_IMAGE };
    };
    const unsafe = await checkDaemon(this.#context, signal);
    const isParallel = unsafe === undefined;
    const first = await prepare(isParallel);
    const obstacle = unsafe ?? first.obstacle;
    // If one mirror does not support synchronous writes, every commit needs a separate flush anyway. In that
    // case, reopen all copies without synchronous writes, which would only slow the commits down.
    const { links } = obstacle?.peerId === undefined ? first : await prepare(false);
    await allDone(links.map((link) => this.#stamper.requireEqual(link, limits)));
    await this.#backs.replace(links, limits);
    const allowsDirectIo = await this.#front.start({ obstacle, isParallel }, signal);
    return isParallel ? "parallel" : allowsDirectIo ? "serial" : "buffered";
  }

  /**
   * Writes the next version stamp to a mirror that has just finished its resync and now receives all writes.
   * This replaces the stamp that marked the mirror's data as incomplete.
   */
  async #completeJoin({ peer, isOneTrip }: PeerLink, calls: AbortSignal): Promise<void> {
    using watch = this.#backs.watch();
    using scope = new AbortScope([calls, watch.signal]);
    const { signal } = scope;
    const isStillServed = () => Promise.resolve(true);
    if (!isOneTrip) await this.#front.refuseDiscards(signal);
    const stamped = this.#bitmaps.run(
      peer.id,
      () => this.#stamper.checkpoint(peer.id, { isStillServed, signal }),
    );
    await untilAborted(stamped, signal);
  }

  /** Runs `work` after the earlier calls of this kind. Rejects at the unmount, even if the volume is stalled. */
  async #withExempt<T>(work: (exempt: ExemptDirectories) => Promise<T>, signal?: AbortSignal): Promise<T> {
    using scope = new AbortScope([signal, this.#calls.signal]);
    const done = this.#exempting.runExclusive(() => {
      scope.signal.throwIfAborted();
      this.#requireMount("read the directories of");
      return work(this.#fileSystem.exempt);
    });
    return await untilAborted(done, scope.signal);
  }

  #cancelCalls(): void {
    this.#calls.abort(
      cannot(`use "${this.#image.path}"`, "canceled", "it is being unmounted"),
    );
    this.#calls = new AbortController();
  }

  #whileProgressing(work: (signal: AbortSignal) => Promise<void>, signal: AbortSignal): Promise<void> {
    const { idleMs = IDLE_MS } = this.#context;
    return whileProgressing(work, { counter: () => this.#fileSystem.completedRequests(), idleMs, signal });
  }

  async #observe(stallMs: number): Promise<PrimaryState> {
    if (!this.#front.daemon.wasStarted && !this.#fileSystem.isMounted) return { kind: "unmounted" };
    const [back, front] = await allDone([this.#backs.current(), this.#front.daemon.process()]);
    const isBusy = this.#fileSystem.isBusy();
    const written = this.#fileSystem.writtenBytes();
    if (back === undefined || front === undefined || !this.#fileSystem.isMounted) return { kind: "broken" };
    if (performance.now() >= this.#reviveAtMs) void this.#reviveHelpers();
    const isResyncing = this.#resyncs.isActive;
    const state = await this.#backs.check(back, { stallMs, isBusy });
    // A resync delays the probes of the mirrors that are in sync.
    if (state.kind === "serving" && (isResyncing || this.#resyncs.isActive)) delete state.lags;
    const isHealthy = state.kind === "serving" && state.stalled.length === 0;
    const isDue = performance.now() - this.#checkpointAtMs > (this.#context.checkpointMs ?? CHECKPOINT_MS);
    if (isHealthy && await this.#fileSystem.hasFailed()) return { kind: "read-only" };
    if (isHealthy) void this.#front.supervise(this.#calls.signal);
    if (isHealthy) void this.#fitQueue();
    if (isHealthy) this.#snapshots.sweep();
    if (isHealthy) void this.#resyncs.sweep(this.#calls.signal);
    if (isHealthy && isDue) void Promise.all([this.#checkpoint(back), this.#trim(back)]);
    if (state.kind !== "serving" || isHealthy) return state;
    // The volume's health probe has timed out. It may just have been queued behind the workload's writes on a
    // saturated disk. If enough writes have completed meanwhile, all mirrors are responding, and the volume
    // is only slow.
    const isOnlySlow = this.#fileSystem.writtenBytes() - written >= SATURATED_BYTES;
    if (!isOnlySlow && !isResyncing && !this.#resyncs.isActive) return state;
    // The writes hang while a resync is running, so the mirror that is being resynced may be the cause.
    // Cancel the resync instead of reporting an in-sync mirror as stalled.
    if (!isOnlySlow) await this.#resyncs.fail("the writes of the volume have stalled");
    return { kind: "serving", peers: state.peers, stalled: [], ...state.lags && { lags: state.lags } };
  }

  /**
   * Lengthens the loop device's request queue while the volume completes writes at a high rate. Shortens it
   * otherwise, so that commits do not wait behind bulk writes. Applies only if commits take one network round
   * trip; see docs/explanations/storage.md. Never throws.
   */
  async #fitQueue(): Promise<void> {
    const { signal } = this.#calls;
    const queue = this.#queue;
    try {
      const isLong = queue.rate.isHigh({
        nowMs: performance.now(),
        writtenBytes: this.#fileSystem.writtenBytes(),
      });
      if (isLong === queue.isLong) return;
      queue.isLong = isLong;
      if (await this.#front.isOneTrip()) await this.#fileSystem.resizeQueue(isLong, signal);
    } catch (error) {
      if (!signal.aborted) {
        this.#context.log.warn("cannot resize the I/O queue of a volume", { reason: reasonOf(error) });
      }
    }
  }

  /**
   * Starts the heartbeat and the flusher, unless they are running. They are separate processes, so that a
   * heartbeat never waits for a flush.
   */
  async #startHelpers(): Promise<void> {
    await allDone([
      this.#heartbeat.start({ file: this.#front.side, loop: this.#fileSystem.loopName() ?? "" }),
      this.#flusher.start(this.#fileSystem.paths),
    ]);
  }

  /** Restarts the heartbeat or flusher process if it is not running. Never throws. */
  async #reviveHelpers(): Promise<void> {
    this.#reviveAtMs = Infinity;
    const { dir, log } = this.#context;
    await this.#turn.runExclusive(async () => {
      if (this.#fileSystem.isMounted) await this.#startHelpers();
    }).catch((error) =>
      log.warn("cannot start the processes that renew a volume's lease and flush its files", {
        dir,
        reason: reasonOf(error),
      })
    );
    this.#reviveAtMs = performance.now() + REVIVE_MS;
  }

  /**
   * Makes a checkpoint from which a mirror can later be resynced: flushes the volume, and writes a new
   * version stamp to all copies. Also starts a new dirty bitmap for each mirror. The bitmap starts before the
   * flush, so that it covers every write that the mirror could lose in a power failure. Never throws.
   */
  async #checkpoint({ name, peers }: BackEnd): Promise<void> {
    this.#checkpointAtMs = Infinity;
    const { signal } = this.#calls;
    const isStillServed = async () => (await this.#backs.current())?.name === name;
    try {
      const activity = [this.#changes.begun, this.#changes.ended, this.#fileSystem.counters()].join();
      if (activity === this.#checkpointed) await this.#stamper.advanceIdle(signal);
      else if (peers.length === 0) await this.#stamper.advance(signal);
      else {
        for (const id of peers) {
          await this.#bitmaps.run(id, () => this.#stamper.checkpoint(id, { isStillServed, signal }));
        }
      }
      this.#checkpointed = activity;
    } catch (error) {
      if (!signal.aborted) {
        this.#context.log.warn("cannot reset the list of a volume's recently changed blocks", {
          reason: reasonOf(error),
        });
      }
    }
    this.#checkpointAtMs = performance.now();
  }

  /**
   * Frees the space of deleted files in the disk images, if this copy and all in-sync mirrors support that.
   * Never throws.
   */
  async #trim({ slowPeers }: BackEnd): Promise<void> {
    const { signal } = this.#calls;
    // Do not trim while a snapshot exists, because the snapshot would have to save all discarded blocks.
    using scope = new AbortScope([signal, this.#snapshots.inUse]);
    const trimmer = this.#trimmer ??= new Trimmer({
      image: this.#image,
      fileSystem: this.#fileSystem,
      calls: this.#context.calls,
    });
    try {
      if (slowPeers.length > 0) await this.#front.refuseDiscards(signal);
      else if ((await this.#front.mode())?.canTrim && !scope.signal.aborted) {
        await trimmer.trimIfDue(scope.signal);
      }
    } catch (error) {
      const { dir, log } = this.#context;
      if (!scope.signal.aborted) {
        log.warn("cannot trim a volume", { dir, reason: reasonOf(error) });
      }
    }
  }

  /**
   * Must precede the mount of the file system. These writes bypass the front end's dirty bitmaps, so a failure
   * must fail the mount, which discards the bitmaps.
   */
  async #freeUnusedBlocks(signal: AbortSignal): Promise<boolean> {
    const daemon = new Daemon(this.#context, (await this.#backs.current())!.name);
    using client = await NbdClient.open(daemon, { name: "all", signal });
    return await freeUnusedBlocks(this.#image, { client, signal });
  }

  /**
   * Waits until the volume has no snapshots. Throws as soon as the volume's writes are blocked, because the
   * daemon that holds the snapshots then does not respond.
   */
  async #removeSnapshots(signal: AbortSignal): Promise<void> {
    using watch = this.#backs.watch();
    using scope = new AbortScope([signal, watch.signal]);
    if (await untilAborted(this.#snapshots.remove(), scope.signal)) return;
    throw this.#refusal("grow", "one of its snapshots cannot be removed yet");
  }

  /**
   * Removes the mount and all daemons. First kills the daemon behind the loop device, which fails all blocked
   * requests that the unmount would otherwise wait for.
   */
  async #remove(): Promise<void> {
    using _ban = this.#snapshots.ban(SNAPSHOT_REASONS.unmount);
    this.#queue = { rate: new WriteRate(), isLong: false };
    this.#trimmer = undefined;
    await this.#front.daemon.signal("SIGKILL");
    await this.#resyncs.fail("the volume is being unmounted");
    await allDone([this.#heartbeat.remove(), this.#flusher.remove()]);
    await this.#front.remove();
    await allDone([
      this.#backs.remove(),
      this.#fileSystem.remove(),
      this.#snapshots.remove(),
      this.#resyncs.removeRelays(),
    ]);
  }

  /**
   * Returns the name of the daemon that currently replicates the volume's writes, if it sends them to this
   * mirror. Otherwise returns undefined.
   */
  async #serving(peer: Peer): Promise<string | undefined> {
    const back = await this.#backs.current();
    return this.#fileSystem.isMounted && back?.peers.includes(peer.id) ? back.name : undefined;
  }

  #change<T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const { signal } = this.#calls;
    this.#changes.begun++;
    this.#capacityBytes.invalidate();
    this.#fileSystemState.invalidate();
    return this.#turn.runExclusive(() => work(signal)).finally(() => this.#changes.ended++);
  }

  #requireMount(action: string): void {
    if (!this.#fileSystem.isMounted) throw this.#refusal(action, "it is not mounted");
  }

  #refusal(action: string, reason: string): RuntimeError {
    return cannot(`${action} "${this.#image.path}"`, "precondition", reason);
  }
}
