import type { WriteHalf } from "../../io/conn.ts";
import { writeAll } from "../../io/sink.ts";
import { type FrameHeader, HEADER_BYTES, writeHeader } from "./frames.ts";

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

  /** Number of data bytes that fit into the next frame; zero or negative if there is no room. */
  get room(): number {
    return MAX_HELD_BYTES - HEADER_BYTES - this.#filled;
  }

  /** Whether all frames were written to the connection. */
  get isQuiet(): boolean {
    return !this.#isFlushing;
  }

  /** Resolves once the send buffer has room again or the connection has failed. */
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
