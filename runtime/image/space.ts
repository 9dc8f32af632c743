import type { ContainerdClient } from "../containerd/client.ts";
import { type DiskAmount, diskLevelOf, formatSize, type Reclaim, reserveOf } from "../kernel/disk_level.ts";
import { cannot } from "../lib/errors.ts";
import { guarded } from "../lib/guard.ts";
import { visibleRoot } from "./content_files.ts";

/** How often to read the free space while a layer is unpacked, in milliseconds. */
const POLL_MS = 20;
/** How often to read the free space while a blob is downloaded, in bytes. */
const CHECK_BYTES = 4 << 20;
/**
 * How far above the reserve an image stops, because containerd writes on between two readings and until it
 * is canceled. On a small disk, the margin is only as large as the reserve.
 */
const MAX_MARGIN: DiskAmount = { bytes: 256 << 20, inodes: 5_000 };

export interface SpaceContext {
  client: ContainerdClient;
  /** Fraction of a disk's bytes and inodes that images must leave free. */
  diskReserve: number;
  reclaim?: Reclaim;
}

/**
 * Keeps one pull or load out of the disk's reserve. Its methods throw `exhausted`. They check nothing if this
 * process cannot see containerd's directories, for example because containerd runs in a container.
 */
export class ImageSpace {
  readonly #context: SpaceContext;
  readonly #action: string;
  #root?: Promise<string | undefined>;

  /** `action` completes "Cannot …". */
  constructor(context: SpaceContext, action: string) {
    this.#context = context;
    this.#action = action;
  }

  /**
   * Checks that the content store has space for `bytes`. First deletes unused images to make space for
   * `wantedBytes`, which can include an estimate of the unpacked files.
   */
  async require(bytes: number, wantedBytes: number = bytes): Promise<void> {
    if (bytes === 0) return;
    const root = await this.#contentRoot();
    const marginBytes = root === undefined ? 0 : (await this.#measure(root)).margin.bytes;
    await this.#context.reclaim?.("layers", wantedBytes + marginBytes);
    await this.#check(root, bytes);
  }

  /** Passes on the chunks of a download of `bytes`, for as long as the rest of it fits. Others write to the disk too. */
  async *whileFitting(chunks: AsyncIterable<Uint8Array>, bytes: number): AsyncIterable<Uint8Array> {
    let restBytes = bytes;
    let checkedAtBytes = bytes;
    for await (const chunk of chunks) {
      if (checkedAtBytes - restBytes >= CHECK_BYTES) {
        checkedAtBytes = restBytes;
        await this.#check(await this.#contentRoot(), restBytes).catch(() => this.require(restBytes));
      }
      restBytes -= chunk.length;
      yield chunk;
    }
  }

  /**
   * Runs `work`, which writes an unknown amount to `dir`, and aborts it before it reaches the reserve. Without
   * `dir`, watches the disk of the content store. The caller must delete the files after a failure.
   */
  async watch(
    work: (signal: AbortSignal) => Promise<void>,
    { dir, signal = new AbortController().signal }: { dir?: string; signal?: AbortSignal },
  ): Promise<void> {
    if (this.#context.diskReserve === 0) return await work(signal);
    const path = dir ?? await this.#contentRoot();
    const check = () => this.#check(path, 0);
    await check();
    await guarded(work, { checks: [{ everyMs: POLL_MS, check }], signal });
    await check();
  }

  /** Deletes all unused images. Returns false if this node deletes none. */
  async reclaimAll(): Promise<boolean> {
    await this.#context.reclaim?.("layers", Infinity);
    return this.#context.reclaim !== undefined;
  }

  #contentRoot(): Promise<string | undefined> {
    return this.#root ??= visibleRoot(this.#context.client);
  }

  async #check(path: string | undefined, bytes: number): Promise<void> {
    if (path === undefined) return;
    const { usable } = await this.#measure(path);
    if (bytes <= usable.bytes && usable.inodes >= 0) return;
    const reason = usable.inodes < 0
      ? "its files would use up the inodes that the node's disk keeps in reserve"
      : bytes === 0
      ? "its unpacked files would use up the space that the node's disk keeps in reserve"
      : `it needs ${formatSize(bytes)}, and the node's disk has ${
        formatSize(Math.max(0, usable.bytes))
      } free besides its reserve`;
    throw cannot(this.#action, "exhausted", `${reason}; free space, or enlarge the disk`);
  }

  /** Returns the margin of a disk, and how much images may still use of it, which can be negative. */
  async #measure(path: string): Promise<{ usable: DiskAmount; margin: DiskAmount }> {
    const { free, total } = await diskLevelOf(path);
    const [bytes, inodes] = (["bytes", "inodes"] as const).map((resource) => {
      const reserve = reserveOf(resource, { total: total[resource], share: this.#context.diskReserve });
      const margin = Math.min(reserve, MAX_MARGIN[resource]);
      return { margin, usable: free[resource] - reserve - margin };
    });
    return {
      usable: { bytes: bytes.usable, inodes: inodes.usable },
      margin: { bytes: bytes.margin, inodes: inodes.margin },
    };
  }
}
