import type { Endpoint } from "../endpoint.ts";
import type { Random } from "../random.ts";
import type { Members } from "./members.ts";
import { type Address, isAway } from "./rejoin.ts";

/**
 * Number of attempts to contact former members after which the delay between attempts doubles. With fewer former members, the delay
 * doubles each time all of them have been contacted.
 */
const ROUND = 32;
/** Initial delay between attempts to contact former members, milliseconds. */
const FIRST_PAUSE_MS = 100;
/** Maximum delay between attempts to contact former members, milliseconds. */
const LONGEST_PAUSE_MS = 30_000;
/**
 * Maximum number of former members contacted in parallel. More than one, because an attempt to contact an unresponsive host lasts
 * until the stream times out.
 */
const PARALLEL = 4;
/**
 * Delays before the additional contacts after a successful rejoin, in milliseconds. If all nodes restart at once, separate clusters
 * can form. To merge them, each additional contact goes to a former member that is still absent.
 */
const BINDING_PAUSES_MS = [1_000, 2_000, 4_000, 8_000, 16_000];
/** Maximum number of random picks among the former members to find one that is still absent. */
const LOOKS = 16;

/** Dependencies of {@linkcode Rejoiner}. */
export interface RejoinerOptions {
  members: Members;
  random: Random;
  later(delayMs: number, run: () => void): void;
  /** Joins the cluster through the node at an address. */
  contact(to: Endpoint, done: (error: string | undefined) => void): void;
  /** Called for each former member that is still absent when the rejoin is complete. */
  forgotten(address: Address): void;
}

/**
 * Rejoins the cluster after a restart. Contacts former members with exponential backoff until one responds, then a few more that
 * are still absent. If all nodes restart at once, separate clusters can form, and these additional contacts merge them.
 */
export class Rejoiner {
  readonly #options: RejoinerOptions;
  #former: Address[] = [];
  #tries = 0;
  #open = 0;
  #isBinding = false;

  constructor(options: RejoinerOptions) {
    this.#options = options;
  }

  /** Number of former members that the current rejoin may contact; 0 once the rejoin is complete. */
  get size(): number {
    return this.#former.length;
  }

  /** Starts to contact up to `limit` former members, in random order. */
  start(former: readonly Address[], limit: number): void {
    const { random } = this.#options;
    const shuffled = [...former];
    for (let i = 0; i < Math.min(limit, shuffled.length); i++) {
      const j = i + random.int(shuffled.length - i);
      [shuffled[i], shuffled[j]] = [shuffled[j], shuffled[i]];
    }
    this.#former = shuffled.slice(0, limit);
    if (this.#former.length > 0) this.#search();
  }

  #search(): void {
    const { members, random, later, contact } = this.#options;
    if (this.#isBinding) return;
    if (members.aliveCount > 1) return this.#bind(0);
    if (this.#open < PARALLEL) {
      this.#open++;
      const { endpoint } = this.#former[this.#tries++ % this.#former.length];
      contact(endpoint, (error) => {
        this.#open--;
        if (error === undefined) this.#bind(0);
      });
    }
    const round = Math.floor(this.#tries / Math.min(ROUND, this.#former.length));
    const pauseMs = Math.min(LONGEST_PAUSE_MS, FIRST_PAUSE_MS * 2 ** Math.min(round, 16));
    later(pauseMs * (0.5 + random.float()), () => this.#search());
  }

  #bind(step: number): void {
    if (step === 0 && this.#isBinding) return;
    this.#isBinding = true;
    const { random, later, contact, forgotten, members } = this.#options;
    if (step >= BINDING_PAUSES_MS.length) {
      for (const address of this.#former) if (isAway(address, members)) forgotten(address);
      this.#former = [];
      return;
    }
    later(BINDING_PAUSES_MS[step] * (0.5 + random.float()), () => {
      const away = this.pickAway();
      if (away !== undefined) contact(away.endpoint, () => {});
      this.#bind(step + 1);
    });
  }

  /** Returns a random former member that is still absent; undefined if none is found. */
  pickAway(): Address | undefined {
    if (this.#former.length === 0) return undefined;
    const { random, members } = this.#options;
    for (let looks = 0; looks < LOOKS; looks++) {
      const address = this.#former[random.int(this.#former.length)];
      if (isAway(address, members)) return address;
    }
  }
}
