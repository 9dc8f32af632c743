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

/**
 * The starting point of a dirty bitmap. A copy that has this size and has reached this stamp differs from the
 * primary's copy only in the dirty blocks.
 */
interface Baseline {
  /**
   * Name of the dirty bitmap. A new bitmap is stored before its baseline, so a mismatch means that the
   * baseline is outdated.
   */
  bitmap: string | undefined;
  stamp: Stamp;
  sizeBytes: number;
  /** Additional blocks in which the peer's copy differs, because its resync has not reached them yet. */
  pending?: [first: number, count: number][];
}

/**
 * Writes stamps to the copies of a mounted volume, and tracks the stamp at which each dirty bitmap starts. An
 * image without a stamp gets none while it is mounted, and each resync then compares all blocks.
 */
export class Stamper {
  readonly #image: Image;
  readonly #front: FrontEnd;
  /**
   * Serializes stamp writes. Each stamp reaches all served copies before the next one is written, so the
   * copies' counters differ by at most one.
   */
  readonly #turn = new Semaphore(1);
  /**
   * The latest stamp that was written, and the device's size at that time. Undefined if that write or a later
   * {@linkcode advance} has failed.
   */
  #written: { stamp: Stamp; sizeBytes: number } | undefined;

  constructor(image: Image, front: FrontEnd) {
    this.#image = image;
    this.#front = front;
  }

  /** Throws {@linkcode PeerError} if a peer's stamp differs from the stamp of the unmounted local image. */
  async requireEqual({ peer }: PeerLink, limits: CallLimits): Promise<void> {
    const { stamp } = await callPeer(peer, (signal) => peer.inspect(signal), limits);
    if (stamp === undefined || isSameStamp(stamp, await this.#image.stamp())) return;
    throw new PeerError(peer.id, "its data has another version than the primary's");
  }

  /**
   * Starts the stamps and dirty bitmaps of a new mount, before anything else is written. Increases the
   * counter twice, so that a copy with any acknowledged write of this mount is more than one ahead of the
   * previous mount.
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

  /**
   * Flushes the served copies, writes the next stamp to them, and returns that stamp. Can block like any
   * write of the workload.
   */
  advance(signal: AbortSignal): Promise<Stamp | undefined> {
    return this.#turn.run(() => this.#advance(signal), signal);
  }

  /**
   * Like {@linkcode advance}, but without the flush. Use it only if the volume has had no request and no
   * change of its back end since the last stamp.
   */
  async advanceIdle(signal: AbortSignal): Promise<void> {
    await this.#turn.run(() => {
      if (this.#written === undefined) return this.#advance(signal);
      const { stamp, sizeBytes } = this.#written;
      return this.#writeNext(stamp, { sizeBytes, signal });
    }, signal);
  }

  /**
   * Advances the stamp, and restarts a peer's dirty bitmap if `isStillServed` reports afterwards that the
   * peer is still served.
   */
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
   * Returns the blocks in which a peer may differ, in addition to the blocks in its dirty bitmap. If the
   * peer's copy has not reached the bitmap's baseline, starts a new bitmap and calls `compare`. Does not
   * modify the peer's copy.
   */
  async beginResync(
    peer: Peer,
    { compare, signal }: { compare: () => Promise<BlockRange[]>; signal: AbortSignal },
  ): Promise<BlockRange[]> {
    // This fails while the volume grows, when the back end may be smaller than the image.
    await this.#front.requireSize(await this.#image.sizeBytes(), signal);
    const { stamp } = await callPeer(peer, (signal) => peer.inspect(signal), { signal });
    const { stamp: first, pending = [] } = await this.#baseline(peer.id) ?? {};
    if (hasReached(stamp, first)) return pending.map(([first, count]) => ({ first, count }));
    await this.#front.advanceBitmap(peer.id, () => Promise.resolve(true), signal);
    return await compare();
  }

  /**
   * Marks a peer's copy as incomplete, and records that mark as the baseline of the peer's dirty bitmap, with
   * the `pending` blocks. An interrupted resync continues from this baseline.
   */
  async markIncomplete(
    peerId: string,
    { pending, setStamp }: Pick<Channel, "setStamp"> & { pending: readonly BlockRange[] },
  ): Promise<void> {
    if (await this.#image.stamp() === undefined) return;
    const mark = incompleteStamp(crypto.randomUUID());
    await setStamp(mark);
    await this.#setBaseline(peerId, mark, pending);
  }

  /**
   * Records the progress of a resync, by restarting the peer's dirty bitmap. The peer must receive each write
   * through `channel`, and lack only the `pending` blocks.
   */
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
    // Read the stamp before the flush. The flush also completes any stamp write that an earlier agent has
    // started.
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

  /**
   * Returns the baseline of a peer's dirty bitmap. Returns undefined if the baseline is unknown, or if the
   * image's size has changed since.
   */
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
