/** Number of transferred bytes after which their buffers are freed. */
const COLLECTION_BYTES = 2 << 20;

/**
 * Frees the buffers of a transfer early, by collecting only the young generation. It does nothing without
 * V8's flag `--expose-gc`, which the executable sets.
 *
 * Each chunk of a transfer leaves several dead buffers behind. V8 15 counts them towards the limit of the whole
 * heap, and reaches that limit before they cause a collection of the young generation. It then marks all of an
 * agent's objects for every few megabytes, which takes longer than the transfer itself. Remove when a profile of
 * `hypercore cp` shows no full collections without this class.
 */
export class SpentBuffers {
  #bytes = 0;

  /** Counts bytes that were received or sent. */
  add(bytes: number): void {
    this.#bytes += bytes;
    if (this.#bytes < COLLECTION_BYTES) return;
    this.#bytes = 0;
    (globalThis as { gc?(options: { type: "minor" }): void }).gc?.({ type: "minor" });
  }
}
