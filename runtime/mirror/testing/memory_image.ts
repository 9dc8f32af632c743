import { Buffer } from "node:buffer";
import { BLOCK_BYTES, type BlockRange, TRAILER_BYTES } from "../contract.ts";
import { type BlockImage, blockOf, checkSize, checksum, holeChecksums } from "../image.ts";
import { decodeStamp, encodeStamp, type Stamp, STAMP_BYTES } from "../stamp.ts";

const HOLE = new Uint8Array(BLOCK_BYTES);

/** A sparse image in memory. Like a real one, it ends with its stamp. */
export class MemoryImage implements BlockImage {
  #sizeBytes: number;
  /** Contents by block number. A block is replaced, never modified. */
  #blocks = new Map<number, Uint8Array>();

  constructor(sizeBytes: number) {
    checkSize(sizeBytes);
    this.#sizeBytes = sizeBytes;
  }

  get layout(): { sizeBytes: number; hasTrailer: boolean } {
    return { sizeBytes: this.#sizeBytes, hasTrailer: this.#stamp !== undefined };
  }

  /** Room for the files. */
  get capacityBytes(): number {
    return this.#sizeBytes - (this.#stamp === undefined ? 0 : TRAILER_BYTES);
  }

  get allocatedBytes(): number {
    return this.#blocks.size * BLOCK_BYTES;
  }

  clone(): MemoryImage {
    const clone = new MemoryImage(this.#sizeBytes);
    clone.#blocks = new Map(this.#blocks);
    return clone;
  }

  sizeBytes = () => Promise.resolve(this.#sizeBytes);

  dataBlocks = () => Promise.resolve(this.#lastBlock + Number(this.#stamp === undefined));

  stamp = () => Promise.resolve(this.#stamp);

  setStamp(stamp: Stamp, sizeBytes = this.#sizeBytes): Promise<void> {
    this.resize(sizeBytes, { hasTrailer: true });
    return this.write([this.#lastBlock], Buffer.from(encodeStamp(stamp).padStart(BLOCK_BYTES, "\0")));
  }

  /** Sets the size. With `hasTrailer`, a stamp is copied to the new end. Throws `invalid`. */
  resize(sizeBytes: number, { hasTrailer = false }): void {
    checkSize(sizeBytes);
    const end = hasTrailer && this.#stamp && this.#blocks.get(this.#lastBlock);
    this.#sizeBytes = sizeBytes;
    for (const block of this.#blocks.keys()) if (block > this.#lastBlock) this.#blocks.delete(block);
    if (end) this.#blocks.set(this.#lastBlock, end);
  }

  read(blocks: readonly number[]): Promise<Buffer> {
    return Promise.resolve(Buffer.concat(blocks.map((block) => this.#blocks.get(block) ?? HOLE)));
  }

  write(blocks: readonly number[], data: Uint8Array): Promise<void> {
    blocks.forEach((block, index) => this.#blocks.set(block, new Uint8Array(blockOf(data, index))));
    return Promise.resolve();
  }

  checksums({ first, count }: BlockRange): Promise<Uint8Array> {
    const written = [...this.#blocks].filter(([block]) => block >= first && block < first + count);
    const sums = holeChecksums(written.length === 0 ? 0 : count);
    for (const [block, data] of written) sums.set(checksum(data), (block - first) * sums.length / count);
    return Promise.resolve(sums);
  }

  get #lastBlock(): number {
    return this.#sizeBytes / BLOCK_BYTES - 1;
  }

  get #stamp(): Stamp | undefined {
    return decodeStamp(new TextDecoder().decode(this.#blocks.get(this.#lastBlock)?.subarray(-STAMP_BYTES)));
  }
}
