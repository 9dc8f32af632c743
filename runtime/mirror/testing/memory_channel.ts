import { sleep } from "../../lib/async.ts";
import { PeerError } from "../contract.ts";
import type { PeerLink } from "../peer_link.ts";
import { blocksOf } from "../resync/block_ranges.ts";
import type { Channel, Slice } from "../resync/transfer.ts";
import type { Stamp } from "../stamp.ts";
import type { MemoryImage } from "./memory_image.ts";

/** Interval at which an unreachable or frozen copy is tried, milliseconds. */
export const RETRY_MS = 50;

/** The way from a holder to the exports of its peers. */
export interface Exports {
  /** Returns the image behind the export with a key; undefined if that is closed or unreachable. */
  connect(key: string): MemoryImage | undefined;
  /** Timeout of a peer's step in a mount or a switch, milliseconds. Without it, calls have a minute, and an unreachable export fails at once. */
  stepMs?: number;
  /** Awaited before each step of a transfer, so that a test can let time pass or cause a fault there. */
  beforeStep?(): Promise<void>;
}

interface Options extends Exports {
  image: MemoryImage;
  direction: "send" | "receive";
  signal: AbortSignal;
}

/** Stands in for a relay and its jobs. */
export class MemoryChannel implements Channel, AsyncDisposable {
  readonly roundTripMs = 0;
  /** Set by the holder at the end of a catch-up. */
  hasResynced = false;
  readonly #link: PeerLink;
  readonly #options: Options;
  #hasEnded = false;
  #silentSinceMs: number | undefined;

  constructor(link: PeerLink, options: Options) {
    this.#link = link;
    this.#options = options;
  }

  get isAlive(): boolean {
    return !this.#hasEnded && !this.#options.signal.aborted;
  }

  /** Returns the peer's image; undefined if a request must wait. A peer that stays silent ends the channel. */
  reach(): MemoryImage | undefined {
    const { connect, stepMs = 0 } = this.#options;
    const image = connect(this.#link.key);
    if (image?.isFrozen === false) {
      this.#silentSinceMs = undefined;
      return image;
    }
    this.#silentSinceMs ??= performance.now();
    // Where no time is simulated, a replacement of the export must not count as silence.
    const patienceMs = this.hasResynced ? stepMs || Infinity : stepMs / 2;
    if (performance.now() - this.#silentSinceMs >= patienceMs) this.end();
  }

  async copy({ ranges }: Slice): Promise<number> {
    const startedMs = performance.now();
    await this.#step((source, target) => {
      for (const block of ranges.flatMap(blocksOf)) target.copyBlock(source, block);
    });
    return performance.now() - startedMs;
  }

  flush(): Promise<void> {
    return this.#step(() => {});
  }

  setStamp(stamp: Stamp): Promise<void> {
    return this.#step((_, target) => target.setStamp(stamp));
  }

  end(): void {
    this.#hasEnded = true;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve(this.end());
  }

  async #step(apply: (source: MemoryImage, target: MemoryImage) => Promise<void> | void): Promise<void> {
    const { image, direction, signal, beforeStep } = this.#options;
    for (await beforeStep?.();; await sleep(RETRY_MS, signal)) {
      signal.throwIfAborted();
      const other = this.reach();
      if (!this.isAlive) throw new PeerError(this.#link.peer.id, "its resync was interrupted");
      if (other !== undefined) {
        return await (direction === "send" ? apply(image, other) : apply(other, image));
      }
    }
  }
}
