import type { BufferPool } from "../../io/buffers.ts";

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

  /** Dequeues as many bytes as fit into the given buffer. Returns their number. */
  shift(into: Uint8Array): number {
    let moved = 0;
    while (moved < into.length && this.length > 0) {
      const [first] = this.#buffers;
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
