import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { BufferPool } from "../../io/buffers.ts";
import { Deadlines, type Watched } from "../../io/deadlines.ts";
import { Source } from "../../io/source.ts";
import { FrameType, HEADER_BYTES } from "./frames.ts";
import { MuxSession } from "./session.ts";
import type { MuxStream } from "./stream.ts";
import { pipe, type PipeEnd, type PipeOptions, settled } from "./test_pipe.ts";
import { MAX_GROWTH_BYTES, WindowBudget } from "./windows.ts";

/** Ping timeout of all test sessions, milliseconds. */
export const SILENCE_MS = 20_000;
const SWEEP_MS = 100;

/** Buffer pool that tracks the buffers in use and overwrites returned ones, so that tests detect a use after free. */
export class OwnedPool extends BufferPool {
  readonly taken = new Set<Uint8Array>();

  override takeSmall(): Uint8Array<ArrayBuffer> {
    return this.#take(super.takeSmall());
  }

  override takeLarge(): Uint8Array<ArrayBuffer> {
    return this.#take(super.takeLarge());
  }

  override give(buffer: Uint8Array<ArrayBuffer>): void {
    assert.ok(this.taken.delete(buffer), "a buffer is given back by one who does not own it");
    buffer.fill(0xee);
    super.give(buffer);
  }

  #take(buffer: Uint8Array<ArrayBuffer>): Uint8Array<ArrayBuffer> {
    this.taken.add(buffer);
    return buffer;
  }
}

/** Deadlines that expose the set of watched objects. */
class KnownDeadlines extends Deadlines {
  readonly watched = new Set<Watched>();

  override add(watched: Watched): void {
    this.watched.add(watched);
    super.add(watched);
  }

  override remove(watched: Watched): void {
    this.watched.delete(watched);
    super.remove(watched);
  }
}

/** Clock that advances only when the test calls `pass`, and deadlines on this clock. */
export class TestTime {
  nowMs = 0;
  readonly now = () => this.nowMs;
  readonly deadlines = new KnownDeadlines({ sweepMs: SWEEP_MS, now: this.now });

  constructor() {
    this.deadlines.stop(); // Stop the timer, because the test calls `sweep()` itself.
  }

  /** Advances the clock by `ms` milliseconds and handles the deadlines that expire. */
  async pass(ms: number): Promise<void> {
    for (const untilMs = this.nowMs + ms; this.nowMs < untilMs;) {
      this.nowMs += SWEEP_MS;
      this.deadlines.sweep();
      await settled();
    }
  }
}

/** Simulated proxy worker: creates sessions that share a clock, a buffer pool and a window budget. */
export class Worker {
  readonly time = new TestTime();
  readonly pool = new OwnedPool();
  readonly budget = new WindowBudget();
  readonly #ends: { conn: PipeEnd; session: MuxSession; ended: Promise<void> }[] = [];

  /** Creates a session on `conn`, and closes `conn` when the session fails. Streams that the peer opens are added to `accepted`. */
  session(conn: PipeEnd, accepted?: MuxStream[], accepts: () => boolean = () => true): MuxSession {
    const { pool, time: { deadlines, now }, budget } = this;
    const session: MuxSession = new MuxSession({
      conn,
      buffers: pool,
      source: new Source(conn, pool),
      deadlines,
      now,
      silenceMs: SILENCE_MS,
      budget,
      onStream: accepted && ((stream) => accepts() && accepted.push(stream) > 0),
      onChange: () => {
        if (session.failure && !conn.isClosed) conn.close();
      },
    });
    this.#ends.push({ conn, session, ended: session.run() });
    return session;
  }

  /** Creates two connected sessions: `dialler` opens streams, `server` accepts them. */
  pair(options?: PipeOptions) {
    const [conn, serverConn] = pipe(options);
    const accepted: MuxStream[] = [];
    const dialler = this.session(conn);
    const server = this.session(serverConn, accepted);
    /** Opens a stream and sends a text on it. Returns both ends of the stream after the receiving end has read the text. */
    const open = async (first = "hello"): Promise<[MuxStream, MuxStream]> => {
      const stream = dialler.open();
      await stream.write(ascii(first));
      await settled();
      const other = accepted.at(-1)!;
      assert.equal(await readText(other, first.length), first);
      return [stream, other];
    };
    return { conn, serverConn, dialler, server, accepted, open };
  }

  /** Creates a session whose peer the test controls frame by frame. If `accepts` is false, the peer must not open streams. */
  raw({ accepts = true, piece }: { accepts?: boolean; piece?: () => number } = {}) {
    const [conn, peerConn] = pipe({ piece });
    const accepted: MuxStream[] = [];
    return {
      peer: new RawPeer(peerConn),
      session: this.session(conn, accepts ? accepted : undefined),
      accepted,
    };
  }

  /** Ends all sessions, and asserts that no resources have leaked. */
  async end(): Promise<void> {
    for (const { session } of this.#ends) session.fail(new Error("the test is over"));
    for (const { conn, ended } of this.#ends) {
      if (!conn.isClosed) conn.close();
      await ended;
    }
    await settled();
    assert.equal(this.pool.taken.size, 0, "buffers that were not returned");
    assert.equal(this.budget.leftBytes, MAX_GROWTH_BYTES, "the budget is whole");
    assert.equal(this.time.deadlines.watched.size, 0, "sessions that are watched yet");
  }
}

/** Fields of a frame that a {@linkcode RawPeer} sends or receives. */
export interface RawFrame {
  version?: number;
  type: number;
  flags?: number;
  id?: number;
  length?: number;
  content?: string;
}

/**
 * Encodes a yamux frame. Header: version (8 bits), type (8), flags (16), stream id (32), length (32).
 */
export function rawFrame(frame: RawFrame): Uint8Array {
  const { version = 0, type, flags = 0, id = 0, content = "" } = frame;
  const { length = content.length } = frame;
  const number = (value: number) => [value >>> 24, value >>> 16 & 0xff, value >>> 8 & 0xff, value & 0xff];
  return Uint8Array.from([
    version,
    type,
    flags >> 8,
    flags & 0xff,
    ...number(id),
    ...number(length),
    ...ascii(content),
  ]);
}

/** A peer that the test controls frame by frame. */
export class RawPeer {
  /** Resolves once the connection has ended. */
  readonly ended: Promise<void>;
  readonly #pieces: Uint8Array[] = [];

  constructor(readonly conn: PipeEnd) {
    this.ended = this.#read();
  }

  /** Sends frames and waits until they are processed. */
  async send(...frames: RawFrame[]): Promise<void> {
    await this.sendBytes(Uint8Array.from(frames.flatMap((frame) => [...rawFrame(frame)])));
    await settled();
  }

  async sendBytes(bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.length && !this.conn.isClosed;) {
      at += await this.conn.write(bytes.subarray(at)).catch(() => bytes.length);
    }
  }

  /** Returns the frames received since the last call, without pings. */
  async frames(): Promise<Required<RawFrame>[]> {
    return (await this.allFrames()).filter(({ type }) => type !== FrameType.ping);
  }

  async allFrames(): Promise<Required<RawFrame>[]> {
    await settled();
    const bytes = Buffer.concat(this.#pieces);
    const frames: Required<RawFrame>[] = [];
    let at = 0;
    while (at + HEADER_BYTES <= bytes.length) {
      const [version, type, flags] = [bytes[at], bytes[at + 1], bytes.readUInt16BE(at + 2)];
      const [id, length] = [bytes.readUInt32BE(at + 4), bytes.readUInt32BE(at + 8)];
      const end = at + HEADER_BYTES + (type === FrameType.data ? length : 0);
      if (end > bytes.length) break;
      frames.push({
        version,
        type,
        flags,
        id,
        length,
        content: bytes.toString("latin1", at + HEADER_BYTES, end),
      });
      at = end;
    }
    this.#pieces.splice(0, Infinity, bytes.subarray(at));
    return frames;
  }

  async #read(): Promise<void> {
    try {
      for (;;) {
        const into = new Uint8Array(65_536);
        const count = await this.conn.read(into);
        if (count === null) return;
        this.#pieces.push(into.subarray(0, count));
      }
    } catch {
      // Reading has failed because the connection is closed, so stop reading.
    }
  }
}

export function ascii(text: string): Uint8Array<ArrayBuffer> {
  return Uint8Array.from(text, (char) => char.charCodeAt(0));
}

/** Reads text of the given length in bytes; less if the stream ends earlier. */
export async function readText(stream: MuxStream, bytes = Infinity): Promise<string> {
  let text = "";
  while (text.length < bytes) {
    const into = new Uint8Array(Math.min(bytes - text.length, 65_536));
    const count = await stream.read(into);
    if (count === null) break;
    text += String.fromCharCode(...into.subarray(0, count));
  }
  return text;
}

/** Reports whether a promise is still pending after all pending microtasks have run. */
export async function isPending(promise: Promise<unknown>): Promise<boolean> {
  let isDone = false;
  const done = () => void (isDone = true);
  promise.then(done, done);
  await settled();
  return !isDone;
}
