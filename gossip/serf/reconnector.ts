import { backoffMs } from "../../runtime/lib/backoff.ts";
import { elementAt, swap } from "../../runtime/lib/elements.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Random } from "../random.ts";
import type { Member } from "./member.ts";
import type { Members } from "./members.ts";
import { type Address, isAway, RejoinAddresses } from "./rejoin.ts";

/** Maximum number of stored join addresses. */
const MAX_SEEDS = 64;
/** Maximum backoff between attempts to contact join addresses, in reconnect intervals. */
const MAX_SEED_PAUSE = 16;
/**
 * Share of reconnect attempts that go to failed members. The other attempts go to members that have already been removed from the
 * member list.
 */
const FAILED_SHARE = 0.8;
/**
 * Delays before each round of quick reconnect attempts ({@linkcode Reconnector.hurry}), in milliseconds.
 * There are several rounds, because a network interface gets its routes some time after its address.
 */
const HURRY_DELAYS_MS = [0, 1_000, 2_000, 4_000, 8_000];

export interface ReconnectorOptions {
  /** Maximum number of stored addresses of removed members. */
  remembered: number;
  members: Members;
  random: Random;
  later(delayMs: number, run: () => void): void;
  /** Joins the cluster through the node at an address. With `announce`, broadcasts a join intent afterwards. */
  contact(to: Endpoint, options: { announce: boolean }, done: (error: string | undefined) => void): void;
}

/**
 * Reconnects to absent members: contacts them periodically without a time limit, so that a partition of any duration
 * heals.
 */
export class Reconnector {
  readonly #options: ReconnectorOptions;
  readonly #forgotten: RejoinAddresses;
  /** Join addresses given to this node. */
  readonly #seeds = new RejoinAddresses(MAX_SEEDS);
  readonly #rejoiner: Rejoiner;
  #seedPause = 1;
  #seedWait = 1;
  /**
   * Counts the calls of {@linkcode hurry}, which schedules extra attempts to reconnect. A new call cancels
   * the remaining attempts of the previous call.
   */
  #hurries = 0;

  constructor(options: ReconnectorOptions) {
    this.#options = options;
    this.#forgotten = new RejoinAddresses(options.remembered);
    this.#rejoiner = new Rejoiner({
      members: options.members,
      random: options.random,
      later: (delayMs, run) => options.later(delayMs, run),
      contact: (to, done) => options.contact(to, { announce: false }, done),
      forgotten: (address) => this.#forgotten.remember(address),
    });
  }

  /** Number of addresses of absent nodes that are remembered for reconnecting. */
  get remembered(): number {
    return this.#forgotten.size + this.#seeds.size + this.#rejoiner.size;
  }

  /**
   * Rejoins the cluster through `former`, the members in the snapshot; see {@linkcode Rejoiner}. The
   * addresses in `others` are used for the rejoin only if `former` is empty, because most of them may be gone
   * for good. Otherwise they are only contacted occasionally.
   */
  rejoin(former: readonly Address[], others: readonly Address[]): void {
    const { members, remembered } = this.#options;
    // Skip addresses that an alive member is using. That includes this node, which may have taken over a
    // former member's address. Contacting itself would wrongly count as a successful rejoin.
    const isForeign = ({ endpoint }: Address) => isAway({ endpoint }, members);
    const [first, later] = [former.filter(isForeign), others.filter(isForeign)];
    if (first.length > 0) { for (const address of later) this.#forgotten.remember(address); }
    this.#rejoiner.start(first.length > 0 ? first : later, remembered);
  }

  /**
   * Stores the address of a failed member that has been removed from the member list, so that it can still be
   * contacted.
   */
  remember(member: Member): void {
    this.#forgotten.remember({ name: member.name, endpoint: member.endpoint });
  }

  /** Stores a join address given to this node. */
  addSeed(endpoint: Endpoint): void {
    this.#seeds.remember({ endpoint });
  }

  /**
   * Contacts one failed or removed member, with a probability that grows with the share of failed members. Also contacts one join
   * address at which no member is alive, with exponential backoff.
   */
  tryOne(): void {
    const { members, random, contact } = this.#options;
    const { failed, aliveCount } = members;
    if (random.float() <= Math.max(failed.size, 1) / Math.max(1, aliveCount)) {
      const target = this.#pickGone();
      if (target !== undefined) contact(target, { announce: false }, () => {});
    }
    if (aliveCount > 1 && --this.#seedWait > 0) return;
    const seed = this.#seeds.pick(random, (address) => isAway(address, members));
    this.#seedPause = Math.min(MAX_SEED_PAUSE, this.#seedPause * 2);
    this.#seedWait = this.#seedPause;
    if (seed === undefined) return;
    contact(seed.endpoint, { announce: true }, (error) => {
      if (error === undefined) this.#seedPause = this.#seedWait = 1;
    });
  }

  /**
   * Speeds up reconnection: contacts an alive member, an absent member and a join address a few times in the
   * next seconds, instead of waiting for the next interval. A later call replaces the remaining rounds.
   */
  hurry(pickAlive: () => Endpoint | undefined): void {
    const { members, random, later, contact } = this.#options;
    const call = ++this.#hurries;
    const round = (step: number) => {
      if (step === HURRY_DELAYS_MS.length) return;
      later(elementAt(HURRY_DELAYS_MS, step), () => {
        if (call !== this.#hurries) return;
        for (const target of [pickAlive(), this.#pickGone(), this.#rejoiner.pickAway()?.endpoint]) {
          if (target !== undefined) contact(target, { announce: false }, () => {});
        }
        const seed = this.#seeds.pick(random, (address) => isAway(address, members));
        if (seed !== undefined) contact(seed.endpoint, { announce: true }, () => {});
        round(step + 1);
      });
    };
    round(0);
  }

  #pickGone(): Endpoint | undefined {
    const { members, random } = this.#options;
    const failed = [...members.failed];
    const forgotten = this.#forgotten.pick(random, (address) => isAway(address, members));
    if (failed.length === 0 || (forgotten !== undefined && random.float() >= FAILED_SHARE)) {
      return forgotten?.endpoint;
    }
    return elementAt(failed, random.int(failed.length)).endpoint;
  }
}

/**
 * The delay between attempts to contact former members doubles after each round. A round ends when all former
 * members have been tried, or after this many attempts.
 */
const ROUND = 32;
/** Initial delay between attempts to contact former members, in milliseconds. */
const FIRST_PAUSE_MS = 100;
/** Maximum delay between attempts to contact former members, in milliseconds. */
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
const MERGE_CONTACT_DELAYS_MS = [1_000, 2_000, 4_000, 8_000, 16_000];
/** Maximum number of random picks among the former members to find one that is still absent. */
const MAX_RANDOM_PICKS = 16;

export interface RejoinerOptions extends Pick<ReconnectorOptions, "members" | "random" | "later"> {
  /** Joins the cluster through the node at an address. */
  contact(to: Endpoint, done: (error: string | undefined) => void): void;
  /** Called for each former member that is still absent when the rejoin is complete. */
  forgotten(address: Address): void;
}

/**
 * Rejoins the cluster after a restart. Contacts former members with exponential backoff until one responds, then a few more that
 * are still absent. If all nodes restart at once, separate clusters can form, and these additional contacts merge them.
 */
class Rejoiner {
  readonly #options: RejoinerOptions;
  #former: Address[] = [];
  #tries = 0;
  #open = 0;
  #isBinding = false;

  constructor(options: RejoinerOptions) {
    this.#options = options;
  }

  /**
   * Number of previously known members that this node may still contact to rejoin the cluster; 0 once it has
   * rejoined.
   */
  get size(): number {
    return this.#former.length;
  }

  /** Starts to contact up to `limit` former members, in random order. */
  start(former: readonly Address[], limit: number): void {
    const { random } = this.#options;
    const shuffled = [...former];
    for (let i = 0; i < Math.min(limit, shuffled.length); i++) {
      swap(shuffled, i, i + random.int(shuffled.length - i));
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
      const { endpoint } = elementAt(this.#former, this.#tries++ % this.#former.length);
      contact(endpoint, (error) => {
        this.#open--;
        if (error === undefined) this.#bind(0);
      });
    }
    const round = Math.floor(this.#tries / Math.min(ROUND, this.#former.length));
    const pauseMs = backoffMs(round, { firstMs: FIRST_PAUSE_MS, maxMs: LONGEST_PAUSE_MS });
    later(pauseMs * (0.5 + random.float()), () => this.#search());
  }

  #bind(step: number): void {
    if (step === 0 && this.#isBinding) return;
    this.#isBinding = true;
    const { random, later, contact, forgotten, members } = this.#options;
    if (step >= MERGE_CONTACT_DELAYS_MS.length) {
      for (const address of this.#former) if (isAway(address, members)) forgotten(address);
      this.#former = [];
      return;
    }
    later(elementAt(MERGE_CONTACT_DELAYS_MS, step) * (0.5 + random.float()), () => {
      const away = this.pickAway();
      if (away !== undefined) contact(away.endpoint, () => {});
      this.#bind(step + 1);
    });
  }

  /** Returns a random former member that is still absent; undefined if none is found. */
  pickAway(): Address | undefined {
    if (this.#former.length === 0) return undefined;
    const { random, members } = this.#options;
    for (let looks = 0; looks < MAX_RANDOM_PICKS; looks++) {
      const address = elementAt(this.#former, random.int(this.#former.length));
      if (isAway(address, members)) return address;
    }
  }
}
