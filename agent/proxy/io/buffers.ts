/**
 * Size of the buffer that each open connection holds, bytes. Most messages fit into it and take a single read. The kernel allocates
 * only the memory pages that are used.
 */
export const SMALL_BUFFER_BYTES = 32 * 1024;
/** Size of a buffer for streaming a body, bytes; held only during the transfer. */
export const LARGE_BUFFER_BYTES = 256 * 1024;

/** Maximum number of free small buffers in the pool. Further buffers are left to the garbage collector. */
export const MAX_FREE_SMALL = 512;
/** Maximum number of free large buffers in the pool. Further buffers are left to the garbage collector. */
export const MAX_FREE_LARGE = 32;

/**
 * Pool of buffers in two sizes. It limits only the number of free buffers. The number in use is limited by the maximum number of
 * connections.
 */
export class BufferPool {
  readonly #small: Uint8Array<ArrayBuffer>[] = [];
  readonly #large: Uint8Array<ArrayBuffer>[] = [];

  takeSmall(): Uint8Array<ArrayBuffer> {
    return this.#small.pop() ?? new Uint8Array(SMALL_BUFFER_BYTES);
  }

  takeLarge(): Uint8Array<ArrayBuffer> {
    return this.#large.pop() ?? new Uint8Array(LARGE_BUFFER_BYTES);
  }

  /**
   * Returns a buffer to the pool. The caller must not use it any more, and no read into it may be pending. If the pool is full or
   * has no buffers of this size, the buffer is left to the garbage collector.
   */
  give(buffer: Uint8Array<ArrayBuffer>): void {
    if (buffer.length === SMALL_BUFFER_BYTES) {
      if (this.#small.length < MAX_FREE_SMALL) this.#small.push(buffer);
    } else if (buffer.length === LARGE_BUFFER_BYTES && this.#large.length < MAX_FREE_LARGE) {
      this.#large.push(buffer);
    }
  }
}
