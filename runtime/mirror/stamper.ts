import { readIfExists, writeAtomically } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import { checkedId } from "./context.ts";
import { PeerError } from "./contract.ts";
import type { FrontEnd } from "./front_end.ts";
import type { Image } from "./image.ts";
import { type CallLimits, callPeer, type PeerLink, sendStamp } from "./peer_link.ts";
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
    return this.#turn.run(async () => {
      // Read before the flush, which also completes a stamp that an earlier agent has begun to write.
      const last = await this.#image.stamp(), sizeBytes = await this.#image.sizeBytes();
      await this.#front.flush(signal);
      if (last === undefined) return undefined;
      await this.#front.requireSize(sizeBytes, signal);
      return await this.#writeNext(last, { sizeBytes, signal });
    }, signal);
  }

  /** Advances the stamp, and restarts the bitmap of a peer that `isStillServed` afterwards. */
  async checkpoint(
    peerId: string,
    { isStillServed, signal }: { isStillServed: () => Promise<boolean>; signal: AbortSignal },
  ): Promise<void> {
    let reached: Stamp | undefined;
    await this.#front.advanceBitmap(peerId, async () => {
      const stamp = await this.advance(signal), isServed = await isStillServed();
      if (isServed) reached = stamp;
      return isServed;
    }, signal);
    if (reached !== undefined) await this.#setBaseline(peerId, reached);
  }

  /** Begins a catch-up: forgets the peer's bitmap unless its copy has reached the baseline, and marks that copy as incomplete. */
  async beginCatchUp(link: PeerLink, signal: AbortSignal): Promise<void> {
    const { peer } = link;
    const { stamp } = await callPeer(peer, (signal) => peer.inspect(signal), { signal });
    if (!hasReached(stamp, await this.#baseline(peer.id))) await this.#front.forgetBitmap(peer.id);
    // The stamp at the end must be one that no earlier state of that copy has had.
    await this.advance(signal);
    await this.markIncomplete(link, signal);
  }

  /** Marks a peer's copy as incomplete, and ties its bitmap to this mark. An interrupted catch-up continues from there. */
  async markIncomplete(link: PeerLink, signal: AbortSignal): Promise<void> {
    if (await this.#image.stamp() === undefined) return;
    await this.#send(link, { stamp: incompleteStamp(crypto.randomUUID()), signal });
  }

  /** Ends a catch-up: gives the holder's stamp to a peer that has all blocks, while nothing is written. Throws {@linkcode PeerError}. */
  async endCatchUp(link: PeerLink, signal: AbortSignal): Promise<void> {
    const stamp = await this.#image.stamp(), { id } = link.peer;
    if (stamp === undefined) return;
    if (await this.#baseline(id) === undefined) throw new PeerError(id, "the volume has grown meanwhile");
    await this.#send(link, { stamp, signal });
  }

  async #writeNext(last: Stamp, options: { sizeBytes: number; signal: AbortSignal }): Promise<Stamp> {
    const stamp = { ...last, counter: last.counter + 1, atMs: Date.now() };
    await this.#front.writeEnd(encodeStamp(stamp), options);
    return stamp;
  }

  async #send(link: PeerLink, { stamp, signal }: { stamp: Stamp; signal: AbortSignal }): Promise<void> {
    await sendStamp(link, stamp, { image: this.#image, signal });
    await this.#setBaseline(link.peer.id, stamp);
  }

  /** Returns the stamp at which a peer's bitmap begins; undefined if that is unknown, or the image had another size. */
  async #baseline(peerId: string): Promise<Stamp | undefined> {
    const text = await readIfExists(this.#record(peerId));
    if (text === undefined) return undefined;
    const { bitmap, stamp, sizeBytes }: Baseline = JSON.parse(text);
    const isValid = bitmap === await this.#front.bitmapOf(peerId) &&
      sizeBytes === await this.#image.sizeBytes();
    return isValid ? stamp : undefined;
  }

  async #setBaseline(peerId: string, stamp: Stamp): Promise<void> {
    const baseline: Baseline = {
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
