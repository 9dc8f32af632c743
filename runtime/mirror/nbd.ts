import { Buffer } from "node:buffer";
import { untilAborted } from "../lib/async.ts";
import { RuntimeError } from "../lib/errors.ts";
import { writeAll } from "../lib/streams.ts";
import { BLOCK_BYTES } from "./contract.ts";
import type { Daemon, DaemonOption } from "./daemon.ts";

const OPTION = { exportName: 1, structuredReply: 8, setMetaContext: 10 };
const COMMAND = { read: 0, write: 1, flush: 3, blockStatus: 7 };
const [FIXED_NEWSTYLE_NO_ZEROES, REPLY_ACK, REQUEST_MAGIC, SIMPLE_REPLY_MAGIC] = [
  3,
  1,
  0x25609513,
  0x67446698,
];
const SECTOR_BYTES = 512;
/** Length for which one request asks for the status, bytes. */
const STATUS_BYTES = 1 << 30;

/** Option with which a daemon accepts {@linkcode NbdClient} on its socket `nbd`. */
export const LOCAL_SERVER: DaemonOption = ["nbd-server", { addr: { type: "unix", path: "nbd" } }];

/**
 * As much of a client of the Network Block Device protocol as is needed to probe this node's daemons and to read their dirty bitmaps,
 * which QMP cannot. Calls must not overlap. A waiting call ends with the disposal, and does not keep this process alive.
 */
export class NbdClient implements Disposable {
  readonly #connection: Deno.Conn;

  private constructor(connection: Deno.Conn) {
    this.#connection = connection;
    connection.unref();
  }

  /** Connects to the export `name`; with `hasBitmap`, also to its bitmap of the same name. */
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

  /** Reads the first sector. */
  async probeRead(): Promise<void> {
    await this.#request(COMMAND.read, { bytes: SECTOR_BYTES });
  }

  /** Writes zeros to the first sector, which ext4 leaves empty for a boot loader. */
  async probeWrite(): Promise<void> {
    await this.#request(COMMAND.write, { bytes: SECTOR_BYTES });
  }

  async flush(): Promise<void> {
    await this.#request(COMMAND.flush, { bytes: 0 });
  }

  /** Returns the numbers of the bitmap's dirty blocks, in order; `sizeBytes` is the size of its disk. */
  async dirtyBlocks(sizeBytes: number): Promise<number[]> {
    const blocks: number[] = [];
    for (let offset = 0; offset < sizeBytes;) {
      const bytes = Math.min(STATUS_BYTES, sizeBytes - offset);
      const extents = await this.#request(COMMAND.blockStatus, { offset, bytes });
      for (let at = 4; at < extents.length; at += 8) {
        const end = offset + extents.readUInt32BE(at), isDirty = extents.readUInt32BE(at + 4) !== 0;
        if (isDirty) { for (; offset < end; offset += BLOCK_BYTES) blocks.push(offset / BLOCK_BYTES); }
        offset = end;
      }
    }
    return blocks;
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
    await this.#send(Buffer.from("IHAVEOPT"), words(OPTION.exportName), counted(name));
    await this.#read(10);
  }

  async #option(option: number, ...parts: Buffer[]): Promise<void> {
    const data = Buffer.concat(parts);
    await this.#send(Buffer.from("IHAVEOPT"), words(option, data.length), data);
    for (;;) {
      const header = await this.#read(20);
      const text = await this.#read(header.readUInt32BE(16)), type = header.readInt32BE(12);
      if (type === REPLY_ACK) return;
      if (type < 0) throw failure(text.toString());
    }
  }

  /** Sends a request, and returns the payload of its reply. */
  async #request(
    command: number,
    { offset = 0, bytes }: { offset?: number; bytes: number },
  ): Promise<Buffer> {
    const request = words(
      REQUEST_MAGIC,
      command,
      0,
      0,
      Math.floor(offset / 2 ** 32),
      offset % 2 ** 32,
      bytes,
    );
    await this.#send(request, Buffer.alloc(command === COMMAND.write ? bytes : 0));
    const header = await this.#read(16);
    if (header.readUInt32BE() === SIMPLE_REPLY_MAGIC) {
      if (header.readUInt32BE(4) !== 0) throw failure(`error ${header.readUInt32BE(4)}`);
      return await this.#read(command === COMMAND.read ? bytes : 0);
    }
    const payload = await this.#read((await this.#read(4)).readUInt32BE());
    if (header.readInt16BE(6) < 0) throw failure(`error ${payload.readUInt32BE()}`);
    return payload;
  }

  #send(...parts: Buffer[]): Promise<void> {
    return writeAll(this.#connection, Buffer.concat(parts));
  }

  async #read(bytes: number): Promise<Buffer> {
    const buffer = Buffer.alloc(bytes);
    for (let done = 0; done < bytes;) {
      const length = await this.#connection.read(buffer.subarray(done));
      if (length === null) throw failure("it has closed the connection");
      done += length;
    }
    return buffer;
  }
}

/** Encodes numbers with 32 bits each. */
function words(...values: number[]): Buffer {
  const buffer = Buffer.alloc(4 * values.length);
  values.forEach((value, index) => buffer.writeUInt32BE(value, 4 * index));
  return buffer;
}

/** Encodes ASCII text after its length. */
function counted(text: string): Buffer {
  return Buffer.concat([words(text.length), Buffer.from(text)]);
}

function failure(reason: string): RuntimeError {
  return new RuntimeError("unavailable", `Cannot ask a volume's daemon: ${reason}`);
}
