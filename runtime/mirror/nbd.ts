import { Buffer } from "node:buffer";
import { untilAborted } from "../lib/async.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { writeAll } from "../lib/streams.ts";
import { endOf } from "./resync/block_ranges.ts";
import { BLOCK_BYTES, type BlockRange } from "./contract.ts";
import type { Daemon, DaemonOption } from "./daemon.ts";

const OPTION = { go: 7, structuredReply: 8, setMetaContext: 10 };
const COMMAND = { read: 0, write: 1, flush: 3, trim: 4, writeZeroes: 6, blockStatus: 7 };
const [FIXED_NEWSTYLE_NO_ZEROES, REPLY_ACK, REQUEST_MAGIC, SIMPLE_REPLY_MAGIC] = [
  3,
  1,
  0x25609513,
  0x67446698,
];
const SECTOR_BYTES = 512;
/**
 * Length of the range in one NBD block status request, in bytes. Even if each block in the range is a
 * separate extent, the extents fit into one reply of QEMU.
 */
const STATUS_BYTES = 2 ** 32 - BLOCK_BYTES;
const RECEIVE_BYTES = 16 << 10;

/**
 * Option for a QEMU storage daemon that starts an NBD server on the Unix socket `nbd`, to which {@linkcode
 * NbdClient} connects.
 */
export const LOCAL_SERVER: DaemonOption = ["nbd-server", { addr: { type: "unix", path: "nbd" } }];

/**
 * A minimal client of the Network Block Device (NBD) protocol. It probes this node's daemons, and reads and
 * sets their dirty bitmaps, which QMP cannot do. Calls must not overlap. A pending call fails on disposal,
 * and does not keep this process alive.
 */
export class NbdClient implements Disposable {
  readonly #connection: Deno.Conn;
  /**
   * Receive buffer for all small reads, because a batch of scattered blocks produces thousands of replies.
   */
  readonly #buffer = Buffer.alloc(RECEIVE_BYTES);
  /** Bytes that were received, but not yet parsed. */
  #unread = Buffer.alloc(0);

  private constructor(connection: Deno.Conn) {
    this.#connection = connection;
    connection.unref();
  }

  /**
   * Connects to the NBD export `name` of a QEMU daemon. With `hasBitmap`, also selects the export's dirty
   * bitmap of the same name.
   */
  static async open(
    daemon: Daemon,
    { name, hasBitmap = false, signal }: { name: string; hasBitmap?: boolean; signal?: AbortSignal },
  ): Promise<NbdClient> {
    const client = new NbdClient(await daemon.connect("nbd"));
    try {
      await untilAborted(client.#negotiate(name, hasBitmap), signal);
      return client;
    } catch (error) {
      client[Symbol.dispose]();
      throw error;
    }
  }

  /** Tests that the volume can be read over NBD, by reading its first sector. */
  async probeRead(): Promise<void> {
    await this.#request(COMMAND.read, { bytes: SECTOR_BYTES });
  }

  /**
   * Tests that the volume accepts writes, by writing zeros to its first sector. This is harmless, because
   * ext4 leaves that sector empty for a boot loader.
   */
  async probeWrite(): Promise<void> {
    await this.write(0, Buffer.alloc(SECTOR_BYTES));
  }

  /** Writes data at a byte offset. */
  async write(offset: number, data: Buffer): Promise<void> {
    await this.#send(encodeRequest(COMMAND.write, { offset, bytes: data.length }), data);
    await this.#reply(0);
  }

  /** Discards ranges of less than 2 GiB each. */
  async discard(ranges: readonly BlockRange[]): Promise<void> {
    const requests = ranges.map(({ first, count }, cookie) =>
      encodeRequest(COMMAND.trim, { cookie, offset: first * BLOCK_BYTES, bytes: count * BLOCK_BYTES })
    );
    const receive = async () => {
      for (const _ of requests) await this.#reply(0);
    };
    await Promise.all([this.#send(...requests), receive()]);
  }

  /** Replaces a range of less than 2 GiB by a hole. Unlike a discard, this also passes QEMU 7.2's quorum driver. */
  async zero({ first, count }: BlockRange): Promise<void> {
    await this.#request(COMMAND.writeZeroes, { offset: first * BLOCK_BYTES, bytes: count * BLOCK_BYTES });
  }

  async flush(): Promise<void> {
    await this.#request(COMMAND.flush, { bytes: 0 });
  }

  /**
   * Returns the bitmap's dirty blocks, in order. `sizeBytes` is the size of the exported disk. Sends all
   * requests at once, because the volume's writes may be blocked meanwhile.
   */
  async dirtyRanges(sizeBytes: number): Promise<BlockRange[]> {
    const parts = Array.from({ length: Math.ceil(sizeBytes / STATUS_BYTES) }, (_, cookie) => {
      const offset = cookie * STATUS_BYTES;
      return { cookie, offset, bytes: Math.min(STATUS_BYTES, sizeBytes - offset) };
    });
    const replies = new Map<number, Buffer>();
    const ranges: BlockRange[] = [];
    const receive = async () => {
      while (replies.size < parts.length) replies.set(...await this.#reply(0));
    };
    await Promise.all([
      this.#send(...parts.map((part) => encodeRequest(COMMAND.blockStatus, part))),
      receive(),
    ]);
    for (const part of parts) {
      const extents = replies.get(part.cookie)!;
      let { offset } = part;
      for (let at = 4; at < extents.length; at += 8) {
        const first = Math.floor(offset / BLOCK_BYTES);
        const last = ranges.at(-1);
        offset += extents.readUInt32BE(at);
        if (extents.readUInt32BE(at + 4) === 0) continue;
        const end = Math.ceil(offset / BLOCK_BYTES);
        if (last !== undefined && endOf(last) >= first) last.count = end - last.first;
        else ranges.push({ first, count: end - first });
      }
      if (offset !== part.offset + part.bytes) throw failure("its list of changed blocks is incomplete");
    }
    return ranges;
  }

  [Symbol.dispose](): void {
    this.#connection.close();
  }

  async #negotiate(name: string, hasBitmap: boolean): Promise<void> {
    await this.#read(18);
    await this.#send(words(FIXED_NEWSTYLE_NO_ZEROES));
    if (hasBitmap) {
      await this.#option(OPTION.structuredReply);
      await this.#option(
        OPTION.setMetaContext,
        counted(name),
        words(1),
        counted(`qemu:dirty-bitmap:${name}`),
      );
    }
    // End the NBD negotiation with NBD_OPT_GO, an option that lets the negotiation be canceled at any point.
    // The two zero bytes request no further information about the export.
    await this.#option(OPTION.go, counted(name), Buffer.alloc(2));
  }

  async #option(option: number, ...parts: Buffer[]): Promise<void> {
    const data = Buffer.concat(parts);
    await this.#send(Buffer.from("IHAVEOPT"), words(option, data.length), data);
    for (;;) {
      const header = await this.#read(20);
      const text = await this.#read(header.readUInt32BE(16));
      const type = header.readInt32BE(12);
      if (type === REPLY_ACK) return;
      if (type < 0) throw failure(text.toString());
    }
  }

  /** Sends an NBD request for `bytes` bytes, and waits for the reply. */
  async #request(command: number, { offset, bytes }: { offset?: number; bytes: number }): Promise<void> {
    await this.#send(encodeRequest(command, { offset, bytes }));
    await this.#reply(command === COMMAND.read ? bytes : 0);
  }

  /**
   * Returns the next NBD reply. A simple reply does not state the length of its payload, so the caller passes
   * it as `simpleBytes`.
   */
  async #reply(simpleBytes: number): Promise<[cookie: number, payload: Buffer]> {
    const header = await this.#read(16);
    const cookie = header.readUInt32BE(12);
    if (header.readUInt32BE() === SIMPLE_REPLY_MAGIC) {
      if (header.readUInt32BE(4) !== 0) throw failure(`error ${header.readUInt32BE(4)}`);
      return [cookie, await this.#read(simpleBytes)];
    }
    const payload = await this.#read((await this.#read(4)).readUInt32BE());
    if (header.readInt16BE(6) < 0) throw failure(`error ${payload.readUInt32BE()}`);
    return [cookie, payload];
  }

  #send(...parts: Buffer[]): Promise<void> {
    return writeAll(this.#connection, Buffer.concat(parts));
  }

  async #read(bytes: number): Promise<Buffer> {
    while (this.#unread.length < bytes) {
      const buffer = bytes > RECEIVE_BYTES ? Buffer.alloc(bytes) : this.#buffer;
      const length = await this.#connection.read(buffer);
      if (length === null) throw failure("it has closed the connection");
      this.#unread = Buffer.concat([this.#unread, buffer.subarray(0, length)]);
    }
    const data = this.#unread.subarray(0, bytes);
    this.#unread = this.#unread.subarray(bytes);
    return data;
  }
}

/**
 * A pool of NBD connections to the exports of one daemon. The connections stay open, because a handshake
 * costs several times as much as a probe.
 */
export class NbdPool implements Disposable {
  /** NBD connections that are not in use, by the name of their NBD export. */
  readonly #idle = new Map<string, NbdClient>();
  #isClosed = false;

  constructor(readonly daemon: Daemon) {}

  /**
   * Runs `work` with a connection to the daemon's NBD export `name`. The connection is kept for reuse, unless
   * `work` throws. Calls for the same export must not overlap.
   */
  async use(name: string, work: (client: NbdClient) => Promise<void>): Promise<void> {
    using owned = new DisposableStack();
    const client = owned.use(this.#idle.get(name) ?? await NbdClient.open(this.daemon, { name }));
    this.#idle.delete(name);
    await work(client);
    if (this.#isClosed) return;
    this.#idle.set(name, client);
    owned.move();
  }

  /** Closes the idle connections. A connection that is in use is closed when its work finishes. */
  [Symbol.dispose](): void {
    this.#isClosed = true;
    for (const client of this.#idle.values()) client[Symbol.dispose]();
    this.#idle.clear();
  }
}

function encodeRequest(command: number, { cookie = 0, offset = 0, bytes = 0 }): Buffer {
  return words(REQUEST_MAGIC, command, 0, cookie, Math.floor(offset / 2 ** 32), offset % 2 ** 32, bytes);
}

/** Encodes numbers as 32-bit big-endian integers. */
function words(...values: number[]): Buffer {
  const buffer = Buffer.allocUnsafe(4 * values.length);
  values.forEach((value, index) => buffer.writeUInt32BE(value, 4 * index));
  return buffer;
}

/** Encodes ASCII text with a 32-bit length prefix. */
function counted(text: string): Buffer {
  return Buffer.concat([words(text.length), Buffer.from(text)]);
}

function failure(reason: string): RuntimeError {
  return cannot("query a volume's storage daemon", "unavailable", reason);
}
