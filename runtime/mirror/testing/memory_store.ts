import { existsSync, readFileSync } from "node:fs";
import { cannot } from "../../lib/errors.ts";
import { exists, writeAtomically } from "../../lib/files.ts";
import { checkedId } from "../context.ts";
import type { BlockCopy, BlockStore, CopyUsage } from "../contract.ts";
import type { Exports } from "./memory_channel.ts";
import { MemoryPrimary } from "./memory_primary.ts";
import { MemoryImage } from "./memory_image.ts";
import { MemoryMirror } from "./memory_mirror.ts";

/**
 * A {@linkcode BlockStore} for tests, which needs neither root nor any program. It passes the same test suite
 * as the real store (`store_contract.ts`), and resyncs in the same steps, but always by checksums.
 *
 * The blocks are in memory. A copy's file contains only the key of its image, so the file can be renamed.
 * `bind` unpacks the files into an ordinary directory. What a test writes there reaches the copies only with
 * `flush`, which thus simulates the workload's `fsync`.
 */
export class MemoryBlockStore implements BlockStore {
  /**
   * Set by a test to simulate that this node lacks a program or device for storing volume copies. {@linkcode
   * lacks} returns this message.
   */
  lacking: string | undefined;
  /** Whether mirrored writes from and to this machine are blocked. Calls between agents are not affected. */
  isCutOff = false;
  /**
   * Reports whether data can currently be sent to the simulated NBD export that has this key in another
   * store.
   */
  reaches = (_other: MemoryBlockStore, _key: string) => true;
  /**
   * Timeout of a call to a mirror, in milliseconds; see {@linkcode Exports.stepMs}. A change does not affect
   * volume copies that are already in use.
   */
  stepMs: number | undefined;
  /** The images on the simulated disk, each by the id of the copy that created it. */
  protected images = new Map<string, MemoryImage>();
  /**
   * Awaited before each step of a simulated block transfer, so that a test can let time pass or cause a fault
   * there.
   */
  beforeStep = () => Promise.resolve();
  readonly #network: Set<MemoryBlockStore>;
  readonly #copies = new Map<string, MemoryCopy>();

  /** Adds this store to `network`, a set of stores that can reach each other's exports. */
  constructor(network = new Set<MemoryBlockStore>()) {
    this.#network = network.add(this);
  }

  lacks = () => Promise.resolve(this.lacking);
  defect = ({ hasCopies = true } = {}) => hasCopies ? this.lacks() : Promise.resolve(undefined);

  copy(id: string, image: string): MemoryCopy {
    const copy = this.#copies.get(checkedId(id)) ??
      new MemoryCopy(
        { connect: (key) => this.#connect(key), stepMs: this.stepMs, beforeStep: () => this.beforeStep() },
        { id, images: this.images, hasHeartbeat: (key) => this.#hasHeartbeat(key) },
      );
    this.#copies.set(id, copy);
    copy.path = image;
    return copy;
  }

  active(): Promise<string[]> {
    const active = [...this.#copies].filter(([, { primary, mirror }]) => primary.isActive || mirror.key);
    return Promise.resolve(active.map(([id]) => id));
  }

  async abort(id: string): Promise<void> {
    const copy = this.#copies.get(id);
    if (copy === undefined) return;
    await copy.primary.abort();
    await copy.mirror.close();
    copy.mirror.recent = undefined;
  }

  /** Flushes all mounted copies, like `sync`. */
  async sync(): Promise<void> {
    await Promise.all(this.#copies.values().map(({ primary }) => primary.flush()));
  }

  #hasHeartbeat(key: string): boolean {
    return this.#network.values().flatMap((store) => store.#copies.values()).some(({ primary }) =>
      primary.writesTo(key)
    );
  }

  #connect(key: string): MemoryImage | undefined {
    for (const store of this.#network) {
      const copy = store.#copies.values().find(({ mirror }) => mirror.key === key);
      if (copy && !this.isCutOff && !store.isCutOff && this.reaches(store, key)) return copy.image;
    }
  }
}

/** A volume copy in a {@linkcode MemoryBlockStore}. */
export class MemoryCopy implements BlockCopy {
  path = "";
  readonly primary: MemoryPrimary;
  readonly mirror: MemoryMirror;
  readonly #images: Map<string, MemoryImage>;
  #key: string;

  constructor(
    exports: Exports,
    { id, images, hasHeartbeat }: {
      id: string;
      images: Map<string, MemoryImage>;
      hasHeartbeat: (key: string) => boolean;
    },
  ) {
    this.#key = id;
    this.#images = images;
    this.mirror = new MemoryMirror(this, hasHeartbeat);
    this.primary = new MemoryPrimary(this, exports);
  }

  get image(): MemoryImage {
    if (!this.#images.has(this.#key) && existsSync(this.path)) this.#key = readFileSync(this.path, "utf8");
    const image = this.#images.get(this.#key);
    if (image !== undefined) return image;
    throw cannot(`use "${this.path}"`, "not-found", "it does not exist");
  }

  set image(image: MemoryImage) {
    this.#images.set(this.#key, image);
  }

  async create({ sizeBytes }: { sizeBytes: number }): Promise<void> {
    if (await exists(this.path)) {
      throw cannot(`create "${this.path}"`, "already-exists", "it exists already");
    }
    // Keep the previous simulated disk image under another key. Its file may have been renamed rather than
    // deleted, to preserve data that differs from the other copies.
    if (this.#images.has(this.#key)) this.#images.set(`${this.#key}-${this.#images.size}`, this.image);
    this.image = new MemoryImage(sizeBytes);
    await writeAtomically(this.path, this.#key);
  }

  usage(): Promise<CopyUsage> {
    return Promise.try(() => {
      const { capacityBytes: sizeBytes, allocatedBytes } = this.image;
      const total = { bytes: sizeBytes, inodes: 1 };
      const free = { ...total, bytes: sizeBytes - allocatedBytes };
      return { sizeBytes, allocatedBytes, level: this.primary.isActive ? { total, free } : undefined };
    });
  }
}
