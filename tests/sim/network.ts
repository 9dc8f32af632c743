import type { Random } from "../../gossip/random.ts";

/** Conditions of the simulated network. */
export interface LinkConditions {
  /** Fraction of lost packets. */
  loss: number;
  /** Minimum one-way delay, milliseconds. */
  delayMs: number;
  /** Maximum additional delay, milliseconds. */
  jitterMs: number;
  /** Fraction of duplicated packets. */
  duplicate: number;
}

/** An ideal local network. */
export const CALM: LinkConditions = { loss: 0, delayMs: 1, jitterMs: 0, duplicate: 0 };
/** Retransmission timeout of TCP, milliseconds. */
const TCP_RETRY_MS = 200;

/** Determines delay, loss and duplication of packets and streams; seeded, so that runs are reproducible. */
export class Network {
  conditions: LinkConditions;
  packets = 0;
  /** Total size of all sent packets, including lost ones. */
  bytes = 0;
  streamBytes = 0;
  /** Called for each message on a stream. `isFirst` is false for a response. */
  onStream: (message: Uint8Array, isFirst: boolean) => void = () => {};
  readonly #random: Random;
  #blocked: (from: number, to: number) => boolean = () => false;

  constructor(random: Random, conditions: LinkConditions) {
    this.#random = random;
    this.conditions = conditions;
  }

  /** Blocks the directions for which `isBlocked` returns true; without an argument, restores all traffic. */
  partition(isBlocked?: (from: number, to: number) => boolean): void {
    this.#blocked = isBlocked ?? (() => false);
  }

  isBlocked(from: number, to: number): boolean {
    return this.#blocked(from, to);
  }

  /** Returns the delay of each copy of a packet that arrives: none, one, or two. */
  packet(from: number, to: number, bytes: number): number[] {
    this.packets++;
    this.bytes += bytes;
    if (this.#blocked(from, to) || this.#random.float() < this.conditions.loss) return [];
    const delays = [this.#delay()];
    if (this.conditions.duplicate > 0 && this.#random.float() < this.conditions.duplicate) {
      delays.push(this.#delay());
    }
    return delays;
  }

  /** Returns the delay of one direction of a stream, including retransmissions. */
  stream(): number {
    let delayMs = this.#delay();
    while (this.#random.float() < this.conditions.loss) delayMs += TCP_RETRY_MS;
    return delayMs;
  }

  #delay(): number {
    return this.conditions.delayMs + this.#random.float() * this.conditions.jitterMs;
  }
}
