/**
 * Maximum lead of a message's Lamport time over the local clock. The clocks of the members normally differ only by the messages
 * in flight. If a corrupt or malicious time far ahead were accepted, all other messages would seem old. So such a message is
 * refused.
 */
export const MAX_LEAP = 2 ** 20;
/**
 * Maximum Lamport time accepted from a push/pull or a snapshot. Much higher than the limit for messages, because a node that joins
 * an old cluster must catch up.
 */
export const MAX_ADOPTED = 2 ** 48;

/** Lamport clock of Serf; starts at 1. */
export class LamportClock {
  #time = 1;
  #refused = 0;

  get time(): number {
    return this.#time;
  }

  /** Number of Lamport times from received messages that this clock has rejected as implausibly far ahead. */
  get refused(): number {
    return this.#refused;
  }

  /** Returns the current value of this Lamport clock, and then increments the clock. */
  tick(): number {
    return this.#time++;
  }

  /**
   * Advances this Lamport clock past the time in a received message. Returns false if that time is
   * implausibly far ahead.
   */
  witness(time: number): boolean {
    return this.#follow(time, this.#time + MAX_LEAP);
  }

  /**
   * Advances this Lamport clock past a time that was received in a full state exchange (push/pull) or read
   * from a snapshot. Returns false, and changes nothing, if that time is implausibly far ahead.
   */
  adopt(time: number): boolean {
    return this.#follow(time, Math.max(MAX_ADOPTED, this.#time + MAX_LEAP));
  }

  #follow(time: number, limit: number): boolean {
    if (time > Math.min(limit, Number.MAX_SAFE_INTEGER - 2)) {
      this.#refused++;
      return false;
    }
    if (time >= this.#time) this.#time = time + 1;
    return true;
  }
}
