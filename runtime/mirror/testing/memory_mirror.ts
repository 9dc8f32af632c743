import { cannot, type RuntimeError } from "../../lib/errors.ts";
import {
  BLOCK_BYTES,
  type BlockRange,
  type CopyReport,
  type ExportRequest,
  MAX_CHECKSUM_BLOCKS,
  type Mirror,
  type OpenExport,
  type RecentWrites,
  type TrackRequest,
} from "../contract.ts";
import { MIRROR_PORTS } from "../requirements.ts";
import { rangesOf } from "../resync/block_ranges.ts";
import { isSameStamp, type Stamp } from "../stamp.ts";
import type { MemoryImage } from "./memory_image.ts";

interface Copy {
  readonly image: MemoryImage;
  readonly primary: { isActive: boolean };
}

/** A simulated dirty bitmap, represented by a clone of the image from the time when the bitmap started. */
interface Bitmap extends TrackRequest {
  start: MemoryImage;
}

/**
 * The mirror's side of an in-memory volume copy, for tests. Its simulated NBD export opens no socket; a
 * primary finds the export by its key.
 */
export class MemoryMirror implements Mirror {
  /**
   * TLS key of the simulated NBD export, by which the primary finds it. Absent while the export is closed.
   */
  key: string | undefined;
  recent: RecentWrites | undefined;
  #bitmaps: { started?: Bitmap; settled?: Bitmap } = {};
  readonly #copy: Copy;
  readonly #hasHeartbeat: (key: string) => boolean;
  /** The version stamp that the copy had when its simulated NBD export was last closed. */
  #firstStamp: Stamp | undefined;

  /**
   * Creates a simulated mirror for a volume's copy. `hasHeartbeat` reports whether the primary's writes reach
   * the NBD export with the given key.
   */
  constructor(copy: Copy, hasHeartbeat: (key: string) => boolean) {
    this.#hasHeartbeat = hasHeartbeat;
    this.#copy = copy;
  }

  async open({ key, sizeBytes, hasTrailer, isContinued, isReadOnly }: ExportRequest): Promise<OpenExport> {
    const { image, primary } = this.#copy;
    const stamp = await image.stamp();
    if (!/^[0-9a-f]{64}$/.test(key)) throw refusal("invalid", "the key is invalid");
    if (primary.isActive) throw refusal("precondition", "it is mounted");
    if (image.isFrozen) throw refusal("timeout", "its disk hangs");
    if (isContinued) this.#requireOpen();
    const recent = this.#takeRecent();
    if (isReadOnly) this.recent = recent;
    image.resize(sizeBytes, { hasTrailer });
    if (this.key === undefined) this.#firstStamp = stamp;
    this.key = key;
    return { port: MIRROR_PORTS.first, recent: isContinued ? undefined : recent };
  }

  listData(range: BlockRange): Promise<number[]> {
    return this.#copy.image.listData([range]);
  }

  async checksums(blocks: readonly number[]): Promise<Uint8Array> {
    this.#requireBlocks(blocks, MAX_CHECKSUM_BLOCKS);
    return await this.#copy.image.checksums(blocks);
  }

  async inspect(): Promise<CopyReport> {
    const { image } = this.#copy;
    const stamp = await image.stamp();
    const isRenewed = stamp !== undefined && !isSameStamp(stamp, this.#firstStamp);
    return {
      stamp,
      isUninterrupted: this.key !== undefined && isRenewed,
      sizeBytes: image.layout.sizeBytes,
      hashedBlocks: 0,
      ...this.key === undefined && { exportFailure: "it no longer accepts writes from the primary" },
    };
  }

  track(request: TrackRequest): Promise<void> {
    return Promise.try(() => {
      this.#requireOpen();
      const { started } = this.#bitmaps;
      if (!request.isSettled) this.#bitmaps.started = { ...request, start: this.#copy.image.clone() };
      else if (started?.bitmap === request.bitmap) this.#bitmaps = { settled: started };
      else throw refusal("precondition", "this export lacks the bitmap");
    });
  }

  close(): Promise<void> {
    this.recent = this.#takeRecent();
    this.key = undefined;
    return Promise.resolve();
  }

  idleMs(): Promise<number> {
    return Promise.resolve(this.key !== undefined && this.#hasHeartbeat(this.key) ? 0 : Infinity);
  }

  state(): ReturnType<Mirror["state"]> {
    return Promise.resolve({ kind: this.key === undefined ? "closed" : "open" });
  }

  /** Returns the blocks that the primary wrote last to this mirror, and forgets them. */
  #takeRecent(): RecentWrites | undefined {
    const { recent } = this;
    const { settled } = this.#bitmaps;
    [this.recent, this.#bitmaps] = [undefined, {}];
    if (settled === undefined) return recent;
    return { backEnd: settled.backEnd, ranges: rangesOf(this.#copy.image.writtenSince(settled.start)) };
  }

  #requireOpen(): void {
    if (this.key === undefined) throw refusal("precondition", "it no longer accepts writes from the primary");
  }

  #requireBlocks(blocks: readonly number[], most: number): void {
    if (blocks.length > most) throw refusal("invalid", "the number of blocks is invalid");
    const count = this.#copy.image.layout.sizeBytes / BLOCK_BYTES;
    if (blocks.some((block) => block < 0 || block >= count)) {
      throw refusal("invalid", "a block is out of range");
    }
  }
}

function refusal(code: RuntimeError["code"], reason: string): RuntimeError {
  return cannot("mirror to this copy", code, reason);
}
