import { type BufferPool, LARGE_BUFFER_BYTES } from "./buffers.ts";
import { type Conn, isSecure } from "./conn.ts";
import { CR } from "../http1/bytes.ts";
import { lineBreak } from "../http1/fields.ts";
import { findHeadEnd, findResponseHeadEnd, HEAD_INCOMPLETE } from "../http1/head.ts";
import { HttpError } from "../http_error.ts";

const NOTHING = new Uint8Array(0);
/** Maximum payload of a TLS record (RFC 8446 §5.1), bytes. */
const MAX_RECORD_BYTES = 16 * 1024;
/** Number of microtask turns to wait for a read. If data is already available, the read completes in fewer turns. */
const READY_TURNS = 8;

/**
 * The buffered reader of a connection. It is the only reader; all other code keeps just the connection's
 * `WriteHalf`. The unread bytes are `buffer[start, end)`. At most one read is pending.
 *
 * `end` grows only in {@linkcode Source.fill} and {@linkcode Source.fillReady}, which the caller must await.
 * The unread bytes stay the same across any other `await`, so the caller can neither skip unseen bytes nor
 * wait for bytes that are already buffered. For a read that is not awaited to completion, use {@linkcode
 * Source.readAhead}.
 */
export class Source {
  buffer: Uint8Array<ArrayBuffer>;
  start = 0;
  end = 0;
  ended = false;
  /** Whether the connection uses TLS, in which case each read returns at most one TLS record. */
  readonly #isSecure: boolean;
  #failure?: { error: unknown };
  #pending?: Promise<number>;
  /**
   * Whether a call of {@linkcode Source.fill} is currently waiting for the pending read from the connection.
   */
  #isAwaited = false;
  /** Number of bytes after `end` that were read ahead. No read is pending while there are any. */
  #ahead = 0;
  #released = false;

  /**
   * `reads` selects whether {@linkcode Source.head} reads request or response heads. Only lines of response heads may end with a
   * bare LF.
   */
  constructor(
    private readonly conn: Conn,
    private readonly pool: BufferPool,
    private readonly reads: "requests" | "responses" = "requests",
  ) {
    this.buffer = pool.takeSmall();
    this.#isSecure = isSecure(conn);
  }

  get buffered(): number {
    return this.end - this.start;
  }

  /** Whether any received bytes are unconsumed, including bytes from {@linkcode Source.readAhead}. */
  get hasUnread(): boolean {
    return this.end + this.#ahead > this.start;
  }

  get isReading(): boolean {
    return this.#pending !== undefined;
  }

  /**
   * Reads once from the connection, and appends the bytes to the unread data. Resolves with the number of
   * bytes added, which is 0 at the end of the stream or if the buffer is full.
   */
  fill(): Promise<number> {
    if (this.#ahead > 0) return Promise.resolve(this.#takeAhead());
    const read = this.#pending ?? this.#read();
    this.#isAwaited = this.#pending !== undefined;
    return read;
  }

  /**
   * Starts a read whose bytes are held back until the next {@linkcode Source.fill}, for example to detect a
   * disconnect. Settles as soon as `fill` would not have to wait.
   */
  readAhead(): Promise<unknown> {
    return this.#ahead > 0 ? Promise.resolve() : this.#pending ?? this.#read();
  }

  #read(): Promise<number> {
    if (this.#released) return Promise.reject(new Deno.errors.BadResource("the buffer has been given back"));
    if (this.#failure) return Promise.reject(this.#failure.error);
    if (this.start === this.end) this.start = this.end = 0;
    else if (this.end === this.buffer.length) this.#compact();
    if (this.ended || this.end === this.buffer.length) return Promise.resolve(0);
    const room = this.end === 0 ? this.buffer : this.buffer.subarray(this.end);
    return this.#pending = this.conn.read(room).then(this.#onRead, this.#onReadFailed);
  }

  #takeAhead(): number {
    const count = this.#ahead;
    this.#ahead = 0;
    this.end += count;
    return count;
  }

  readonly #onRead = (count: number | null): number => {
    if (count === null) this.ended = true;
    else if (this.#isAwaited) this.end += count;
    else this.#ahead = count;
    this.#readEnded();
    return count ?? 0;
  };

  readonly #onReadFailed = (error: unknown): never => {
    this.#failure = { error };
    this.#readEnded();
    throw error;
  };

  /**
   * Reads further TLS records that are already available, so that a body is not forwarded one record at a time. Call it after
   * {@linkcode Source.fill}. Has no effect without TLS. A read may be pending afterwards.
   */
  fillReady(): Promise<void> | undefined {
    return this.#isSecure && this.buffer.length - this.end >= MAX_RECORD_BYTES
      ? this.#fillReady()
      : undefined;
  }

  async #fillReady(): Promise<void> {
    while (!this.ended && !this.#failure && this.buffer.length - this.end >= MAX_RECORD_BYTES) {
      let isDone = false;
      const done = () => void (isDone = true);
      this.readAhead().then(done, done); // Ignore a failure here. The next `fill` reports it.
      // Wait a few microtasks for the read. If data is already available, the read completes within them,
      // without a turn of the event loop.
      for (let turn = 0; turn < READY_TURNS && !isDone; turn++) await undefined;
      if (!isDone) return;
      this.#takeAhead();
    }
  }

  #readEnded(): void {
    this.#pending = undefined;
    this.#isAwaited = false;
    if (this.#released) this.#give();
  }

  #give(): void {
    this.pool.give(this.buffer);
    this.buffer = NOTHING;
    this.start = this.end = this.#ahead = 0;
  }

  /**
   * Reads until a complete request or response head is buffered. Returns the offset after the head, or -1 if
   * the stream ends before the first byte. Throws {@linkcode HttpError} 431 for a head longer than
   * `maxBytes`, and 400 for a truncated head.
   */
  head(maxBytes: number, onFirstByte?: () => void): number | Promise<number> {
    if (this.start === this.end) return this.#readHead(maxBytes, onFirstByte);
    onFirstByte?.();
    const headEnd = this.#findHead(0, maxBytes);
    return headEnd === HEAD_INCOMPLETE ? this.#readHead(maxBytes) : headEnd;
  }

  async #readHead(maxBytes: number, onFirstByte?: () => void): Promise<number> {
    for (;;) {
      const scanned = this.buffered;
      if (!this.isReading && this.start === 0 && this.end === this.buffer.length) {
        this.resize(this.buffer.length * 2);
      }
      const added = await this.fill();
      if (added === 0 && this.ended) {
        if (scanned === 0) return -1;
        throw new HttpError(400, "the connection ended within the headers");
      }
      if (scanned === 0) onFirstByte?.();
      const headEnd = this.#findHead(scanned, maxBytes);
      if (headEnd !== HEAD_INCOMPLETE) return headEnd;
    }
  }

  /** Skips an empty line before a request: CRLF, or a bare LF as sent by `echo … | nc`. */
  async skipEmptyLine(): Promise<void> {
    if (this.buffered === 1 && this.buffer[this.start] === CR) await this.fill();
    if (this.buffered > 0) this.start += Math.min(lineBreak(this.buffer, this.start), this.buffered);
  }

  /** Searches the unread bytes for the end of a head. Skips the first `scanned` bytes, which an earlier call has searched. */
  #findHead(scanned: number, maxBytes: number): number {
    const find = this.reads === "requests" ? findHeadEnd : findResponseHeadEnd;
    const headEnd = find(this.buffer, this.start, this.start + scanned, this.end);
    const bytes = (headEnd === HEAD_INCOMPLETE ? this.end : headEnd) - this.start;
    if (bytes > maxBytes) throw new HttpError(431, `the headers are longer than ${maxBytes} bytes`);
    return headEnd;
  }

  /**
   * Reads and discards data until the stream ends or `goesOn` returns false. `goesOn` receives the number of bytes discarded so
   * far.
   */
  async discard(goesOn: (bytes: number) => boolean): Promise<void> {
    let bytes = 0;
    while (!this.ended && goesOn(bytes)) {
      this.start = this.end;
      bytes += await this.fill();
    }
  }

  /**
   * Switches to a buffer of this size. Does nothing while a read is pending, or if the unread data would not
   * fit.
   */
  resize(bytes: number): void {
    const received = this.buffered + this.#ahead;
    if (this.#pending || this.#released || bytes === this.buffer.length || received > bytes) return;
    const old = this.buffer;
    const next = bytes < old.length ? this.pool.takeSmall() : this.#larger(bytes);
    if (received > 0) next.set(old.subarray(this.start, this.start + received));
    this.end -= this.start;
    this.start = 0;
    this.buffer = next;
    this.pool.give(old);
  }

  /** Prepends bytes to the unread data. The total must fit into a large buffer. Throws if a read is pending. */
  unread(bytes: Uint8Array): void {
    if (this.#pending) throw new Error("Cannot prepend bytes: a pending read would overwrite them");
    this.#takeAhead();
    const rest = this.buffer.slice(this.start, this.end);
    this.start = this.end = 0;
    if (bytes.length + rest.length > this.buffer.length) this.resize(LARGE_BUFFER_BYTES);
    this.buffer.set(bytes);
    this.buffer.set(rest, bytes.length);
    this.end = bytes.length + rest.length;
  }

  /**
   * Returns the buffer to the pool, after the pending read if there is one. The pool then gives the buffer to another connection.
   * Unread bytes are dropped, and further reads reject. Call this only if no other code still uses the buffer; otherwise leave it to the garbage collector.
   */
  release(): void {
    if (this.#released) return;
    this.#released = true;
    if (!this.#pending) this.#give();
  }

  #larger(bytes: number): Uint8Array<ArrayBuffer> {
    const large = this.pool.takeLarge();
    if (bytes === large.length) return large;
    this.pool.give(large);
    return new Uint8Array(bytes);
  }

  #compact(): void {
    if (this.start === 0) return;
    this.buffer.copyWithin(0, this.start, this.end);
    this.end -= this.start;
    this.start = 0;
  }
}
