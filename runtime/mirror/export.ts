import { open } from "node:fs/promises";
import { isIP } from "node:net";
import { Mutex } from "async-mutex";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { exists, ignoreMissing, readIfExists, removeAll, syncFile, writeAtomically } from "../lib/files.ts";
import { LAST_HOST_ID } from "../userns/id_ranges.ts";
import { rangesOf } from "./resync/block_ranges.ts";
import type { CopyContext } from "./context.ts";
import {
  BLOCK_BYTES,
  type BlockRange,
  type CopyReport,
  type ExportAddresses,
  type ExportRequest,
  MAX_CHECKSUM_BLOCKS,
  type Mirror,
  type OpenExport,
  type RecentWrites,
  type TrackRequest,
} from "./contract.ts";
import { Daemon, type DaemonOption, faultReason, FIRST_INHERITED_FD } from "./daemon.ts";
import { checkSize, type Image } from "./image.ts";
import { EXPORT_MONITOR, ExportBitmaps } from "./recent/export_bitmaps.ts";
import { EXPORT_PORTS, MIRROR_PORTS } from "./requirements.ts";
import { SpaceGuard } from "./space_guard.ts";
import { decodeStamp, encodeStamp, isSameStamp } from "./stamp.ts";

/**
 * The NBD server (export) through which a mirror receives the primary's writes.
 *
 * Each time the primary connects anew, it gets a new daemon and a new TLS key. This fences off delayed writes
 * from an earlier connection, and keeps a primary from silently reconnecting to a mirror that has lost
 * unflushed writes.
 *
 * The daemon is exposed to the network, so it runs as a separate user, and inherits its socket and its disk
 * image from the agent.
 */
export class MirrorExport implements Mirror {
  recent: RecentWrites | undefined;
  readonly #context: CopyContext;
  readonly #image: Image;
  readonly #daemon: Daemon;
  readonly #guard: SpaceGuard;
  readonly #bitmaps: ExportBitmaps;
  readonly #isHeld: () => boolean;
  /**
   * Path of a file that records which version this mirror's data had when its NBD export was last closed or
   * had failed. Comparing it with the current version shows whether the primary has written to the mirror
   * since.
   */
  readonly #firstStamp: string;
  readonly #turn = new Mutex();
  /** Whether the NBD export's daemon is being replaced, so that its exit is not a failure. */
  #isOpening = false;

  /** `isHeld` reports whether this node has mounted its copy of the volume, or is about to. */
  constructor(context: CopyContext, { image, isHeld }: { image: Image; isHeld: () => boolean }) {
    this.#context = context;
    this.#image = image;
    this.#isHeld = isHeld;
    this.#firstStamp = `${context.dir}/first-stamp`;
    this.#daemon = new Daemon(context, "export");
    this.#bitmaps = new ExportBitmaps(context, this.#daemon);
    this.#guard = new SpaceGuard(context, image);
  }

  open(
    { key, sizeBytes, hasTrailer, isContinued, isReadOnly, wantsOneTrip = false }: ExportRequest,
    addresses: ExportAddresses,
  ): Promise<OpenExport> {
    return this.#turn.runExclusive(async () => {
      checkSize(sizeBytes);
      if (!/^[0-9a-f]{64}$/.test(key) || isIP(addresses.host) === 0 || isIP(addresses.primaryHost) === 0) {
        throw refusal("invalid", "the key or address is invalid");
      }
      if (this.#isHeld()) throw refusal("precondition", "it is mounted");
      // Open the disk image before the NBD daemon exits. fsync reports only errors that occur after the open,
      // and the later fsync must also report a write error that only the daemon has seen.
      using file = await Deno.open(this.#image.path);
      if (isContinued) await this.#requireOpen();
      await this.#recordFirstStamp();
      this.#isOpening = true;
      try {
        const recent = await this.#end({ wantsRecent: !isContinued });
        const isOneTrip = await this.#image.setFastPath(wantsOneTrip);
        // Sync the disk image here, so that the writes of the previous QEMU process are durable. The new QEMU
        // process would not sync them, because it ignores a flush until it has written something itself.
        await file.sync();
        if (sizeBytes !== (await file.stat()).size) await this.#image.resize(sizeBytes, { hasTrailer });
        if (isReadOnly) this.recent = recent;
        return { port: await this.#listen({ key, isReadOnly }, addresses), isOneTrip, recent };
      } finally {
        this.#isOpening = false;
      }
    });
  }

  async listData(range: BlockRange): Promise<number[]> {
    await this.#requireRanges([range]);
    return await this.#image.listData([range]);
  }

  async checksums(blocks: readonly number[], signal?: AbortSignal): Promise<Uint8Array> {
    if (blocks.length === 0 || blocks.length > MAX_CHECKSUM_BLOCKS) {
      throw refusal("invalid", "the number of blocks is invalid");
    }
    await this.#requireRanges(rangesOf(blocks));
    return await this.#image.checksums(blocks, signal);
  }

  async inspect(): Promise<CopyReport> {
    const failure = await this.#failure();
    const isOpen = failure === undefined;
    const exportFailure = isOpen && await this.#guard.isExceeded() ? faultReason("ENOSPC") : failure;
    const first = await readIfExists(this.#firstStamp);
    const stamp = await this.#image.stamp();
    const isRenewed = first !== undefined && stamp !== undefined && !isSameStamp(stamp, decodeStamp(first));
    return {
      stamp,
      isUninterrupted: isOpen && isRenewed,
      sizeBytes: await this.#image.sizeBytes(),
      hashedBlocks: this.#image.hashing.blocks,
      ...exportFailure && { exportFailure },
    };
  }

  track(request: TrackRequest): Promise<void> {
    return this.#turn.runExclusive(async () => {
      await this.#requireOpen();
      await this.#bitmaps.track(request);
    });
  }

  async close(): Promise<void> {
    await this.#turn.runExclusive(async () => {
      this.recent = await this.#end({ wantsRecent: true });
      await removeAll(this.#firstStamp);
    });
    await syncFile(this.#image.path).catch((error) => {
      this.recent = undefined;
      ignoreMissing(error);
    });
  }

  /** Stops the mirror's NBD export without syncing the disk image. */
  abort(): Promise<void> {
    return this.#turn.runExclusive(async () => {
      await this.#end({ wantsRecent: false });
      await removeAll(this.#firstStamp);
    });
  }

  async idleMs(): Promise<number> {
    if ((await this.state()).kind !== "open") return Infinity;
    const mtime = (await Deno.stat(this.#image.path).catch(ignoreMissing))?.mtime;
    // Use the absolute difference, so that an old write does not look recent after the clock was set back.
    return mtime ? Math.abs(Date.now() - mtime.getTime()) : Infinity;
  }

  async state(): ReturnType<Mirror["state"]> {
    const isRunning = await this.#daemon.process() !== undefined;
    if (this.#isOpening) return { kind: "open" };
    if (!this.#daemon.wasStarted) return { kind: "closed" };
    const fault = this.#daemon.fault();
    if (fault !== undefined) return { kind: "failed", reason: faultReason(fault) };
    return isRunning ? { kind: "open" } : { kind: "failed", reason: "its storage daemon has exited" };
  }

  /**
   * Stops the daemon of the mirror's NBD export, and clears {@linkcode recent}. If `wantsRecent` is set,
   * returns the blocks that the primary wrote last, provided that they are known.
   */
  async #end({ wantsRecent }: { wantsRecent: boolean }): Promise<RecentWrites | undefined> {
    const recent = wantsRecent ? this.recent ?? await this.#bitmaps.finish(this.#image) : undefined;
    this.recent = undefined;
    await this.#guard.remove();
    await this.#daemon.remove();
    return recent;
  }

  async #listen(
    { key, isReadOnly }: Pick<ExportRequest, "key" | "isReadOnly">,
    addresses: ExportAddresses,
  ): Promise<number> {
    const { inNetwork, sockets } = this.#context;
    using socket = inNetwork(() => sockets.listen(addresses, EXPORT_PORTS));
    if (socket === undefined) {
      throw refusal("exhausted", `the ports ${MIRROR_PORTS.first} to ${MIRROR_PORTS.last} are in use`);
    }
    // Run the QEMU daemon under a unique user id, derived from the port of its NBD server. The id lies above
    // the user ids of containers, in a range that systemd leaves unused.
    const user = LAST_HOST_ID + socket.port;
    const [socketFd, imageFd] = [FIRST_INHERITED_FD, FIRST_INHERITED_FD + 1];
    await using image = await open(this.#image.path);
    try {
      // Give the daemon's group access to the disk image until the daemon has started. QEMU reopens the
      // inherited descriptor through /proc/self/fd, which checks the file's permissions.
      await Deno.chown(this.#image.path, null, user);
      await Deno.chmod(this.#image.path, 0o660);
      const options: DaemonOption[] = [
        ...EXPORT_MONITOR,
        ["object", await this.#daemon.credentials("tls", { key, endpoint: "server" })],
        ["blockdev", { ...this.#image.blockdev, filename: `/proc/self/fd/${imageFd}` }],
        // Allow one connection at a time, so that the writes of a broken connection cannot arrive after the
        // writes of the next one.
        ["nbd-server", {
          addr: { type: "fd", str: String(socketFd) },
          "tls-creds": "tls",
          "max-connections": 1,
        }],
        ["export", { type: "nbd", id: "disk", "node-name": "disk", writable: !isReadOnly }],
      ];
      const how = { stopsOnError: true, user, inherited: [socket.fd, image.fd] };
      await this.#daemon.receiveSocket("qmp", () => this.#daemon.start(options, how));
      await this.#guard.watch(this.#daemon);
      return socket.port;
    } finally {
      await Deno.chmod(this.#image.path, 0o600);
      await Deno.chown(this.#image.path, null, Deno.gid());
    }
  }

  async #recordFirstStamp(): Promise<void> {
    if ((await this.state()).kind === "open" && await exists(this.#firstStamp)) return;
    const stamp = await this.#image.stamp();
    await Deno.mkdir(this.#context.dir, { recursive: true, mode: 0o700 });
    await writeAtomically(this.#firstStamp, stamp === undefined ? "" : encodeStamp(stamp), {
      isVolatile: true,
    });
  }

  async #requireOpen(): Promise<void> {
    const failure = await this.#failure();
    if (failure !== undefined) throw refusal("precondition", failure);
  }

  async #failure(): Promise<string | undefined> {
    const state = await this.state();
    if (state.kind !== "open") {
      return state.kind === "failed" ? state.reason : "it no longer accepts writes from the primary";
    }
  }

  async #requireRanges(ranges: readonly BlockRange[]): Promise<void> {
    const end = await this.#image.sizeBytes() / BLOCK_BYTES;
    const isValid = ({ first, count }: BlockRange, at: number) =>
      Number.isInteger(first) && first >= 0 && count > 0 && first + count <= (ranges[at + 1]?.first ?? end);
    if (!ranges.every(isValid)) {
      throw refusal("invalid", "a block is out of range or out of order");
    }
  }
}

function refusal(code: RuntimeError["code"], reason: string): RuntimeError {
  return cannot("mirror to this copy", code, reason);
}
