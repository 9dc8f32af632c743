import { Buffer } from "node:buffer";
import { BLOCK_BYTES, type BlockRange, MAX_LISTED_BLOCKS, TRAILER_BYTES } from "../contract.ts";
import { type BlockImage, blockOf, checkSize, checksum, holeChecksums } from "../image.ts";
import { decodeStamp, encodeStamp, type Stamp, STAMP_BYTES } from "../stamp.ts";

const HOLE = new Uint8Array(BLOCK_BYTES);

/** A sparse disk image in memory. Like a real one, it ends with the version stamp of its data. */
export class MemoryImage implements BlockImage {
  /** Whether mirrored writes block, as on a hanging disk. Reads still succeed. */
  isFrozen = false;
  /** Simulates the error flag in the superblock, which the next mount clears. */
  hasErrors = false;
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

  /** Capacity that is available for files, in bytes. */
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

  /** Returns the blocks that were written since `earlier` was cloned, in order. */
  writtenSince(earlier: MemoryImage): number[] {
    return [...new Set([...this.#blocks.keys(), ...earlier.#blocks.keys()])].sort((a, b) => a - b)
      .filter((block) => this.#blocks.get(block) !== earlier.#blocks.get(block));
  }

  sizeBytes = () => Promise.resolve(this.#sizeBytes);

  dataBlocks = () => Promise.resolve(this.#lastBlock + Number(this.#stamp === undefined));

  stamp = () => Promise.resolve(this.#stamp);

  setStamp(stamp: Stamp, sizeBytes = this.#sizeBytes): Promise<void> {
    this.resize(sizeBytes, { hasTrailer: true });
    return this.write([this.#lastBlock], Buffer.from(encodeStamp(stamp).padStart(BLOCK_BYTES, "\0")));
  }

  /**
   * Resizes the simulated disk image. With `hasTrailer`, the version stamp in the last block is copied to the
   * new last block. Throws `invalid`.
   */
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
    for (const [index, block] of blocks.entries()) {
      if (Buffer.compare(blockOf(data, index), HOLE) === 0) this.#blocks.delete(block);
      else this.#blocks.set(block, new Uint8Array(blockOf(data, index)));
    }
    return Promise.resolve();
  }

  /** Copies a block from another image. */
  copyBlock(source: MemoryImage, block: number): void {
    void this.write([block], source.#blocks.get(block) ?? HOLE);
  }

  listData(ranges: readonly BlockRange[]): Promise<number[]> {
    return Promise.resolve(this.#dataIn(ranges).slice(0, MAX_LISTED_BLOCKS));
  }

  checksums(blocks: readonly number[]): Promise<Uint8Array> {
    const sums = holeChecksums(blocks.some((block) => this.#blocks.has(block)) ? blocks.length : 0);
    for (const [index, block] of blocks.entries()) {
      const data = this.#blocks.get(block);
      if (data !== undefined) sums.set(checksum(data), index * sums.length / blocks.length);
    }
    return Promise.resolve(sums);
  }

  #dataIn(ranges: readonly BlockRange[]): number[] {
    return [...this.#blocks.keys()].sort((a, b) => a - b)
      .filter((block) => ranges.some(({ first, count }) => block >= first && block < first + count));
  }

  get #lastBlock(): number {
    return this.#sizeBytes / BLOCK_BYTES - 1;
  }

  get #stamp(): Stamp | undefined {
    return decodeStamp(new TextDecoder().decode(this.#blocks.get(this.#lastBlock)?.subarray(-STAMP_BYTES)));
  }
}
