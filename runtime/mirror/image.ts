import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { constants } from "node:fs";
import { type FileHandle, open } from "node:fs/promises";
import { dirname } from "node:path";
import { BYTES_PER_INODE, formatSize } from "../disk_level.ts";
import { RuntimeError } from "../lib/errors.ts";
import { exists, removeAll, syncDirectory, syncFile } from "../lib/files.ts";
import { writeAll } from "../lib/streams.ts";
import { run } from "./context.ts";
import {
  BLOCK_BYTES,
  type BlockRange,
  MAX_COPY_BYTES,
  MAX_WRITE_BLOCKS,
  MIN_COPY_BYTES,
  TRAILER_BYTES,
} from "./contract.ts";
import { decodeStamp, encodeStamp, type MountIdentity, type Stamp, STAMP_BYTES } from "./stamp.ts";
import type { SystemCalls } from "./system_calls.ts";

/** A new image reads as zeros, so mke2fs need not write the inode tables and the journal. */
const FORMAT =
  `-q -F -t ext4 -b 4096 -I 256 -i ${BYTES_PER_INODE} -m 0 -E lazy_itable_init=1,lazy_journal_init=1`;
const CHECKSUM_BYTES = 32;
/** Position of `s_blocks_count_lo` in an image; see the kernel's Documentation/filesystems/ext4/super.rst. */
const BLOCK_COUNT_OFFSET = 1_028;

/** What a catch-up or a comparison needs of an image. */
export type BlockImage = Pick<
  Image,
  "sizeBytes" | "dataBlocks" | "stamp" | "setStamp" | "read" | "write" | "checksums"
>;

/** The sparse file of a copy. The agent and the daemons see each other's writes through the page cache. */
export class Image {
  readonly #calls: SystemCalls;

  /** `path` changes when the volume's directory is renamed. */
  constructor(public path: string, calls: SystemCalls) {
    this.#calls = calls;
  }

  /** QEMU's description of the file, as the node `disk`. Without a lock, because a back end starts before its predecessor ends. */
  get blockdev(): object {
    return { driver: "file", "node-name": "disk", filename: this.path, locking: "off" };
  }

  /** Creates the file atomically and durably. Throws `invalid` and `already-exists`. */
  async create({ sizeBytes, isBlank = false }: { sizeBytes: number; isBlank?: boolean }): Promise<void> {
    checkSize(sizeBytes);
    if (await exists(this.path)) {
      throw new RuntimeError("already-exists", `Cannot create "${this.path}": it exists already`);
    }
    const draft = `${this.path}.new`;
    try {
      await Deno.writeFile(draft, new Uint8Array(), { mode: 0o600 });
      await Deno.truncate(draft, sizeBytes);
      if (!isBlank) await run(["mke2fs", ...FORMAT.split(" "), draft]);
      await syncFile(draft);
      await Deno.rename(draft, this.path);
    } finally {
      await removeAll(draft);
    }
    await syncDirectory(dirname(this.path));
  }

  async sizeBytes(): Promise<number> {
    return (await Deno.stat(this.path)).size;
  }

  /** Returns the size, and whether that includes a trailer. */
  async layout(): Promise<{ sizeBytes: number; hasTrailer: boolean }> {
    const { sizeBytes, stamp } = await this.#readEnd();
    return { sizeBytes, hasTrailer: stamp !== undefined };
  }

  /** Returns the room for the file system, bytes. */
  async capacityBytes(): Promise<number> {
    const { sizeBytes, hasTrailer } = await this.layout();
    return sizeBytes - (hasTrailer ? TRAILER_BYTES : 0);
  }

  /** Returns the number of blocks that are compared and copied: all but the one with the stamp, which is written last. */
  async dataBlocks(): Promise<number> {
    const { sizeBytes, hasTrailer } = await this.layout();
    return sizeBytes / BLOCK_BYTES - Number(hasTrailer);
  }

  /** Returns the stamp; undefined if the image has no trailer. */
  async stamp(): Promise<Stamp | undefined> {
    return (await this.#readEnd()).stamp;
  }

  /** Appends a trailer to an unmounted image that has none, unless a damaged superblock claims more space than the image has. */
  async addTrailer(mount: MountIdentity): Promise<void> {
    const { sizeBytes, hasTrailer } = await this.layout();
    await using file = await open(this.path);
    if (!hasTrailer && await superblockSize(file) <= sizeBytes) {
      await this.setStamp({ ...mount, counter: 0, atMs: Date.now() }, sizeBytes + TRAILER_BYTES);
    }
  }

  /** Makes the image end with a stamp at `sizeBytes`, durably. The write itself enlarges the file, so no crash leaves it without a stamp. */
  async setStamp(stamp: Stamp, sizeBytes: number): Promise<void> {
    checkSize(sizeBytes);
    await using file = await open(this.path, "r+");
    await file.write(encodeStamp(stamp), sizeBytes - STAMP_BYTES);
    await file.datasync();
    await this.resize(sizeBytes);
  }

  /** Changes the room for the file system. Throws `invalid`. */
  async setCapacity(capacityBytes: number): Promise<void> {
    const { hasTrailer } = await this.layout();
    await this.resize(capacityBytes + (hasTrailer ? TRAILER_BYTES : 0), { hasTrailer });
  }

  /** Sets the size, and syncs the file. With `hasTrailer`, a stamp moves to the new end. Throws `invalid`. */
  async resize(sizeBytes: number, { hasTrailer = false } = {}): Promise<void> {
    checkSize(sizeBytes);
    const stamp = hasTrailer && sizeBytes !== await this.sizeBytes() ? await this.stamp() : undefined;
    if (stamp !== undefined) return await this.setStamp(stamp, sizeBytes);
    if (sizeBytes !== await this.sizeBytes()) await Deno.truncate(this.path, sizeBytes);
    await syncFile(this.path);
  }

  /** Returns the contents of blocks, concatenated. */
  async read(blocks: readonly number[]): Promise<Uint8Array> {
    using file = await Deno.open(this.path);
    const data = new Uint8Array(blocks.length * BLOCK_BYTES);
    for (const [index, block] of blocks.entries()) {
      file.seekSync(block * BLOCK_BYTES, Deno.SeekMode.Start);
      if (await file.read(blockOf(data, index)) !== BLOCK_BYTES) {
        throw new RuntimeError("failed", `Cannot read "${this.path}": block ${block} is incomplete`);
      }
    }
    return data;
  }

  /** Writes a zero to the first sector, which ext4 leaves empty for a boot loader. Waits for the disk, but syncs no other page. */
  async probe(): Promise<void> {
    await using file = await open(this.path, constants.O_WRONLY | constants.O_DSYNC);
    await this.#calls.write(file.fd, new Uint8Array(1));
  }

  /** Writes blocks durably. */
  async write(blocks: readonly number[], data: Uint8Array): Promise<void> {
    using file = await Deno.open(this.path, { write: true });
    for (const [index, block] of blocks.entries()) {
      file.seekSync(block * BLOCK_BYTES, Deno.SeekMode.Start);
      await writeAll(file, blockOf(data, index));
    }
    await file.syncData();
  }

  /** Returns the checksums of blocks, concatenated; nothing for a hole. Reads the disk, whose faults the page cache would hide. */
  async checksums({ first, count }: BlockRange): Promise<Uint8Array> {
    await using file = await open(this.path);
    const part = { offset: first * BLOCK_BYTES, bytes: count * BLOCK_BYTES };
    const nextData = (block: number) =>
      Math.floor(this.#calls.nextData(file.fd, block * BLOCK_BYTES) / BLOCK_BYTES);
    const end = first + count;
    if (nextData(first) >= end) return new Uint8Array();
    const sums = holeChecksums(count);
    await this.#calls.uncache(file.fd, part);
    for (let block = nextData(first); block < end; block = nextData(block + MAX_WRITE_BLOCKS)) {
      const blocks = blocksOf({ first: block, count: Math.min(MAX_WRITE_BLOCKS, end - block) });
      const data = await this.read(blocks);
      blocks.forEach((each, index) =>
        sums.set(checksum(blockOf(data, index)), (each - first) * CHECKSUM_BYTES)
      );
    }
    await this.#calls.uncache(file.fd, part);
    return sums;
  }

  async #readEnd(): Promise<{ sizeBytes: number; stamp?: Stamp }> {
    await using file = await open(this.path);
    const { size: sizeBytes } = await file.stat();
    // In an image of version 0.1.0 the file system reaches the end. The last sector is then workload data, even if it looks like a stamp.
    if (await superblockSize(file) > sizeBytes - TRAILER_BYTES) return { sizeBytes };
    const sector = Buffer.alloc(STAMP_BYTES);
    await file.read(sector, 0, STAMP_BYTES, sizeBytes - STAMP_BYTES);
    return { sizeBytes, stamp: decodeStamp(sector.toString("latin1")) };
  }
}

/** Returns the size of the file system by its superblock, bytes; zero in a blank image. A copy has fewer than 2^32 blocks of 4 KiB. */
async function superblockSize(file: FileHandle): Promise<number> {
  const count = Buffer.alloc(4);
  await file.read(count, 0, count.length, BLOCK_COUNT_OFFSET);
  return 4_096 * count.readUInt32LE();
}

/** Returns the blocks of a range in which two results of {@linkcode Image.checksums} differ. */
export function differingBlocks(range: BlockRange, results: readonly [Uint8Array, Uint8Array]): number[] {
  if (Buffer.compare(...results) === 0) return [];
  const [ours, theirs] = results.map((sums) => sums.length === 0 ? holeChecksums(range.count) : sums);
  const at = (sums: Uint8Array, index: number) =>
    sums.subarray(index * CHECKSUM_BYTES, (index + 1) * CHECKSUM_BYTES);
  return blocksOf(range).filter((_, index) => Buffer.compare(at(ours, index), at(theirs, index)) !== 0);
}

/** Throws `invalid` unless a copy can have this size. */
export function checkSize(sizeBytes: number): void {
  if (
    sizeBytes >= MIN_COPY_BYTES && sizeBytes <= MAX_COPY_BYTES + TRAILER_BYTES && sizeBytes % 2 ** 20 === 0
  ) return;
  throw new RuntimeError(
    "invalid",
    `Cannot use size "${sizeBytes}": it must be a multiple of 1 MiB, from ${formatSize(MIN_COPY_BYTES)} to ${
      formatSize(MAX_COPY_BYTES)
    }`,
  );
}

/** Returns the numbers of the blocks in a range. */
export function blocksOf({ first, count }: BlockRange): number[] {
  return Array.from({ length: count }, (_, index) => first + index);
}

/** Returns a view of one of several concatenated blocks. */
export function blockOf(data: Uint8Array, index: number): Uint8Array {
  return data.subarray(index * BLOCK_BYTES, (index + 1) * BLOCK_BYTES);
}

/** Returns the concatenated checksums of `count` blocks of zeros. */
export function holeChecksums(count: number): Uint8Array {
  return Buffer.alloc(count * CHECKSUM_BYTES, checksum(new Uint8Array(BLOCK_BYTES)));
}

/** Returns the SHA-256 of a block. */
export function checksum(block: Uint8Array): Uint8Array {
  return createHash("sha256").update(block).digest();
}
