import { refreshSize } from "../trees/perl_calls.ts";
import { AbortScope, untilAborted } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { readIfExists, removeAll, writeAtomically } from "../lib/files.ts";
import { JsonFile } from "../lib/json_file.ts";
import { Semaphore } from "../lib/locks.ts";
import { BACK_END_SOCKET, RECONNECTING_CLIENT } from "./back_end.ts";
import { checkedId, type CopyContext, run } from "./context.ts";
import { BLOCK_BYTES, type BlockRange, MAX_COPY_BYTES, TRAILER_BYTES } from "./contract.ts";
import { Daemon } from "./daemon.ts";
import { heartbeatAgeMs } from "./heartbeat.ts";
import { LOCAL_SERVER, NbdClient } from "./nbd.ts";
import { formatOverlay } from "./overlay.ts";
import { type Blocker, type FrontMode, NO_FUSE_CONTROL } from "./path/choice.ts";
import { createFuseFile, limitRequests, removeFuseFile, sideFile } from "./path/fuse_file.ts";
import { deleteExports, describeNode, Monitor, MONITOR_OPTIONS } from "./qmp.ts";
import { SLOTS, SNAPSHOT_PREFIX, VOLUME_NODE } from "./snapshot/slot.ts";

/**
 * Names of QEMU's block nodes: the NBD client that has the dirty bitmaps, the filter that is exported through
 * FUSE, and the overlay through which the bitmaps are exported.
 */
const [NODE, FILTER, OVERLAY] = [VOLUME_NODE, "filter", "overlay"];
/** The errno that tells FUSE that an operation is unsupported. QEMU would ignore EOPNOTSUPP. */
const ENOSYS = 38;
/**
 * Kinds of requests that the QEMU daemon behind a volume's loop device must reject in the slower replication
 * mode (two network round trips per commit). The kernel zeroes blocks by punching holes, and QEMU 7.2 would
 * acknowledge such a request without performing it. If the request is rejected, the kernel writes actual
 * zeros.
 */
const SLOW_PATH_REFUSALS = [{ iotype: "discard" }, { iotype: "write-zeroes" }];
/**
 * Kinds of requests that the QEMU daemon behind a volume's loop device rejects in the faster replication
 * mode, in which a commit takes one network round trip.
 *
 * Flushes are rejected because every write is already durable in this mode. After one rejected flush, the
 * kernel acknowledges all further flushes by itself. Setting `write through` on the loop device would also
 * stop the flushes, but that setting outlives the mount, and the device's next user would lose its flushes.
 *
 * A request to punch a hole arrives as `write-zeroes`, and is rejected only for the first sector. {@linkcode
 * FrontEnd.refuseDiscards} sends such a request to make the kernel stop discarding.
 */
const FAST_PATH_REFUSALS = [
  { iotype: "discard" },
  { iotype: "flush" },
  { iotype: "write-zeroes", sector: 0 },
];
/**
 * Number of requests that QEMU's NBD client sends at a time. QEMU 10 answers a FUSE request only after all
 * later requests, so this limit bounds the delay.
 */
const PARALLEL_REQUESTS = 16;
/** Timeout of a QMP session with the front-end daemon, in milliseconds. */
const TIMEOUT_MS = 60_000;
/**
 * How often {@linkcode FrontEnd.supervise} checks that the QEMU daemon behind a volume's loop device still
 * responds, in milliseconds.
 */
const PROBE_MS = 10_000;
/**
 * Default time after which an unresponsive front end (the QEMU daemon behind a volume's loop device) is
 * killed, in milliseconds. It is long because a false alarm restarts the workloads.
 */
const HANG_MS = 60_000;

/** Returns the dirty blocks of a bitmap at the time of the call. */
export type ReadBitmap = () => Promise<BlockRange[]>;

/**
 * The QEMU daemon that exposes a volume as a FUSE file for a loop device. It forwards requests to the back
 * end, a second daemon that replicates them, and resends unanswered requests when the back end is replaced.
 *
 * The front end lives as long as the mount, so it also keeps the dirty bitmaps of blocks that mirrors may
 * lack. A block becomes dirty when its write completes. While a request is blocked, the daemon accepts no
 * connection or command.
 */
export class FrontEnd {
  readonly daemon: Daemon;
  /**
   * Path of the FUSE file that backs the loop device. Nothing else may write to this file or change its
   * attributes; use {@linkcode side} instead. QEMU 7.2 has only one request buffer per FUSE file, so such a
   * request could overwrite the data of a pending write.
   */
  readonly device: string;
  readonly #context: CopyContext;
  readonly #turn = new Semaphore(1);
  /** When the next probe of the daemon is due, by `performance.now()`. Infinity while a probe is running. */
  #probeAtMs = 0;

  constructor(context: CopyContext) {
    this.#context = context;
    this.daemon = new Daemon(context, "front");
    this.device = `${context.dir}/device`;
  }

  /**
   * Starts the front end, the QEMU daemon behind the volume's loop device. The back end, which replicates the
   * writes, must already be running.
   *
   * If `obstacle` is absent, the daemon is set up so that a durable write takes one network round trip;
   * otherwise it takes two. `isParallel` says whether QEMU may get several writes at a time. Returns whether
   * the loop device may use direct I/O.
   */
  async start(
    { obstacle, isParallel }: { obstacle?: Blocker; isParallel: boolean },
    signal: AbortSignal,
  ): Promise<boolean> {
    const { dir, log } = this.#context;
    const isFastPath = obstacle === undefined;
    const image = {
      ...RECONNECTING_CLIENT,
      "node-name": NODE,
      export: "all",
      server: { type: "unix", path: `../${BACK_END_SOCKET}` },
    };
    const refusals = isFastPath ? FAST_PATH_REFUSALS : SLOW_PATH_REFUSALS;
    const exported = { node: FILTER, writethrough: isFastPath };
    await this.daemon.start([
      ...MONITOR_OPTIONS,
      LOCAL_SERVER,
      ["blockdev", image],
      ...SLOTS.map(({ option }) => option).reverse(),
      ["blockdev", {
        driver: "blkdebug",
        "node-name": FILTER,
        discard: "unmap",
        // Set `no-flush` if possible, because this QEMU filter would otherwise pass each flush on twice. The
        // option also drops the FUA (force unit access) flag. So it cannot be used on the fast path, which
        // relies on that flag to make a write durable in a single round trip.
        cache: { "no-flush": !isFastPath },
        image: SLOTS[0].name,
        "inject-error": refusals.map((rule) => ({ ...rule, event: "none", errno: ENOSYS })),
      }],
      await createFuseFile(this.device, exported),
      await createFuseFile(sideFile(dir), exported),
    ], { signal });
    await this.session((monitor) => this.#addOverlay(monitor), signal);
    const count = isParallel ? PARALLEL_REQUESTS : 1;
    const isSafe = await limitRequests(this.device, { count, signal }).then(() => true, (error) => {
      signal.throwIfAborted();
      log.info("cannot set the number of parallel requests of a volume", { dir, reason: reasonOf(error) });
      return isParallel;
    });
    await this.#setMode({ obstacle: isSafe ? obstacle : NO_FUSE_CONTROL, canTrim: isFastPath });
    return isSafe;
  }

  /**
   * Kills the front-end daemon, and removes the extra FUSE file ({@linkcode side}) that it provides for I/O
   * that bypasses the loop device.
   */
  async remove(): Promise<void> {
    await this.daemon.remove();
    await removeFuseFile(sideFile(this.#context.dir));
  }

  /**
   * Returns the replication mode with which the volume's front-end QEMU daemon was started, or undefined
   * until it has finished starting.
   */
  async mode(): Promise<FrontMode | undefined> {
    return await this.#modeFile.read();
  }

  get #modeFile(): JsonFile<FrontMode> {
    return new JsonFile(`${this.daemon.dir}/mode.json`, { onDamage: "throw", isVolatile: true });
  }

  /**
   * Returns whether the daemon was started in the faster replication mode, in which a commit takes one
   * network round trip to the mirrors instead of two.
   */
  async isOneTrip(): Promise<boolean> {
    const mode = await this.mode();
    return mode !== undefined && mode.obstacle === undefined;
  }

  /**
   * Path of a second FUSE file that exposes the volume's blocks, besides the file behind the loop device. The
   * agent uses it for all other I/O, such as heartbeat writes. Writes to this file must go through the page
   * cache, so that the kernel serializes them.
   */
  get side(): string {
    return sideFile(this.#context.dir);
  }

  /** Makes the kernel stop sending discards for the rest of this mount. Waits for the discards in flight. */
  async refuseDiscards(signal: AbortSignal): Promise<void> {
    const mode = await this.mode();
    if (!mode?.canTrim) return;
    await run(["fallocate", "--punch-hole", "--length=512", "--", this.device], { signal }).catch((error) => {
      if (!/supported/.test(reasonOf(error))) throw error;
    });
    await this.#setMode({ ...mode, canTrim: false });
  }

  /**
   * Checks that the front-end QEMU daemon still responds, if a check is due. Kills the daemon if it is
   * stopped or hangs. Never throws.
   */
  async supervise(signal: AbortSignal): Promise<void> {
    if (performance.now() < this.#probeAtMs) return;
    const isFirst = this.#probeAtMs === 0;
    this.#probeAtMs = Infinity;
    const { dir, log } = this.#context;
    let pauseMs = PROBE_MS;
    try {
      // If a heartbeat write was answered recently, skip the probe. Heartbeats pass through the daemon, so
      // they prove that it works, and a probe would have to start a process. The first probe after an agent's
      // start is never skipped.
      const ageMs = isFirst ? Infinity : await heartbeatAgeMs(dir);
      if (ageMs < PROBE_MS) {
        pauseMs -= ageMs;
        return;
      }
      if (await this.#answers(signal)) return;
      log.warn("killing a volume's storage daemon, because it does not respond", { dir });
      await this.daemon.signal("SIGKILL");
    } catch (error) {
      if (!signal.aborted) {
        log.warn("cannot check whether a volume's storage daemon responds", { dir, reason: reasonOf(error) });
      }
    } finally {
      this.#probeAtMs = performance.now() + pauseMs;
    }
  }

  /**
   * Resolves when all writes that have started are on the local disk and on the disks of all in-sync mirrors.
   */
  async flush(signal: AbortSignal): Promise<void> {
    // Wait for the writes in flight first, because the sync below does not wait for unfinished direct I/O.
    await this.drain(signal);
    await run(["sync", "--data", "--", this.side], { signal });
  }

  /**
   * Resolves when all of the volume's writes that have started are answered. This sends QEMU an empty
   * transaction, because QEMU drains all requests before any transaction.
   */
  async drain(signal: AbortSignal): Promise<void> {
    await this.session((monitor) => monitor.execute("transaction", { actions: [] }), signal);
  }

  /** Writes ASCII text to the end of a device of `sizeBytes`, durably. */
  async writeEnd(
    text: string,
    { sizeBytes, signal }: { sizeBytes: number; signal: AbortSignal },
  ): Promise<void> {
    const position = [`seek=${sizeBytes - text.length}`, "oflag=seek_bytes"];
    await run(["dd", `of=${this.side}`, ...position, "conv=nocreat,notrunc,fsync", "status=none"], {
      stdin: text,
      signal,
    });
  }

  /**
   * Throws `unavailable` unless the volume's block device has this size. While the volume is being grown, the
   * device is still smaller than the disk image.
   */
  async requireSize(sizeBytes: number, signal: AbortSignal): Promise<void> {
    const request = {
      program: "stat",
      args: ["--format=%s", "--", this.side],
      timeoutMs: TIMEOUT_MS,
      signal,
    };
    const { stdout, stderr } = await untilAborted(runCommand(request), signal);
    if (Number(stdout) === sizeBytes) return;
    throw cannot(`stamp "${this.device}"`, "unavailable", stderr.trim() || "it is still being resized");
  }

  /** Returns the size of the volume's block device, in bytes. */
  sizeBytes(signal: AbortSignal): Promise<number> {
    return this.session(async (monitor) => (await describeNode(monitor, NODE)).image["virtual-size"], signal);
  }

  /**
   * Grows the volume's block device to `sizeBytes`. Call this after the disk images have been enlarged, and
   * the daemon that replicates the writes (the back end) has been restarted with the new size.
   */
  async resize(sizeBytes: number, signal: AbortSignal): Promise<void> {
    // Read one sector, to make the QEMU daemon that provides the block device reconnect to the new
    // replicating daemon and learn the new size. It reconnects only when it has a request to forward.
    await run(["dd", `if=${this.side}`, "of=/dev/null", "count=1"], { signal });
    await this.session(
      (monitor) => monitor.execute("block_resize", { "node-name": FILTER, size: sizeBytes }),
      signal,
    );
    using scope = new AbortScope([signal], { timeoutMs: TIMEOUT_MS });
    for (const file of [this.side, this.device]) {
      await run(refreshSize(file, sizeBytes), { signal: scope.signal });
    }
  }

  /**
   * Starts a new dirty bitmap whose name has the prefix `owner`, and returns that name. Removes the other
   * bitmaps with that prefix, except the one named `keeps`.
   */
  async addBitmap(
    owner: string,
    { keeps, signal }: { keeps?: string; signal: AbortSignal },
  ): Promise<string> {
    const added = `${owner}.${crypto.randomUUID()}`;
    await this.session(async (monitor) => {
      for (const { name } of (await describeNode(monitor, NODE))["dirty-bitmaps"] ?? []) {
        if (name.startsWith(`${owner}.`) && name !== keeps) {
          await monitor.execute("block-dirty-bitmap-remove", { node: NODE, name });
        }
      }
      await monitor.execute("block-dirty-bitmap-add", { node: NODE, name: added, granularity: BLOCK_BYTES });
    }, signal);
    return added;
  }

  /**
   * Runs `work` with a reader for each named dirty bitmap. The readers work even while a request of the
   * volume is blocked.
   */
  withBitmaps<T>(
    names: readonly string[],
    work: (readers: ReadBitmap[]) => Promise<T>,
    signal: AbortSignal,
  ): Promise<T> {
    return this.session(async (monitor, signal) => {
      using clients = new DisposableStack();
      const readers: ReadBitmap[] = [];
      const sizeBytes = (await describeNode(monitor, NODE)).image["virtual-size"];
      for (const name of names) {
        // The NBD export must be writable, because QEMU otherwise refuses to export a dirty bitmap that is
        // still recording writes.
        await monitor.execute("block-export-add", {
          type: "nbd",
          id: name,
          name,
          "node-name": OVERLAY,
          writable: true,
          bitmaps: [name],
        });
        const client = clients.use(await NbdClient.open(this.daemon, { name, hasBitmap: true, signal }));
        readers.push(() => untilAborted(client.dirtyRanges(sizeBytes), signal));
      }
      return await work(readers);
    }, signal);
  }

  /** Returns the dirty blocks of a bitmap. */
  dirtyRanges(name: string, signal: AbortSignal): Promise<BlockRange[]> {
    return this.withBitmaps([name], ([read]) => read(), signal);
  }

  /**
   * Returns the name of the dirty bitmap with all blocks in which a mirror may differ from this copy. Returns
   * undefined if there is no such bitmap.
   */
  bitmapOf(peerId: string): Promise<string | undefined> {
    return readIfExists(this.#bitmapRecord(peerId));
  }

  /**
   * Starts a new dirty bitmap, which tracks the blocks that a mirror may lack from now on. Then calls
   * `settle`, which returns whether the mirror's disk has all writes from before the new bitmap. If so, the
   * new bitmap replaces the previous one. Otherwise the previous bitmap stays in use.
   */
  async advanceBitmap(
    peerId: string,
    settle: (former?: string) => Promise<boolean>,
    signal: AbortSignal,
  ): Promise<void> {
    const former = await this.bitmapOf(peerId);
    const next = await this.addBitmap(`peer-${peerId}`, { keeps: former, signal });
    if (!await settle(former)) return;
    signal.throwIfAborted();
    await writeAtomically(this.#bitmapRecord(peerId), next, { isVolatile: true });
  }

  /**
   * Forgets which blocks a mirror lacks (its dirty bitmap). From then on, the mirror must be assumed to
   * differ in any block.
   */
  forgetBitmap(peerId: string): Promise<void> {
    return removeAll(this.#bitmapRecord(peerId));
  }

  /**
   * Returns whether the daemon responds to statfs(2) on its FUSE file in time. The kernel never caches that
   * call, and the daemon answers it even while a write is waiting for a mirror.
   */
  async #answers(signal: AbortSignal): Promise<boolean> {
    const timeoutMs = this.#context.frontHangMs ?? HANG_MS;
    using scope = new AbortScope([signal], { timeoutMs, ignoresStalls: true });
    try {
      await run(["stat", "--file-system", "--", this.device], { signal: scope.signal });
      return true;
    } catch (error) {
      if (signal.aborted || !scope.signal.aborted) throw error;
      return false;
    }
  }

  /**
   * Adds a qcow2 overlay, which stays empty, on top of the volume's QEMU block node. QEMU refuses to export a
   * block node through NBD while that node has a writable FUSE export, but it can export an overlay of the
   * node.
   */
  async #addOverlay(monitor: Monitor): Promise<void> {
    const file = { driver: "file", filename: `${this.daemon.dir}/overlay`, cache: { "no-flush": true } };
    await Deno.writeFile(file.filename, new Uint8Array());
    await formatOverlay(monitor, { file, sizeBytes: MAX_COPY_BYTES + TRAILER_BYTES });
    await monitor.execute("blockdev-add", { driver: "qcow2", "node-name": OVERLAY, file, backing: NODE });
  }

  #setMode(mode: FrontMode): Promise<void> {
    return this.#modeFile.write(mode);
  }

  #bitmapRecord(peerId: string): string {
    return `${this.daemon.dir}/bitmap-${checkedId(peerId)}`;
  }

  /**
   * Runs `work` with exclusive access to the QEMU daemon's monitor. First deletes the NBD exports of dirty
   * bitmaps that earlier calls have left, because an exported bitmap can be neither removed nor resized.
   */
  async session<T>(
    work: (monitor: Monitor, signal: AbortSignal) => Promise<T>,
    signal?: AbortSignal,
  ): Promise<T> {
    using scope = new AbortScope([signal], { timeoutMs: TIMEOUT_MS });
    return await this.#turn.run(async () => {
      using monitor = await Monitor.open(this.daemon, scope.signal);
      await deleteExports(monitor, (id) => !id.startsWith(SNAPSHOT_PREFIX));
      return await work(monitor, scope.signal);
    }, scope.signal);
  }
}
