import { asError } from "../../../../runtime/lib/errors.ts";
import { writeAll } from "../../../../runtime/lib/streams.ts";
import { type BufferPool, LARGE_BUFFER_BYTES } from "../../io/buffers.ts";
import type { WriteHalf } from "../../io/conn.ts";
import type { Deadlines, Watched } from "../../io/deadlines.ts";
import type { Source } from "../../io/source.ts";
import {
  Flag,
  type FrameHeader,
  FrameType,
  GOING_AWAY_NORMALLY,
  HEADER_BYTES,
  MuxProtocolError,
  readHeader,
  writeHeader,
} from "./frames.ts";
import { MuxStream, SessionLost, type StreamCarrier } from "./stream.ts";
import { ReceiveWindow, type WindowBudget } from "./windows.ts";

/** Maximum number of concurrent streams per session. Further streams are reset. */
export const MAX_STREAMS = 256;
/**
 * Timeouts that are fractions of the ping timeout `silenceMs`, given as divisors:
 *
 * - `ASK_SHARE`: idle time before a keepalive ping.
 * - `ASK_NOW_SHARE`: idle time after which a new stream or request triggers a ping.
 * - `SUSPECT_SHARE`: time without a response to a ping after which no new streams are opened.
 */
const ASK_SHARE = 4, ASK_NOW_SHARE = 20, SUSPECT_SHARE = 10;

export interface MuxSessionOptions {
  conn: WriteHalf;
  buffers: BufferPool;
  /** Buffered reader of `conn`; may already contain data. */
  source: Source;
  deadlines: Deadlines;
  /** Monotonic clock, milliseconds. */
  now: () => number;
  /** Ping timeout, milliseconds. If the peer sends no data for this long after a ping, the session fails. */
  silenceMs: number;
  /** Budget for the growth of flow-control windows, shared by all sessions of the worker. */
  budget: WindowBudget;
  /**
   * Accepts a stream that the peer opens, or refuses it by returning false. Absent if the peer must not open
   * streams.
   */
  onStream?: (stream: MuxStream) => boolean;
  /** Called when a stream ends, the peer sends or acknowledges GOAWAY, or the session fails. */
  onChange: () => void;
}

/**
 * A multiplexed session on one connection, according to the yamux specification (version 0). In addition, the flow-control window
 * of a stream grows as long as its reader keeps up.
 */
export class MuxSession implements StreamCarrier, Watched {
  deadlineMs = Infinity;
  readonly buffers: BufferPool;
  /** Whether the peer has sent GOAWAY, and so accepts no new streams. */
  isGoingAway = false;
  /** Whether the peer has acknowledged this side's GOAWAY and will open no more streams. */
  isAcknowledged = false;
  /** Reason of the failure; undefined while the session works. */
  failure?: Error;
  readonly #streams = new Map<number, MuxStream>();
  readonly #writer: FrameWriter;
  #nextId = 1;
  /** Header of the frame that is being received. */
  readonly #frame: FrameHeader = { type: 0, flags: 0, streamId: 0, length: 0 };
  /** Number of data bytes of the current frame that have not arrived yet. */
  #left = 0;
  /** Stream that receives the data of the current frame. */
  #receiver?: MuxStream;
  /**
   * Whether the session has ever received stream data, so that the connection is known to have worked. If a
   * later stream fails, the connection may just have been lost while idle, and a retry on a new connection
   * may succeed.
   */
  #isKept = false;
  #heardMs: number;
  /** Time when the pending ping was sent, on the clock of `deadlines`; undefined if none is pending. */
  #askedMs?: number;
  /** Time when the last ping was sent, on the precise clock `now`, to measure the round-trip time. */
  #askedAt = 0;
  #pings = 0;
  readonly #timing: { readonly now: () => number; roundTripMs: number };
  /**
   * Id of the ping that was sent right after the GOAWAY frame. When the peer answers this ping, it has also
   * received the GOAWAY.
   */
  #goodbye?: number;

  constructor(private readonly options: MuxSessionOptions) {
    this.buffers = options.buffers;
    this.#timing = { now: options.now, roundTripMs: 0 };
    this.#writer = new FrameWriter(options.conn, (error) => this.fail(asError(error)));
    this.#heardMs = options.deadlines.nowMs;
    options.deadlines.add(this);
  }

  /** Number of open streams. */
  get streams(): number {
    return this.#streams.size;
  }

  /** Whether all buffered frames have been written to the connection. */
  get isQuiet(): boolean {
    return this.#writer.isQuiet;
  }

  /**
   * Whether a new stream may be opened in this session, and the other node's proxy is likely to respond to
   * it.
   */
  get isOpen(): boolean {
    return !this.failure && !this.isGoingAway && this.#streams.size < MAX_STREAMS && !this.isSuspect;
  }

  /** Whether a ping has been pending for much longer than a normal round trip. */
  get isSuspect(): boolean {
    const { deadlines, silenceMs } = this.options;
    return this.#askedMs !== undefined && deadlines.nowMs - this.#askedMs >= silenceMs / SUSPECT_SHARE;
  }

  /**
   * Opens a stream. The peer learns of it with the stream's first frame. Only the side that opened the connection may call this,
   * and only while {@linkcode MuxSession.isOpen} is true.
   */
  open(): MuxStream {
    this.askIfSilent();
    const stream = this.#add(this.#nextId, Flag.syn);
    this.#nextId += 2;
    return stream;
  }

  /** Pings the peer if nothing was received for a while. */
  askIfSilent(): void {
    const { deadlines, silenceMs } = this.options;
    if (deadlines.nowMs - this.#heardMs > silenceMs / ASK_NOW_SHARE) this.#ask();
  }

  /** Processes the peer's frames until the connection ends or is closed. Never rejects. */
  async run(): Promise<void> {
    const { source, deadlines, silenceMs } = this.options;
    this.deadlineMs = deadlines.nowMs + silenceMs / ASK_SHARE;
    this.#ask(); // Ping the peer, to measure the round-trip time.
    source.resize(LARGE_BUFFER_BYTES);
    try {
      while (!this.failure) {
        this.#consume(source);
        const added = await source.fill();
        if (added === 0 && source.ended) throw new Error("the node closed the connection");
        await source.fillReady();
        this.#heardMs = deadlines.nowMs;
        this.#askedMs = undefined;
      }
    } catch (error) {
      this.fail(asError(error));
    }
    source.release();
  }

  /**
   * Drains the session: sends GOAWAY, so that the peer opens no new streams. Calls `onChange` when the peer has acknowledged the
   * GOAWAY.
   */
  goAway(): void {
    this.#writer.frame({ type: FrameType.goAway, flags: 0, streamId: 0, length: GOING_AWAY_NORMALLY });
    this.#askedMs = undefined;
    this.#ask();
    this.#goodbye = this.#pings;
  }

  /** Fails the session and all its streams, then calls `onChange`, which must close the connection. */
  fail(error: Error): void {
    if (this.failure) return;
    this.failure = error;
    this.options.deadlines.remove(this);
    const streams = [...this.#streams.values()];
    this.#streams.clear();
    for (const stream of streams) stream.break(new SessionLost(error.message, stream.state.isOnKept));
    this.options.onChange();
  }

  /** Sends a keepalive ping if the peer is idle. Fails the session if a ping has timed out. */
  onDeadline(): void {
    const { deadlines: { nowMs }, silenceMs } = this.options;
    const silentMs = nowMs - (this.#askedMs ?? nowMs);
    if (silentMs >= silenceMs) return this.fail(new Deno.errors.TimedOut("the node has stopped responding"));
    if (nowMs - this.#heardMs >= silenceMs / ASK_SHARE) this.#ask();
    this.deadlineMs = Math.min(nowMs + silenceMs / ASK_SHARE, (this.#askedMs ?? Infinity) + silenceMs);
  }

  sendData(stream: MuxStream, bytes: Uint8Array, most: number): number {
    const count = Math.min(bytes.length, most, this.#writer.room);
    if (count <= 0) return 0;
    this.#sendOf(stream, FrameType.data, count, count === bytes.length ? bytes : bytes.subarray(0, count));
    return count;
  }

  drained(): Promise<void> {
    return this.#writer.drained();
  }

  consumed({ state }: MuxStream, bytes: number, isEmpty: boolean): void {
    const raise = state.window.consume(bytes, isEmpty, this.#timing);
    if (raise === 0) return;
    this.#writer.frame({
      type: FrameType.windowUpdate,
      flags: takeFlags(state),
      streamId: state.id,
      length: raise,
    });
  }

  sendEnd(stream: MuxStream): void {
    stream.state.flags |= Flag.fin;
    this.#sendOf(stream, FrameType.data, 0);
  }

  sendReset(stream: MuxStream): void {
    if (stream.state.flags & Flag.syn) return; // No reset is needed if the stream has not sent its first frame, because the peer does not know it yet.
    stream.state.flags |= Flag.rst;
    this.#sendOf(stream, FrameType.windowUpdate, 0);
  }

  forget(stream: MuxStream): void {
    const { id } = stream.state;
    if (this.#streams.get(id) !== stream) return;
    this.#streams.delete(id);
    this.options.onChange();
  }

  #add(id: number, flags: number): MuxStream {
    const { budget, now } = this.options;
    const window = new ReceiveWindow(budget, now());
    const stream = new MuxStream(this, { id, flags, isOnKept: this.#isKept, window, session: this });
    this.#streams.set(id, stream);
    return stream;
  }

  #sendOf({ state }: MuxStream, type: number, length: number, content?: Uint8Array): void {
    this.#writer.frame({ type, flags: takeFlags(state), streamId: state.id, length }, content);
  }

  #ask(): void {
    if (this.#askedMs !== undefined) return;
    this.#askedMs = this.options.deadlines.nowMs;
    this.#askedAt = this.options.now();
    this.#writer.frame({ type: FrameType.ping, flags: Flag.syn, streamId: 0, length: ++this.#pings });
    this.deadlineMs = Math.min(this.deadlineMs, this.#askedMs + this.options.silenceMs);
  }

  /** Processes all buffered frames. */
  #consume(source: Source): void {
    const { buffer } = source;
    const view = new DataView(buffer.buffer, buffer.byteOffset, buffer.length);
    while (source.buffered > 0 && !this.failure) {
      if (this.#left > 0) {
        this.#takeData(source);
      } else {
        if (source.buffered < HEADER_BYTES) return;
        readHeader(view, source.start, this.#frame);
        source.start += HEADER_BYTES;
        this.#takeFrame(this.#frame);
      }
    }
  }

  #takeFrame(frame: FrameHeader): void {
    switch (frame.type) {
      case FrameType.data:
      case FrameType.windowUpdate:
        return this.#takeStreamFrame(frame);
      case FrameType.ping:
        if (frame.flags & Flag.syn) this.#writer.frame({ ...frame, flags: Flag.ack });
        else this.#takeAnswer(frame.length);
        return;
      case FrameType.goAway:
        this.isGoingAway = true;
        // The peer is shutting down. Send an empty frame on each stream that it has not heard of yet.
        // Otherwise it would close the connection as soon as the streams that it knows have ended.
        for (const stream of this.#streams.values()) {
          if (stream.state.flags & Flag.syn) this.#sendOf(stream, FrameType.windowUpdate, 0);
        }
        return this.options.onChange();
    }
  }

  #takeAnswer(ping: number): void {
    if (ping === this.#pings) this.#timing.roundTripMs = this.options.now() - this.#askedAt;
    if (this.#goodbye === undefined || ping < this.#goodbye) return;
    this.isAcknowledged = true;
    this.options.onChange();
  }

  #takeStreamFrame({ type, flags, streamId, length }: FrameHeader): void {
    const stream = flags & Flag.syn ? this.#accept(streamId) : this.#streams.get(streamId);
    const isData = type === FrameType.data;
    if (flags & Flag.rst) {
      this.#left = isData ? length : 0;
      this.#receiver = undefined;
      if (!stream) return;
      this.forget(stream);
      return stream.break(new Deno.errors.ConnectionReset("the node reset the stream"));
    }
    if (!stream && (flags & Flag.syn || (isData && length > 0))) this.#refuse(streamId);
    if (!isData) stream?.widen(length);
    if (isData && length > 0) {
      if (stream?.isEnded) throw new MuxProtocolError(`stream ${streamId} sends more after its end`);
      if (stream && !stream.state.window.take(length)) {
        throw new MuxProtocolError(`stream ${streamId} exceeds its flow control window`);
      }
      this.#receiver = stream;
      this.#left = length;
      this.#isKept = true;
    } else if (flags & Flag.fin) {
      stream?.receiveEnd();
    }
  }

  #takeData(source: Source): void {
    const count = Math.min(this.#left, source.buffered);
    const bytes = source.buffer.subarray(source.start, source.start + count);
    source.start += count;
    this.#left -= count;
    // Look up the stream that this data belongs to again, because it may have been closed while the frame was
    // only partly received.
    const receiver = this.#receiver && this.#streams.get(this.#receiver.state.id);
    receiver?.receive(bytes);
    if (this.#left > 0) return;
    if (this.#frame.flags & Flag.fin) receiver?.receiveEnd();
    this.#receiver = undefined;
  }

  #accept(id: number): MuxStream | undefined {
    const { onStream } = this.options;
    if (!onStream || id % 2 !== 1 || this.#streams.has(id)) {
      throw new MuxProtocolError(`stream ${id} must not be opened`);
    }
    if (this.#streams.size >= MAX_STREAMS) return undefined;
    const stream = this.#add(id, Flag.ack);
    if (onStream(stream)) return stream;
    this.forget(stream);
    return undefined;
  }

  #refuse(id: number): void {
    this.#writer.frame({ type: FrameType.windowUpdate, flags: Flag.rst, streamId: id, length: 0 });
  }
}

function takeFlags(state: MuxStream["state"]): number {
  const { flags } = state;
  state.flags = 0;
  return flags;
}

/**
 * High-water mark of the send buffer, bytes. At this level, streams wait before they send more data. Control frames are still
 * buffered, because they are small.
 */
export const MAX_HELD_BYTES = 128 * 1024;
/**
 * Maximum total size of buffered frames, including control frames, bytes. Beyond it the session fails. This happens only if the
 * peer sends requests such as pings but does not read the responses.
 */
export const MAX_UNSENT_BYTES = 1024 * 1024;
/** Number of microtask turns to wait before a write. The delay batches frames of several streams into one write. */
const GATHERING_TURNS = 12;

/** The sending side of a session: collects frames and writes them as fast as the connection accepts them. */
export class FrameWriter {
  #buffer = new Uint8Array(MAX_HELD_BYTES);
  #view = new DataView(this.#buffer.buffer);
  #spare = new Uint8Array(MAX_HELD_BYTES);
  #filled = 0;
  #isFlushing = false;
  #hasFailed = false;
  #drained?: PromiseWithResolvers<void>;

  /** `onFailure` is called once with the reason when the connection can no longer send. */
  constructor(private readonly conn: WriteHalf, private readonly onFailure: (error: unknown) => void) {}

  /** Number of data bytes that fit into the next frame. Zero or negative if the send buffer is full. */
  get room(): number {
    return MAX_HELD_BYTES - HEADER_BYTES - this.#filled;
  }

  /** Whether all frames were written to the connection. */
  get isQuiet(): boolean {
    return !this.#isFlushing;
  }

  /** Resolves once the send buffer has free space again or the connection has failed. */
  drained(): Promise<void> {
    this.#drained ??= Promise.withResolvers();
    return this.#drained.promise;
  }

  /** Appends a frame. The length of `content` must not exceed {@linkcode FrameWriter.room}. */
  frame(header: FrameHeader, content?: Uint8Array): void {
    if (this.#hasFailed) return;
    const end = this.#filled + HEADER_BYTES + (content?.length ?? 0);
    if (end > MAX_UNSENT_BYTES) return this.#fail(new Error("the node does not read what it is sent"));
    if (end > this.#buffer.length) this.#grow();
    writeHeader(this.#view, this.#filled, header);
    if (content) this.#buffer.set(content, this.#filled + HEADER_BYTES);
    this.#filled = end;
    if (!this.#isFlushing) this.#flush();
  }

  /** Writes all buffered frames to the connection, including frames that are added meanwhile. Never rejects. */
  async #flush(): Promise<void> {
    this.#isFlushing = true;
    for (let turn = 0; turn < GATHERING_TURNS; turn++) await undefined;
    try {
      while (this.#filled > 0) {
        const content = this.#swap();
        const written = await this.conn.write(content);
        if (written < content.length) await writeAll(this.conn, content.subarray(written));
        if (this.#spare.length > MAX_HELD_BYTES) this.#spare = new Uint8Array(MAX_HELD_BYTES);
      }
      this.#isFlushing = false;
    } catch (error) {
      this.#fail(error);
    }
  }

  /** Returns the buffered frames for writing, and switches to the spare buffer for new frames. */
  #swap(): Uint8Array {
    const content = this.#buffer.subarray(0, this.#filled);
    [this.#buffer, this.#spare] = [this.#spare, this.#buffer];
    this.#view = new DataView(this.#buffer.buffer);
    this.#filled = 0;
    this.#wake();
    return content;
  }

  #fail(error: unknown): void {
    if (this.#hasFailed) return;
    this.#hasFailed = true;
    this.onFailure(error);
    this.#wake();
  }

  #wake(): void {
    const drained = this.#drained;
    this.#drained = undefined;
    drained?.resolve();
  }

  #grow(): void {
    const larger = new Uint8Array(2 * this.#buffer.length);
    larger.set(this.#buffer.subarray(0, this.#filled));
    this.#buffer = larger;
    this.#view = new DataView(larger.buffer);
  }
}
