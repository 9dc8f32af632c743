import { Semaphore } from "../lib/locks.ts";
import { JsonFile } from "../lib/json_file.ts";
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
 * The state of a volume at the time when a mirror's dirty bitmap was started: its size and its version stamp,
 * which says how recent the data is. A mirror with this size, and this stamp or a later one, differs from the
 * primary only in the blocks that the bitmap marks.
 */
interface Baseline {
  /**
   * Name of the mirror's dirty bitmap that was started at `stamp`, and tracks the writes since then. If the
   * mirror now has a bitmap with another name, this baseline is outdated.
   */
  bitmap: string | undefined;
  stamp: Stamp;
  sizeBytes: number;
  /**
   * Ranges of blocks that an unfinished resync has not reached yet, and in which the mirror therefore still
   * differs from the local copy.
   */
  pending?: [first: number, count: number][];
}

/**
 * Writes version stamps, which mark how recent the data is, to the copies of a mounted volume. Also tracks
 * the stamp since which each mirror's dirty bitmap has recorded changed blocks.
 *
 * A disk image that had no stamp when it was mounted gets none. Each resync then compares all blocks.
 */
export class Stamper {
  readonly #image: Image;
  readonly #front: FrontEnd;
  /**
   * Serializes the writes of version stamps, the counters that identify the version of each volume copy's
   * data. Each stamp reaches all in-sync copies before the next one is written, so the copies' counters
   * differ by at most one.
   */
  readonly #turn = new Semaphore(1);
  /**
   * The latest version stamp that was written to the copies, and the volume's size at that time. Undefined if
   * that write or a later {@linkcode advance} has failed.
   */
  #written: { stamp: Stamp; sizeBytes: number } | undefined;

  constructor(image: Image, front: FrontEnd) {
    this.#image = image;
    this.#front = front;
  }

  /**
   * Throws {@linkcode PeerError} if a mirror's version stamp differs from that of the local disk image, which
   * means that their data differs. The local image must be unmounted.
   */
  async requireEqual({ peer }: PeerLink, limits: CallLimits): Promise<void> {
    const { stamp } = await callPeer(peer, (signal) => peer.inspect(signal), limits);
    if (stamp === undefined || isSameStamp(stamp, await this.#image.stamp())) return;
    throw new PeerError(peer.id, "its data has another version than the primary's");
  }

  /**
   * Starts the mirrors' dirty bitmaps and writes a new version stamp (a counter that shows how recent a copy
   * is) to all copies. Call this after mounting the volume, before any other write.
   *
   * The counter is increased twice, because in-sync copies can already differ by one. A lead of two therefore
   * proves that a copy has writes which a copy from the previous mount lacks.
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
   * Flushes all in-sync copies, writes the next version stamp to them, and returns that stamp. Can block like
   * any write of the workload.
   */
  advance(signal: AbortSignal): Promise<Stamp | undefined> {
    return this.#turn.run(() => this.#advance(signal), signal);
  }

  /**
   * Writes the next version stamp, which marks how recent the data is, to all copies of the volume. Unlike
   * {@linkcode advance}, it does not flush the copies first. Use it only if the volume has had no I/O request
   * and no change of its mirrors since the last stamp.
   */
  async advanceIdle(signal: AbortSignal): Promise<void> {
    await this.#turn.run(() => {
      if (this.#written === undefined) return this.#advance(signal);
      const { stamp, sizeBytes } = this.#written;
      return this.#writeNext(stamp, { sizeBytes, signal });
    }, signal);
  }

  /**
   * Records a checkpoint from which a later resync of a mirror can start. Writes the next version stamp (a
   * counter of how recent the data is) to the volume's copies, and starts a new dirty bitmap for the mirror.
   * The old bitmap is dropped only if `isStillServed` then confirms that the mirror still receives all
   * writes.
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
   * Returns the blocks that a resync must send to an outdated mirror, in addition to those in the mirror's
   * dirty bitmap. The bitmap is usable only if the mirror's data has the version at which the bitmap was
   * started. Otherwise, starts a new bitmap and calls `compare` to find the differing blocks. Does not modify
   * the mirror's copy.
   */
  async beginResync(
    peer: Peer,
    { compare, signal }: { compare: () => Promise<BlockRange[]>; signal: AbortSignal },
  ): Promise<BlockRange[]> {
    // Check that the volume's block device has the same size as its disk image. This throws while the volume
    // is being enlarged.
    await this.#front.requireSize(await this.#image.sizeBytes(), signal);
    const { stamp } = await callPeer(peer, (signal) => peer.inspect(signal), { signal });
    const { stamp: first, pending = [] } = await this.#baseline(peer.id) ?? {};
    if (hasReached(stamp, first)) return pending.map(([first, count]) => ({ first, count }));
    await this.#front.advanceBitmap(peer.id, () => Promise.resolve(true), signal);
    return await compare();
  }

  /**
   * Marks a mirror as incomplete at the start of a resync, by writing a special version stamp to it. Also
   * stores the `pending` blocks that are still to be sent. If the resync is interrupted, the next one sends
   * only these blocks and those in the mirror's dirty bitmap.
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
   * Records the progress of a resync, so that it can continue here after an interruption. This starts a new
   * dirty bitmap for the mirror. The mirror must be receiving each new write through `channel`, and must lack
   * only the `pending` blocks.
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
    // Read the version stamp from this node's disk image before flushing the volume. An earlier agent may
    // have written that stamp without waiting for the mirrors, and the flush then ensures that all copies
    // have it.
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
   * Returns the version stamp at which a mirror's dirty bitmap starts, with the related details. Returns
   * undefined if that is unknown, or if the image's size has changed since.
   */
  async #baseline(peerId: string): Promise<Baseline | undefined> {
    const baseline = await this.#record(peerId).read();
    if (baseline === undefined) return undefined;
    const { bitmap, sizeBytes } = baseline;
    const isValid = bitmap === await this.#front.bitmapOf(peerId) &&
      sizeBytes === await this.#image.sizeBytes();
    return isValid ? baseline : undefined;
  }

  async #setBaseline(peerId: string, stamp: Stamp, pending: readonly BlockRange[] = []): Promise<void> {
    await this.#record(peerId).write({
      pending: pending.map(({ first, count }) => [first, count]),
      bitmap: await this.#front.bitmapOf(peerId),
      stamp,
      sizeBytes: await this.#image.sizeBytes(),
    });
  }

  #record(peerId: string): JsonFile<Baseline> {
    const path = `${this.#front.daemon.dir}/baseline-${checkedId(peerId)}`;
    return new JsonFile(path, { onDamage: "throw", isVolatile: true });
  }
}
