import { readIfExists, writeAtomically } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import { checkedId } from "./context.ts";
import { type BlockRange, type Peer, PeerError } from "./contract.ts";
import type { FrontEnd } from "./front_end.ts";
import type { Image } from "./image.ts";
import { type CallLimits, callPeer, type PeerLink } from "./peer_link.ts";
import type { Channel } from "./resync/transfer.ts";
import {
  encodeStamp,
  hasReached,
  incompleteStamp,
  isSameStamp,
  type MountIdentity,
  type Stamp,
} from "./stamp.ts";

/** The beginning of a dirty bitmap: a copy of this size that has reached this stamp differs from the holder's only in dirty blocks. */
interface Baseline {
  /** Name of the bitmap, which is replaced before its baseline. */
  bitmap: string | undefined;
  stamp: Stamp;
  sizeBytes: number;
  /** Further blocks in which it differs, because its catch-up has not reached them. */
  pending?: [first: number, count: number][];
}

/**
 * Writes stamps to the copies of a mounted volume, and tracks the stamp at which each dirty bitmap starts. An image without a stamp
 * gets none while it is mounted, and each catch-up then compares all blocks.
 */
export class Stamper {
  readonly #image: Image;
  readonly #front: FrontEnd;
  /** Each stamp reaches all served copies before the next one is written, so their counters differ by at most one. */
  readonly #turn = new Semaphore(1);
  /** The latest stamp and the size of its device, unless its write or a later {@linkcode advance} has failed. */
  #written: { stamp: Stamp; sizeBytes: number } | undefined;

  constructor(image: Image, front: FrontEnd) {
    this.#image = image;
    this.#front = front;
  }

  /** Throws {@linkcode PeerError} if a peer has another stamp than the unmounted image. */
  async requireEqual({ peer }: PeerLink, limits: CallLimits): Promise<void> {
    const { stamp } = await callPeer(peer, (signal) => peer.inspect(signal), limits);
    if (stamp === undefined || isSameStamp(stamp, await this.#image.stamp())) return;
    throw new PeerError(peer.id, "its data has another version than the primary's");
  }

  /**
   * Starts the stamps and bitmaps of a mount, before anything else is written. It increases the counter twice, so that a copy with any
   * confirmed write of this mount is more than one ahead of the previous mount.
   */
  async begin(
    mount: MountIdentity | undefined,
    { peerIds, signal }: { peerIds: readonly string[]; signal: AbortSignal },
  ): Promise<void> {
    for (const id of peerIds) await this.#front.advanceBitmap(id, () => Promise.resolve(true), signal);
    const found = await this.#image.stamp();
    if (mount === undefined || found === undefined) return;
    const options = { sizeBytes: await this.#image.sizeBytes(), signal };
    const stamp = await this.#writeNext(await this.#writeNext({ ...found, ...mount }, options), options);
    for (const id of peerIds) await this.#setBaseline(id, stamp);
  }

  /** Flushes the served copies, and gives them the next stamp, which it returns. Waits like any write of the workload. */
  advance(signal: AbortSignal): Promise<Stamp | undefined> {
    return this.#turn.run(() => this.#advance(signal), signal);
  }

  /** Like {@linkcode advance}, but without the flush: for a volume that has had no request and no change of its back end since then. */
  async advanceIdle(signal: AbortSignal): Promise<void> {
    await this.#turn.run(() => {
      if (this.#written === undefined) return this.#advance(signal);
      const { stamp, sizeBytes } = this.#written;
      return this.#writeNext(stamp, { sizeBytes, signal });
    }, signal);
  }

  /** Advances the stamp, and restarts the bitmap of a peer that `isStillServed` afterwards. */
  async checkpoint(
    peerId: string,
    { isStillServed, signal }: { isStillServed: () => Promise<boolean>; signal: AbortSignal },
  ): Promise<void> {
    let reached: Stamp | undefined;
    await this.#front.advanceBitmap(peerId, async () => {
      const stamp = await this.advance(signal);
      const isServed = await isStillServed();
      if (isServed) reached = stamp;
      return isServed;
    }, signal);
    if (reached !== undefined) await this.#setBaseline(peerId, reached);
  }

  /**
   * Returns the blocks in which a peer may differ beside those in its bitmap. Unless its copy has reached the baseline, that takes a
   * new bitmap and a call of `compare`. Does not change that copy.
   */
  async beginResync(
    peer: Peer,
    { compare, signal }: { compare: () => Promise<BlockRange[]>; signal: AbortSignal },
  ): Promise<BlockRange[]> {
    // Fails during a growth, when the back end may be smaller than the image.
    await this.#front.requireSize(await this.#image.sizeBytes(), signal);
    const { stamp } = await callPeer(peer, (signal) => peer.inspect(signal), { signal });
    const { stamp: first, pending = [] } = await this.#baseline(peer.id) ?? {};
    if (hasReached(stamp, first)) return pending.map(([first, count]) => ({ first, count }));
    await this.#front.advanceBitmap(peer.id, () => Promise.resolve(true), signal);
    return await compare();
  }

  /** Marks a peer's copy as incomplete, and ties its bitmap and the `pending` blocks to this mark. An interrupted catch-up continues from there. */
  async markIncomplete(
    peerId: string,
    { pending, setStamp }: Pick<Channel, "setStamp"> & { pending: readonly BlockRange[] },
  ): Promise<void> {
    if (await this.#image.stamp() === undefined) return;
    const mark = incompleteStamp(crypto.randomUUID());
    await setStamp(mark);
    await this.#setBaseline(peerId, mark, pending);
  }

  /** Restarts the bitmap of a peer that gets each write through `channel`, and lacks only the `pending` blocks. */
  async recordResync(
    peerId: string,
    { pending, channel, signal }: { pending: readonly BlockRange[]; channel: Channel; signal: AbortSignal },
  ): Promise<void> {
    if (await this.#image.stamp() === undefined) return await channel.flush();
    const mark = incompleteStamp(crypto.randomUUID());
    await this.#front.advanceBitmap(peerId, () => channel.setStamp(mark).then(() => true), signal);
    await this.#setBaseline(peerId, mark, pending);
  }

  async #advance(signal: AbortSignal): Promise<Stamp | undefined> {
    this.#written = undefined;
    // Read before the flush, which also completes a stamp that an earlier agent has begun to write.
    const last = await this.#image.stamp();
    const sizeBytes = await this.#image.sizeBytes();
    await this.#front.flush(signal);
    if (last === undefined) return undefined;
    await this.#front.requireSize(sizeBytes, signal);
    return await this.#writeNext(last, { sizeBytes, signal });
  }

  async #writeNext(last: Stamp, options: { sizeBytes: number; signal: AbortSignal }): Promise<Stamp> {
    const stamp = { ...last, counter: last.counter + 1, atMs: Date.now() };
    this.#written = undefined;
    await this.#front.writeEnd(encodeStamp(stamp), options);
    this.#written = { stamp, sizeBytes: options.sizeBytes };
    return stamp;
  }

  /** Returns where a peer's bitmap begins; undefined if that is unknown, or the image had another size. */
  async #baseline(peerId: string): Promise<Baseline | undefined> {
    const text = await readIfExists(this.#record(peerId));
    if (text === undefined) return undefined;
    const baseline: Baseline = JSON.parse(text);
    const { bitmap, sizeBytes } = baseline;
    const isValid = bitmap === await this.#front.bitmapOf(peerId) &&
      sizeBytes === await this.#image.sizeBytes();
    return isValid ? baseline : undefined;
  }

  async #setBaseline(peerId: string, stamp: Stamp, pending: readonly BlockRange[] = []): Promise<void> {
    const baseline: Baseline = {
      pending: pending.map(({ first, count }) => [first, count]),
      bitmap: await this.#front.bitmapOf(peerId),
      stamp,
      sizeBytes: await this.#image.sizeBytes(),
    };
    await writeAtomically(this.#record(peerId), JSON.stringify(baseline), { isVolatile: true });
  }

  #record(peerId: string): string {
    return `${this.#front.daemon.dir}/baseline-${checkedId(peerId)}`;
  }
}
