import { elementAt } from "../../../../runtime/lib/elements.ts";
import type { BufferPool } from "../../io/buffers.ts";
import type { Conn } from "../../io/conn.ts";
import { INITIAL_WINDOW_BYTES } from "./frames.ts";
import type { ReceiveWindow } from "./windows.ts";

/** Error of a stream whose connection was lost. */
export class SessionLost extends Deno.errors.ConnectionReset {
  /**
   * `wasKept` is true if the stream was opened on a reused connection, one that had already received stream
   * data. Such a connection may have been lost while it was idle.
   */
  constructor(message: string, readonly wasKept: boolean) {
    super(message);
  }
}

/** Interface that a session provides to its streams. */
export interface StreamCarrier {
  /** Buffers for received data. */
  readonly buffers: BufferPool;
  /**
   * Copies as much data into the send buffer as fits, but at most `most` bytes. Returns the number of bytes
   * copied.
   */
  sendData(stream: MuxStream, bytes: Uint8Array, most: number): number;
  /** Resolves once the send buffer may have free space for more data. */
  drained(): Promise<void>;
  /**
   * Accounts for data that the reader has consumed, and sends a window update once enough was consumed. `isEmpty`: whether the
   * reader has consumed all received data.
   */
  consumed(stream: MuxStream, bytes: number, isEmpty: boolean): void;
  sendEnd(stream: MuxStream): void;
  sendReset(stream: MuxStream): void;
  /**
   * Removes a stream from the session. Called once the stream has failed or both sides have closed it, and all received data was
   * read. Idempotent.
   */
  forget(stream: MuxStream): void;
}

/** State that a session keeps per stream. */
export interface StreamState {
  readonly id: number;
  /** Flags to send with the next frame of the stream. */
  flags: number;
  /**
   * Whether this stream reuses a connection, that is, whether the session had already received stream data
   * when this stream was opened.
   */
  readonly isOnKept: boolean;
  readonly window: ReceiveWindow;
  readonly session: {
    /** Whether the other side has sent GOAWAY, so that no more streams can be opened. */
    readonly isGoingAway: boolean;
    /** Whether the peer's response to a ping is overdue. */
    readonly isSuspect: boolean;
    askIfSilent(): void;
  };
}

interface PendingRead {
  into: Uint8Array;
  resolve: (count: number | null) => void;
  reject: (error: unknown) => void;
}

/** A stream of a multiplexed session, with the interface and the errors of a `Deno.Conn`. */
export class MuxStream implements Conn {
  readonly #unread: ByteQueue;
  #pending?: PendingRead;
  /** Whether the peer has closed its sending half. */
  #isEnded = false;
  #isWriteClosed = false;
  /** Whether a write is pending. A half-close is deferred until the write is complete. */
  #isWriting = false;
  #isClosed = false;
  /** Why the stream has failed, if it has. Data that was received before the failure can still be read. */
  #failure?: Error;
  /** Current send window, bytes. */
  #sendWindow = INITIAL_WINDOW_BYTES;
  /** Resolved when the send window grows or the stream ends. */
  #changed?: PromiseWithResolvers<void>;

  constructor(private readonly carrier: StreamCarrier, readonly state: StreamState) {
    this.#unread = new ByteQueue(carrier.buffers);
  }

  /**
   * Whether the stream can be reused for another request. A stream whose flow-control window has grown is
   * closed instead, so that the extra memory returns to the worker's budget.
   */
  get isReusable(): boolean {
    const { session, window } = this.state;
    return !session.isGoingAway && !session.isSuspect && !window.hasGrown;
  }

  /** Pings the peer if nothing was received for a while. Called before the stream is reused for another request. */
  askIfSilent(): void {
    this.state.session.askIfSilent();
  }

  /** Whether the peer has closed its sending half. */
  get isEnded(): boolean {
    return this.#isEnded;
  }

  read(into: Uint8Array): Promise<number | null> {
    if (this.#unread.length > 0) return Promise.resolve(this.#take(into));
    if (this.#isEnded && !this.#isClosed) return Promise.resolve(null);
    if (this.#failure) return Promise.reject(this.#failure);
    if (this.#pending) return Promise.reject(new Deno.errors.Busy("another read is in flight"));
    return new Promise((resolve, reject) => {
      this.#pending = { into, resolve, reject };
    });
  }

  /** Writes all bytes. Waits while the send window or the send buffer is full. Rejects if another write is pending. */
  write(bytes: Uint8Array): Promise<number> {
    if (this.#failure) return Promise.reject(this.#failure);
    if (this.#isWriteClosed) return Promise.reject(new Deno.errors.BrokenPipe("the stream has been ended"));
    if (this.#isWriting) return Promise.reject(new Deno.errors.Busy("another write is in flight"));
    const count = this.#send(bytes);
    return count === bytes.length ? Promise.resolve(count) : this.#sendRest(bytes, count);
  }

  /** Closes the sending half after all pending writes. */
  closeWrite(): Promise<void> {
    if (!this.#isWriteClosed && !this.#failure) {
      this.#isWriteClosed = true;
      if (!this.#isWriting) this.#sendEnd();
    }
    return Promise.resolve();
  }

  /** Closes the stream gracefully and discards unread data. If a write is pending, resets the stream instead. */
  end(): void {
    if (this.#isWriting) return this.close();
    this.closeWrite();
    this.#close();
  }

  /** Resets the stream, unless both sides have closed it. */
  close(): void {
    if (!this.#failure && !this.#isOver) this.carrier.sendReset(this);
    this.#close();
  }

  /** Handles data that the peer has sent. */
  receive(bytes: Uint8Array): void {
    const pending = this.#pending;
    if (!pending) return this.#unread.push(bytes);
    this.#pending = undefined;
    const { into } = pending;
    const count = Math.min(bytes.length, into.length);
    if (count === bytes.length) {
      into.set(bytes);
    } else {
      into.set(bytes.subarray(0, count));
      this.#unread.push(bytes.subarray(count));
    }
    this.carrier.consumed(this, count, count === bytes.length);
    pending.resolve(count);
  }

  /** Handles the peer's half-close. */
  receiveEnd(): void {
    this.#isEnded = true;
    this.#pending?.resolve(null);
    this.#pending = undefined;
    this.#letGoWhenOver();
  }

  /** Handles a window update from the peer, which allows this stream to send `bytes` more bytes. */
  widen(bytes: number): void {
    this.#sendWindow += bytes;
    this.#wake();
  }

  /**
   * Fails this stream with `error`, because the peer has reset it or the session that carries it has ended.
   */
  break(error: Error): void {
    this.#fail(error);
  }

  /**
   * Whether the stream is finished in both directions: each side has closed its sending half, and no write is
   * pending.
   */
  get #isOver(): boolean {
    return this.#isEnded && this.#isWriteClosed && !this.#isWriting;
  }

  #close(): void {
    this.#isClosed = true;
    this.#unread.clear();
    this.#fail(new Deno.errors.BadResource("the stream has been closed"));
  }

  /** Fails the stream. Keeps the first error if it has already failed. */
  #fail(error: Error): void {
    this.#failure ??= error;
    this.#pending?.reject(this.#failure);
    this.#pending = undefined;
    this.#wake();
    this.#letGoWhenOver();
  }

  /**
   * Removes the stream from the session once the stream is closed and all received data was read. Until then,
   * the stream's flow-control window counts toward the worker's memory budget for windows.
   */
  #letGoWhenOver(): void {
    if (this.#unread.length > 0 || !(this.#failure || this.#isOver)) return;
    this.state.window.close();
    this.carrier.forget(this);
  }

  #wake(): void {
    this.#changed?.resolve();
    this.#changed = undefined;
  }

  #send(bytes: Uint8Array): number {
    const count = this.#sendWindow > 0 ? this.carrier.sendData(this, bytes, this.#sendWindow) : 0;
    this.#sendWindow -= count;
    return count;
  }

  async #sendRest(bytes: Uint8Array, sent: number): Promise<number> {
    this.#isWriting = true;
    for (let at = sent; at < bytes.length;) {
      const count = this.#send(bytes.subarray(at));
      at += count;
      // Yield between parts, so that other streams get a turn to write. If nothing could be sent, wait for
      // free space in the send window or buffer.
      if (at < bytes.length) await (count > 0 ? undefined : this.#changedOrDrained());
      if (this.#failure) throw this.#failure;
    }
    this.#isWriting = false;
    if (this.#isWriteClosed) this.#sendEnd();
    return bytes.length;
  }

  #changedOrDrained(): Promise<void> {
    const { promise } = this.#changed ??= Promise.withResolvers();
    return this.#sendWindow === 0 ? promise : Promise.race([promise, this.carrier.drained()]);
  }

  #sendEnd(): void {
    this.carrier.sendEnd(this);
    this.#letGoWhenOver();
  }

  #take(into: Uint8Array): number {
    const count = this.#unread.shift(into);
    if (this.#isEnded || this.#failure) this.#letGoWhenOver();
    else this.carrier.consumed(this, count, this.#unread.length === 0);
    return count;
  }
}

/** Queue of received bytes in pooled buffers. A buffer is filled completely before the next one is taken. */
export class ByteQueue {
  /** Number of queued bytes. */
  length = 0;
  readonly #buffers: Uint8Array<ArrayBuffer>[] = [];
  /** Read position in the first buffer. */
  #start = 0;
  /** Write position in the last buffer. */
  #end = 0;

  constructor(private readonly pool: Pick<BufferPool, "takeSmall" | "give">) {}

  /** Appends a copy of `bytes`. */
  push(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length;) {
      let last = this.#buffers.at(-1);
      if (last === undefined || this.#end === last.length) {
        this.#buffers.push(last = this.pool.takeSmall());
        this.#end = 0;
      }
      const count = Math.min(bytes.length - at, last.length - this.#end);
      last.set(count === bytes.length ? bytes : bytes.subarray(at, at + count), this.#end);
      this.#end += count;
      at += count;
    }
    this.length += bytes.length;
  }

  /** Dequeues as many bytes as fit into the given buffer. Returns the number of bytes copied. */
  shift(into: Uint8Array): number {
    let moved = 0;
    while (moved < into.length && this.length > 0) {
      const first = elementAt(this.#buffers, 0);
      const end = this.#buffers.length === 1 ? this.#end : first.length;
      const count = Math.min(end - this.#start, into.length - moved);
      into.set(first.subarray(this.#start, this.#start + count), moved);
      moved += count;
      this.length -= count;
      this.#start += count;
      if (this.#start === end) this.#drop();
    }
    return moved;
  }

  clear(): void {
    while (this.#buffers.length > 0) this.#drop();
    this.length = 0;
  }

  #drop(): void {
    this.pool.give(this.#buffers.shift()!);
    this.#start = 0;
  }
}
