import { sleep } from "../../lib/async.ts";
import { PeerError } from "../contract.ts";
import type { PeerLink } from "../peer_link.ts";
import { blocksOf } from "../resync/block_ranges.ts";
import type { Channel, Slice } from "../resync/transfer.ts";
import type { Stamp } from "../stamp.ts";
import type { MemoryImage } from "./memory_image.ts";

/** How often a request is retried while the simulated copy of a volume does not respond, in milliseconds. */
export const RETRY_MS = 50;

/** The simulated connections from a volume's primary to the NBD exports of its mirrors. */
export interface Exports {
  /**
   * Returns the disk image behind the mirror's NBD export that has this TLS key, or undefined if the export
   * is closed or unreachable.
   */
  connect(key: string): MemoryImage | undefined;
  /**
   * Timeout of a call to a mirror during a mount or a change of the mirrors, in milliseconds. If absent,
   * calls time out after a minute, and an unreachable mirror fails at once.
   */
  stepMs?: number;
  /** Awaited before each step of a transfer, so that a test can let time pass or cause a fault there. */
  beforeStep?(): Promise<void>;
}

interface Options extends Exports {
  image: MemoryImage;
  direction: "send" | "receive";
  signal: AbortSignal;
}

/**
 * An in-memory {@linkcode Channel} for tests. It replaces the QEMU daemon and the copy jobs that send blocks
 * to a mirror during a resync.
 */
export class MemoryChannel implements Channel, AsyncDisposable {
  readonly roundTripMs = 0;
  /**
   * Whether all blocks have been sent to the mirror. The simulated primary sets this at the end of the
   * resync.
   */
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

  /**
   * Returns the simulated disk image of the mirror, or undefined if the mirror does not respond and the
   * request must wait. Ends the channel if the mirror stays unresponsive for too long.
   */
  reach(): MemoryImage | undefined {
    const { connect, stepMs = 0 } = this.#options;
    const image = connect(this.#link.key);
    if (image?.isFrozen === false) {
      this.#silentSinceMs = undefined;
      return image;
    }
    this.#silentSinceMs ??= performance.now();
    // How long to wait for an unresponsive mirror. In tests that do not simulate time, wait indefinitely once
    // the resync has finished, so that the pause while the mirror reopens its NBD export does not count as a
    // timeout.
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
