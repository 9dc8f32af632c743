import { refreshSize } from "../files/perl_calls.ts";
import { AbortScope, untilAborted } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { readIfExists, removeAll, writeAtomically } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import { BACK_END_SOCKET, RECONNECTING_CLIENT } from "./back_end.ts";
import { checkedId, type CopyContext, run } from "./context.ts";
import { BLOCK_BYTES, type BlockRange, MAX_COPY_BYTES, TRAILER_BYTES } from "./contract.ts";
import { Daemon } from "./daemon.ts";
import { heartbeatAgeMs } from "./heartbeat.ts";
import { LOCAL_SERVER, NbdClient } from "./nbd.ts";
import { formatOverlay } from "./overlay.ts";
import { type FrontMode, NO_FUSE_CONTROL, type Obstacle } from "./path/choice.ts";
import { createFuseFile, limitRequests, removeFuseFile, sideFile } from "./path/fuse_file.ts";
import { deleteExports, describeNode, Monitor, MONITOR_OPTIONS } from "./qmp.ts";
import { SLOTS, SNAPSHOT_PREFIX, VOLUME_NODE } from "./snapshot/slot.ts";

/** QEMU's block nodes: the NBD client with the bitmaps, the filter that is exported through FUSE, and the overlay that exports the bitmaps. */
const [NODE, FILTER, OVERLAY] = [VOLUME_NODE, "filter", "overlay"];
/** The error by which FUSE learns that an operation is unsupported. QEMU would ignore EOPNOTSUPP. */
const ENOSYS = 38;
/** The loop device zeroes blocks by punching holes, which QEMU 7.2 would confirm and drop. After a refusal the kernel writes zeros. */
const TWO_TRIP_REFUSALS = [{ iotype: "discard" }, { iotype: "write-zeroes" }];
/**
 * After one refused flush, the kernel confirms all others by itself. Holes arrive as `write-zeroes`; only
 * {@linkcode FrontEnd.refuseDiscards} asks for one in the first sector. `write through` on the loop device would also end the flushes,
 * but it outlives the mount, and the device's next user would lose its own.
 */
const ONE_TRIP_REFUSALS = [{ iotype: "discard" }, { iotype: "flush" }, { iotype: "write-zeroes", sector: 0 }];
/** Number of requests that QEMU's NBD client sends at a time. QEMU 10 answers a FUSE request only after all later ones, so this bounds its wait. */
const PARALLEL_REQUESTS = 16;
/** Timeout of a session with the daemon, milliseconds. */
const TIMEOUT_MS = 60_000;
/** Pause between the probes of {@linkcode FrontEnd.supervise}, milliseconds. */
const PROBE_MS = 10_000;
/** Default of {@linkcode CopyContext.frontHangMs}. Long, because a false alarm restarts the workloads. */
const HANG_MS = 60_000;

/** Returns the dirty blocks of a bitmap at the time of the call. */
export type ReadBitmap = () => Promise<BlockRange[]>;

/**
 * The daemon that exposes the volume as a FUSE file, and resends unanswered requests when the back end is replaced. It lives as long
 * as the mount, so it also keeps the dirty bitmaps; a block becomes dirty when its write completes. While a request is blocked, it
 * accepts no connection or command.
 */
export class FrontEnd {
  readonly daemon: Daemon;
  /**
   * Path of the loop device's FUSE file. Nothing else may write to it or change its attributes: QEMU 7.2 has one buffer per file, and
   * these requests are long enough to overwrite the data of a pending write. Use {@linkcode side}.
   */
  readonly device: string;
  readonly #context: CopyContext;
  readonly #turn = new Semaphore(1);
  /** When the next probe is due; infinity while one runs. */
  #probeAtMs = 0;

  constructor(context: CopyContext) {
    this.#context = context;
    this.daemon = new Daemon(context, "front");
    this.device = `${context.dir}/device`;
  }

  /**
   * Starts the daemon, on the one-trip path unless there is an `obstacle`. A back end must run. `isParallel` tells whether QEMU may get
   * several writes at a time. Returns whether the loop device may use direct I/O.
   */
  async start(
    { obstacle, isParallel }: { obstacle?: Obstacle; isParallel: boolean },
    signal: AbortSignal,
  ): Promise<boolean> {
    const { dir, log } = this.#context;
    const isOneTrip = obstacle === undefined;
    const image = {
      ...RECONNECTING_CLIENT,
      "node-name": NODE,
      export: "all",
      server: { type: "unix", path: `../${BACK_END_SOCKET}` },
    };
    const refusals = isOneTrip ? ONE_TRIP_REFUSALS : TWO_TRIP_REFUSALS;
    const exported = { node: FILTER, writethrough: isOneTrip };
    await this.daemon.start([
      ...MONITOR_OPTIONS,
      LOCAL_SERVER,
      ["blockdev", image],
      ...SLOTS.map(({ option }) => option).reverse(),
      ["blockdev", {
        driver: "blkdebug",
        "node-name": FILTER,
        discard: "unmap",
        // Without it, the filter passes each flush on twice. With it, FUA would be dropped.
        cache: { "no-flush": !isOneTrip },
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
    await this.#setMode({ obstacle: isSafe ? obstacle : NO_FUSE_CONTROL, canTrim: isOneTrip });
    return isSafe;
  }

  /** Ends the daemon, and removes its second file. */
  async remove(): Promise<void> {
    await this.daemon.remove();
    await removeFuseFile(sideFile(this.#context.dir));
  }

  /** Returns how the daemon was set up; undefined until its start is complete. */
  async mode(): Promise<FrontMode | undefined> {
    const text = await readIfExists(`${this.daemon.dir}/mode.json`);
    return text === undefined ? undefined : JSON.parse(text);
  }

  /** Reports whether it was started on the one-trip path. */
  async isOneTrip(): Promise<boolean> {
    const mode = await this.mode();
    return mode !== undefined && mode.obstacle === undefined;
  }

  /** The FUSE file for all I/O beside the loop device's. Writes to it must be buffered, so that they take turns. */
  get side(): string {
    return sideFile(this.#context.dir);
  }

  /** Makes the kernel send no more discards during this mount. Waits for those that are under way. */
  async refuseDiscards(signal: AbortSignal): Promise<void> {
    const mode = await this.mode();
    if (!mode?.canTrim) return;
    await run(["fallocate", "--punch-hole", "--length=512", "--", this.device], { signal }).catch((error) => {
      if (!/supported/.test(reasonOf(error))) throw error;
    });
    await this.#setMode({ ...mode, canTrim: false });
  }

  /** Probes the daemon if that is due, and kills it if it is stopped or hangs. Never throws. */
  async supervise(signal: AbortSignal): Promise<void> {
    if (performance.now() < this.#probeAtMs) return;
    const isFirst = this.#probeAtMs === 0;
    this.#probeAtMs = Infinity;
    const { dir, log } = this.#context;
    let pauseMs = PROBE_MS;
    try {
      // After this agent's first probe, an answered heartbeat counts as one, since it passes through the daemon. That saves a process.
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

  /** Resolves when all writes that have begun are on the disks of the back end's copies. */
  async flush(signal: AbortSignal): Promise<void> {
    // A flush does not wait for direct writes that are under way.
    await this.drain(signal);
    await run(["sync", "--data", "--", this.side], { signal });
  }

  /** Resolves when the back end has answered all writes that have begun. QEMU waits for that before a transaction, even an empty one. */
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

  /** Throws `unavailable` unless the device has this size. During a growth it is smaller than the image. */
  async requireSize(sizeBytes: number, signal: AbortSignal): Promise<void> {
    const request = {
      program: "stat",
      args: ["--format=%s", "--", this.side],
      timeoutMs: TIMEOUT_MS,
      signal,
    };
    const { stdout, stderr } = await untilAborted(runCommand(request), signal);
    if (Number(stdout) === sizeBytes) return;
    throw new RuntimeError(
      "unavailable",
      `Cannot stamp "${this.device}": ${stderr.trim() || "it is still being resized"}`,
    );
  }

  /** Returns the size of the device. */
  sizeBytes(signal: AbortSignal): Promise<number> {
    return this.session(async (monitor) => (await describeNode(monitor, NODE)).image["virtual-size"], signal);
  }

  /** Adopts the size of a new, larger back end. */
  async resize(sizeBytes: number, signal: AbortSignal): Promise<void> {
    // Only a request makes the daemon reconnect.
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

  /** Starts a bitmap, and returns its name. Removes all others of the same `owner` except `keeps`. */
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

  /** Runs `work` with readers of bitmaps, which answer also while a request waits. */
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
        // QEMU exports a bitmap that still records only with a writable disk.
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

  /** Returns the name of the bitmap with all blocks in which a peer may differ from this copy; undefined if there is none. */
  bitmapOf(peerId: string): Promise<string | undefined> {
    return readIfExists(this.#bitmapRecord(peerId));
  }

  /** Starts a new bitmap for a peer. It replaces the former one if `settle` reports that the peer's disk has all earlier writes. */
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

  /** Records that a peer may differ anywhere. */
  forgetBitmap(peerId: string): Promise<void> {
    return removeAll(this.#bitmapRecord(peerId));
  }

  /** Calls statfs(2), which the kernel never caches, and which the daemon answers also while a request waits for the back end. */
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

  /** Adds an overlay that stays empty. QEMU refuses an NBD export beside a writable FUSE export, but not one of an overlay. */
  async #addOverlay(monitor: Monitor): Promise<void> {
    const file = { driver: "file", filename: `${this.daemon.dir}/overlay`, cache: { "no-flush": true } };
    await Deno.writeFile(file.filename, new Uint8Array());
    await formatOverlay(monitor, { file, sizeBytes: MAX_COPY_BYTES + TRAILER_BYTES });
    await monitor.execute("blockdev-add", { driver: "qcow2", "node-name": OVERLAY, file, backing: NODE });
  }

  #setMode(mode: FrontMode): Promise<void> {
    return writeAtomically(`${this.daemon.dir}/mode.json`, JSON.stringify(mode), { isVolatile: true });
  }

  #bitmapRecord(peerId: string): string {
    return `${this.daemon.dir}/bitmap-${checkedId(peerId)}`;
  }

  /** Runs `work` alone, and without the bitmaps that earlier sessions have exported: these can be neither removed nor resized. */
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
