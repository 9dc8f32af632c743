import { open } from "node:fs/promises";
import { nextTurn } from "../../lib/async.ts";
import type { FileSystem } from "../file_system.ts";
import type { Image } from "../image.ts";
import type { SystemCalls } from "../system_calls.ts";

/** Amount of deleted data after which a volume's file system is trimmed to free that disk space, in bytes. */
const TRIGGER_BYTES = 16 << 20;
/**
 * Minimum size of a free extent that is trimmed, in bytes. Each trimmed extent blocks the workload's writes
 * for a few round trips.
 */
const MIN_EXTENT_BYTES = 1 << 20;
/**
 * Step size with which the disk image is scanned for data, in bytes. Holes smaller than this are not skipped,
 * but trimmed along with the data around them.
 */
const STEP_BYTES = 8 << 20;

interface Parts {
  image: Image;
  fileSystem: FileSystem;
  calls: SystemCalls;
}

/**
 * Frees the space of deleted files in a volume's disk images, by trimming the file system. Skips the ranges
 * that are already holes, because every trimmed block is marked as changed in the dirty bitmaps, and would be
 * included in a mirror's next resync.
 */
export class Trimmer {
  readonly #parts: Parts;
  /**
   * The smallest difference between the image's disk usage and the files' usage since the last trim. This
   * overhead cannot be trimmed: the journal, inode tables and small free extents.
   */
  #floorBytes = 0;
  /**
   * Whether the last trim must be repeated. ext4 frees blocks only with the next journal commit, so each trim
   * runs twice.
   */
  #needsRepeat = false;
  #isRunning = false;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Trims the mounted file system if enough was deleted, unless an earlier call is still doing so. */
  async trimIfDue(signal: AbortSignal): Promise<void> {
    if (this.#isRunning) return;
    this.#isRunning = true;
    try {
      const excessBytes = await this.#excessBytes();
      const isDue = excessBytes - this.#floorBytes >= TRIGGER_BYTES;
      this.#floorBytes = Math.min(this.#floorBytes, excessBytes);
      if (!isDue && !this.#needsRepeat) return;
      for await (const range of this.#dataRanges()) {
        await this.#parts.fileSystem.trim({ ...range, minBytes: MIN_EXTENT_BYTES }, signal);
      }
      this.#floorBytes = Math.min(excessBytes, await this.#excessBytes());
      this.#needsRepeat = isDue;
    } finally {
      this.#isRunning = false;
    }
  }

  /**
   * Returns how much more disk space the volume's sparse image occupies than the files in it, in bytes.
   * Trimming can free this much.
   */
  async #excessBytes(): Promise<number> {
    const { image, fileSystem } = this.#parts;
    return 512 * (await Deno.stat(image.path)).blocks! - await fileSystem.usedBytes();
  }

  async *#dataRanges(): AsyncGenerator<{ start: number; end: number }> {
    const { image, calls } = this.#parts;
    await using file = await open(image.path);
    const hasData = (offset: number, bytes: number) => calls.nextData(file.fd, offset) < offset + bytes;
    for (let start, end = 0; (start = calls.nextData(file.fd, end)) < Infinity; await nextTurn()) {
      end = start + MIN_EXTENT_BYTES;
      // Skip a part of the image that has only isolated data, such as the scattered metadata of empty ext4
      // block groups. Trimming it would free nothing.
      if (!hasData(end - MIN_EXTENT_BYTES / 2, MIN_EXTENT_BYTES / 2)) continue;
      for (; hasData(end, STEP_BYTES); await nextTurn()) end += STEP_BYTES;
      yield { start, end };
    }
  }
}
