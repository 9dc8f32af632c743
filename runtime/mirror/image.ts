import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { constants } from "node:fs";
import { type FileHandle, open, statfs } from "node:fs/promises";
import { dirname } from "node:path";
import { BYTES_PER_INODE, EXT4_FEATURES, formatSize } from "../kernel/disk_level.ts";
import { allDone, nextTurn } from "../lib/async.ts";
import { cannot } from "../lib/errors.ts";
import { exists, removeAll, syncDirectory, syncFile } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import { endOf, rangesOf } from "./resync/block_ranges.ts";
import { run } from "./context.ts";
import {
  BLOCK_BYTES,
  type BlockCopy,
  type BlockRange,
  MAX_COPY_BYTES,
  MAX_LISTED_BLOCKS,
  MIN_COPY_BYTES,
  TRAILER_BYTES,
} from "./contract.ts";
import { flagForJournaling } from "./exempt_directories.ts";
import { decodeStamp, encodeStamp, type MountIdentity, type Stamp, STAMP_BYTES } from "./stamp.ts";
import type { SystemCalls } from "./system_calls.ts";

/** Size of an inode, in bytes. The file system does not count inodes as used space. */
export const INODE_BYTES = 256;
/**
 * Arguments for mke2fs. A new image reads as zeros, so mke2fs need not write the inode tables and the
 * journal.
 */
const FORMAT = `-q -F -t ext4 -b 4096 -I ${INODE_BYTES} -i ${BYTES_PER_INODE} -m 0 -O ${EXT4_FEATURES} ` +
  "-E lazy_itable_init=1,lazy_journal_init=1";
/**
 * Additional mke2fs arguments for images of at least {@linkcode LARGE_BYTES}, which keep a new sparse image
 * small. By default, the journal would take up to 1 GiB, and there would be a metadata block every 2 GiB,
 * which each new mirror would have to receive.
 */
const LARGE_FORMAT = "-J size=64 -G 256";
const LARGE_BYTES = 16 * 2 ** 30;
const CHECKSUM_BYTES = 32;
const ZEROS = new Uint8Array(BLOCK_BYTES);
/** Number of read requests that one call sends to the disk at a time. */
const QUEUE_DEPTH = 4;
/** Maximum number of blocks that are read from a disk image at once. */
const READ_BLOCKS = 16;
/** Time after which a search for data blocks yields to the event loop, in milliseconds. */
const SLICE_MS = 2;
/** Position of `s_blocks_count_lo` in an image; see the kernel's Documentation/filesystems/ext4/super.rst. */
const BLOCK_COUNT_OFFSET = 1_028;
/**
 * Magic number by which statfs(2) identifies FUSE. Disk images on FUSE cannot be made synchronous: the FUSE
 * daemon may accept `chattr +S` while the kernel keeps caching writes.
 */
const FUSE_SUPER_MAGIC = 0x6573_5546;

/** The methods of an image that a resync or a comparison needs. */
export type BlockImage = Pick<
  Image,
  "sizeBytes" | "dataBlocks" | "stamp" | "setStamp" | "listData" | "checksums"
>;

/**
 * Hashing state that all images of a node share, so that many concurrent comparisons use no more threads,
 * memory and seeks than one.
 */
export class Hashing {
  readonly turn = new Semaphore(1);
  /** Number of disk blocks that this node has hashed so far, across all volume images. */
  blocks = 0;
}

/**
 * The sparse image file of a volume copy. The agent and the QEMU daemons both write to it, and see each
 * other's writes through the page cache. The daemons must not use O_DIRECT: the cache would then hold stale
 * pages, and a small write by the agent would write the rest of such a page back.
 */
export class Image {
  /**
   * Whether QEMU daemons that start from now on leave holes in the sparse image file when zeros are written.
   */
  skipsZeros = false;
  readonly #calls: SystemCalls;

  /** `path` is the path of the disk image file. It changes when the volume's directory is renamed. */
  constructor(public path: string, calls: SystemCalls, readonly hashing = new Hashing()) {
    this.#calls = calls;
  }

  /**
   * QEMU's `blockdev` options for the image file, as the node `disk`. File locking is off, because the daemon
   * that writes to the image is replaced by starting the new one before the old one exits.
   */
  get blockdev(): object {
    const file = {
      driver: "file",
      "node-name": "disk",
      filename: this.path,
      locking: "off",
      discard: "unmap",
    };
    return this.skipsZeros ? { ...file, "detect-zeroes": "unmap" } : file;
  }

  /**
   * Makes writes to the image file synchronous, or reverts that. With synchronous writes, a commit needs no
   * separate flush, and takes one network round trip instead of two. Returns true if each write is now
   * durable when it returns, and holes can be punched. No daemon may be using the file.
   */
  async setFastPath(isWanted: boolean): Promise<boolean> {
    await using file = await open(this.path, "r+");
    const behindEnd = { offset: (await file.stat()).size, bytes: BLOCK_BYTES };
    const isPossible = isWanted && (await statfs(this.path)).type !== FUSE_SUPER_MAGIC &&
      await this.#calls.punchHole(file.fd, behindEnd);
    return await this.#calls.setSynchronous(file.fd, isPossible) && isPossible;
  }

  /**
   * Creates the disk image file atomically and durably, and formats it unless `isBlank` is set. Throws
   * `invalid` for an invalid size, and `already-exists` if the file exists.
   */
  async create({ sizeBytes, isBlank, journalsByInode }: Parameters<BlockCopy["create"]>[0]): Promise<void> {
    checkSize(sizeBytes);
    if (await exists(this.path)) throw cannot(`create "${this.path}"`, "already-exists", "it exists already");
    const draft = `${this.path}.new`;
    try {
      await Deno.writeFile(draft, new Uint8Array(), { mode: 0o600 });
      await Deno.truncate(draft, sizeBytes);
      const format = sizeBytes < LARGE_BYTES ? FORMAT : `${FORMAT} ${LARGE_FORMAT}`;
      if (!isBlank) await run(["mke2fs", ...format.split(" "), draft]);
      if (journalsByInode) await flagForJournaling(draft);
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

  /**
   * Returns the size of the image file, and whether it ends with a trailer: the area after the file system
   * that holds the data's version stamp.
   */
  async layout(): Promise<{ sizeBytes: number; hasTrailer: boolean }> {
    const { sizeBytes, stamp } = await this.#readEnd();
    return { sizeBytes, hasTrailer: stamp !== undefined };
  }

  /** Returns the capacity that is available to the file system, in bytes. */
  async capacityBytes(): Promise<number> {
    const { sizeBytes, hasTrailer } = await this.layout();
    return sizeBytes - (hasTrailer ? TRAILER_BYTES : 0);
  }

  /**
   * Returns the number of blocks that a resync compares and copies. This excludes the image's last block,
   * which holds the data's version stamp and is written separately at the end.
   */
  async dataBlocks(): Promise<number> {
    const { sizeBytes, hasTrailer } = await this.layout();
    return sizeBytes / BLOCK_BYTES - Number(hasTrailer);
  }

  /**
   * Returns the version stamp, which says how recent the disk image's data is. Returns undefined if the image
   * has no space for a stamp after its file system.
   */
  async stamp(): Promise<Stamp | undefined> {
    return (await this.#readEnd()).stamp;
  }

  /**
   * Appends a trailer to an unmounted disk image that has none. The trailer stores a stamp that identifies
   * the version of the image's data. Does nothing if a damaged superblock claims more space than the image
   * has.
   */
  async addTrailer(mount: MountIdentity): Promise<void> {
    const { sizeBytes, hasTrailer } = await this.layout();
    await using file = await open(this.path);
    if (!hasTrailer && await superblockSize(file) <= sizeBytes) {
      await this.setStamp({ ...mount, counter: 0, atMs: Date.now() }, sizeBytes + TRAILER_BYTES);
    }
  }

  /**
   * Durably writes the data's version stamp into the last sector of an image of `sizeBytes`. If the image is
   * smaller, the write itself enlarges it, so no crash can leave the image without a stamp at its end.
   */
  async setStamp(stamp: Stamp, sizeBytes: number): Promise<void> {
    checkSize(sizeBytes);
    await using file = await open(this.path, "r+");
    await file.write(encodeStamp(stamp), sizeBytes - STAMP_BYTES);
    await file.datasync();
    await this.resize(sizeBytes);
  }

  /**
   * Resizes the disk image so that `capacityBytes` are available to the file system in it. Throws `invalid`.
   */
  async setCapacity(capacityBytes: number): Promise<void> {
    const { hasTrailer } = await this.layout();
    await this.resize(capacityBytes + (hasTrailer ? TRAILER_BYTES : 0), { hasTrailer });
  }

  /**
   * Sets the size of the image, and syncs the file. With `hasTrailer`, the data's version stamp, which is in
   * the last sector, is moved to the new end. Throws `invalid`.
   */
  async resize(sizeBytes: number, { hasTrailer = false } = {}): Promise<void> {
    checkSize(sizeBytes);
    const stamp = hasTrailer && sizeBytes !== await this.sizeBytes() ? await this.stamp() : undefined;
    if (stamp !== undefined) return await this.setStamp(stamp, sizeBytes);
    if (sizeBytes !== await this.sizeBytes()) await Deno.truncate(this.path, sizeBytes);
    await syncFile(this.path);
  }

  /**
   * Tests the disk by writing a zero to the first sector, which ext4 leaves empty for a boot loader. Waits
   * for the disk, but syncs no other page.
   */
  async probe(): Promise<void> {
    await using file = await open(this.path, constants.O_WRONLY | constants.O_DSYNC);
    await this.#calls.write(file.fd, new Uint8Array(1));
  }

  /**
   * Returns the numbers of the blocks in `ranges` that contain data rather than holes, at most {@linkcode
   * MAX_LISTED_BLOCKS} of them.
   */
  async listData(ranges: readonly BlockRange[]): Promise<number[]> {
    await using file = await open(this.path);
    const blocks: number[] = [];
    let yieldAtMs = performance.now() + SLICE_MS;
    for (const range of ranges) {
      // Test each block separately. SEEK_HOLE would need fewer calls, but its duration is unbounded: it locks
      // the file until it has passed all extents before the next hole.
      for (let block = range.first; block < endOf(range); block++) {
        block = this.#nextData(file, block);
        if (block < endOf(range) && blocks.push(block) === MAX_LISTED_BLOCKS) return blocks;
        if (performance.now() < yieldAtMs) continue;
        await nextTurn();
        yieldAtMs = performance.now() + SLICE_MS;
      }
    }
    return blocks;
  }

  /**
   * Returns the concatenated checksums of blocks, or an empty array if all are holes. Reads directly from the
   * disk, because the page cache would hide disk faults. The reading and hashing run on other threads.
   */
  async checksums(blocks: readonly number[], signal?: AbortSignal): Promise<Uint8Array> {
    const filled = rangesOf(await this.listData(rangesOf(blocks)), READ_BLOCKS);
    if (filled.length === 0) return new Uint8Array();
    await using file = await open(this.path);
    this.#calls.preferDirectIo(file.fd);
    const sums = holeChecksums(blocks.length);
    await this.hashing.turn.run(() =>
      inParallel(filled, async (runs) => {
        const buffer = alignedBlocks(READ_BLOCKS);
        for (const { first, count } of runs) {
          signal?.throwIfAborted();
          await this.#readAt(file, { first, data: buffer.subarray(0, count * BLOCK_BYTES) });
          const start = blocks.indexOf(first);
          await Promise.all(Array.from({ length: count }, async (_, at) => {
            const sum = await crypto.subtle.digest("SHA-256", blockOf(buffer, at));
            sums.set(new Uint8Array(sum), (start + at) * CHECKSUM_BYTES);
          }));
          this.hashing.blocks += count;
        }
      }), signal);
    return sums;
  }

  #nextData(file: FileHandle, block: number): number {
    return Math.floor(this.#calls.nextData(file.fd, block * BLOCK_BYTES) / BLOCK_BYTES);
  }

  async #readAt(
    file: FileHandle,
    { first, data }: { first: number; data: Uint8Array<ArrayBuffer> },
  ): Promise<void> {
    if (await this.#calls.read(file.fd, { data, offset: first * BLOCK_BYTES })) return;
    const reason = "the disk fails, or the file is too short";
    throw cannot(`read "${this.path}" from block ${first}`, "failed", reason);
  }

  async #readEnd(): Promise<{ sizeBytes: number; stamp?: Stamp }> {
    await using file = await open(this.path);
    const { size: sizeBytes } = await file.stat();
    // A disk image normally ends with a trailer that holds a version stamp. If the file system is so large
    // that it extends into that area, there is no trailer. The last sector is then workload data, even if it
    // looks like a stamp.
    if (await superblockSize(file) > sizeBytes - TRAILER_BYTES) return { sizeBytes };
    const sector = Buffer.alloc(STAMP_BYTES);
    await file.read(sector, 0, STAMP_BYTES, sizeBytes - STAMP_BYTES);
    return { sizeBytes, stamp: decodeStamp(sector.toString("latin1")) };
  }
}

/**
 * Returns the size of the file system in bytes according to its superblock, or zero for a blank image. Reads
 * only the low 32 bits of the block count, because a copy has fewer than 2^32 blocks of 4 KiB.
 */
async function superblockSize(file: FileHandle): Promise<number> {
  const count = Buffer.alloc(4);
  await file.read(count, 0, count.length, BLOCK_COUNT_OFFSET);
  return 4_096 * count.readUInt32LE();
}

/** Returns the blocks in which two results of {@linkcode Image.checksums} differ. */
export function differingBlocks(
  blocks: readonly number[],
  results: readonly [Uint8Array, Uint8Array],
): number[] {
  if (Buffer.compare(...results) === 0) return [];
  const [ours, theirs] = results.map((sums) => sums.length === 0 ? holeChecksums(blocks.length) : sums);
  const at = (sums: Uint8Array, index: number) =>
    sums.subarray(index * CHECKSUM_BYTES, (index + 1) * CHECKSUM_BYTES);
  return blocks.filter((_, index) => Buffer.compare(at(ours, index), at(theirs, index)) !== 0);
}

/** Throws `invalid` unless a copy can have this size. */
export function checkSize(sizeBytes: number): void {
  if (
    sizeBytes >= MIN_COPY_BYTES && sizeBytes <= MAX_COPY_BYTES + TRAILER_BYTES && sizeBytes % 2 ** 20 === 0
  ) return;
  const reason = `it must be a multiple of 1 MiB, from ${formatSize(MIN_COPY_BYTES)} to ${
    formatSize(MAX_COPY_BYTES)
  }`;
  throw cannot(`use size "${sizeBytes}"`, "invalid", reason);
}

/**
 * Returns the disk block at position `index` in `data`, which consists of concatenated blocks. The result is
 * a view, not a copy.
 */
export function blockOf<T extends ArrayBufferLike>(data: Uint8Array<T>, index: number): Uint8Array<T> {
  return data.subarray(index * BLOCK_BYTES, (index + 1) * BLOCK_BYTES);
}

/** Returns the concatenated checksums of `count` blocks of zeros. */
export function holeChecksums(count: number): Uint8Array {
  return Buffer.alloc(count * CHECKSUM_BYTES, checksum(ZEROS));
}

/** Returns the SHA-256 of a block. */
export function checksum(block: Uint8Array): Uint8Array {
  return createHash("sha256").update(block).digest();
}

/**
 * Runs up to {@linkcode QUEUE_DEPTH} calls of `work` concurrently. They share one iterator over the block
 * ranges, so each range is processed once.
 */
async function inParallel(
  runs: readonly BlockRange[],
  work: (runs: Iterable<BlockRange>) => Promise<void>,
): Promise<void> {
  const shared = runs.values();
  await allDone(runs.slice(0, QUEUE_DEPTH).map(() => work(shared)));
}

/** Returns a buffer of `count` blocks that is aligned for direct I/O. */
function alignedBlocks(count: number): Uint8Array<ArrayBuffer> {
  const buffer = new ArrayBuffer((count + 1) * BLOCK_BYTES);
  const excess = Deno.UnsafePointer.value(Deno.UnsafePointer.of(buffer)) % BigInt(BLOCK_BYTES);
  return new Uint8Array(buffer, BLOCK_BYTES - Number(excess), count * BLOCK_BYTES);
}
