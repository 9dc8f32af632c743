import type { BlockCopy, BlockStore, DataOptions, PassOptions, Peer } from "../contract.ts";

/** Options for a resync or comparison without a rate limit. */
export const FULL_SPEED: PassOptions = { bytesPerSecond: Infinity, signal: new AbortController().signal };

/**
 * A test node with one volume copy in any {@linkcode BlockStore}. It also acts as a {@linkcode Peer}, without
 * a network in between.
 */
export abstract class StoreNode implements Peer {
  abstract store: BlockStore;
  readonly image: string;
  /** Directory at which {@linkcode mount} makes the volume's files available. */
  readonly data: string;
  /** Counts the requests for block checksums that this test node has received from other nodes. */
  asked = { checksums: 0 };
  /**
   * Address from which this test node accepts NBD connections to its volume copy. Defaults to the other end
   * of the node's first network link.
   */
  primaryHost: string;
  readonly #address: string;

  constructor(
    readonly id: string,
    { dir, disk, address }: { dir: string; disk?: { path: string }; address: string },
  ) {
    this.#address = address;
    this.primaryHost = address.replace(/\d$/, (last) => last === "1" ? "2" : "1");
    this.image = `${disk?.path ?? dir}/image`;
    this.data = `${dir}/data`;
  }

  /**
   * Saves the disk image, like a snapshot of the machine. Returns a function that stops the copy's mount and
   * NBD export, and restores the saved image.
   */
  abstract snapshot(): Promise<() => Promise<void>>;

  /** Asserts that the unmounted images of two nodes are equal, and have a sound file system. */
  abstract assertEqualTo(other: this): Promise<void>;

  get copy(): BlockCopy {
    return this.store.copy(this.id, this.image);
  }

  async mount(peers: readonly Peer[], options?: DataOptions): Promise<void> {
    await this.copy.primary.mount(peers, { mountId: crypto.randomUUID(), epoch: 1 }, options);
    await this.copy.primary.bind(this.data);
  }

  open: Peer["open"] = async (request) => {
    const host = this.#address;
    return { host, ...await this.copy.mirror.open(request, { host, primaryHost: this.primaryHost }) };
  };

  checksums: Peer["checksums"] = (blocks) => {
    this.asked.checksums++;
    return this.copy.mirror.checksums(blocks);
  };

  listData: Peer["listData"] = (range) => this.copy.mirror.listData(range);

  inspect: Peer["inspect"] = () => this.copy.mirror.inspect();

  track: Peer["track"] = (request) => this.copy.mirror.track(request);
}
