import { RuntimeError } from "./errors.ts";

/** A holder gets another slot only while it has fewer than this many for each free one. */
const HELD_PER_FREE = 4;

/** Counting semaphore that fails immediately instead of waiting for a free slot. */
export class Slots {
  #used = 0;
  /** Number of slots by holder. */
  readonly #held = new Map<string | undefined, number>();

  /** `what` names the slots in the error message, such as "exec sessions". */
  constructor(readonly what: string, readonly max: number) {}

  get used(): number {
    return this.#used;
  }

  /**
   * Acquires a slot; disposing of the result releases it. Throws `exhausted` if none is free, or if `holder` has its share: each
   * holder leaves about a fifth of the slots that it could take to others. Without a holder, all slots can be taken.
   */
  take(holder?: string): Disposable {
    if (this.#used >= this.max) {
      throw new RuntimeError(
        "exhausted",
        `Cannot open another of ${this.what}: ${this.max} are open already`,
      );
    }
    const held = this.#held.get(holder) ?? 0;
    if (holder !== undefined && held >= HELD_PER_FREE * (this.max - this.#used)) {
      throw new RuntimeError(
        "exhausted",
        `Cannot open another of ${this.what}: "${holder}" has ${held} open, and the rest is left to other clients`,
      );
    }
    this.#count(holder, 1);
    let isHeld = true;
    return {
      [Symbol.dispose]: () => {
        if (isHeld) this.#count(holder, -1);
        isHeld = false;
      },
    };
  }

  #count(holder: string | undefined, change: 1 | -1): void {
    const held = (this.#held.get(holder) ?? 0) + change;
    if (held > 0) this.#held.set(holder, held);
    else this.#held.delete(holder);
    this.#used += change;
  }
}
