import { networkOf } from "../../../gossip/net/unauthenticated_connections.ts";

/** Who uses a place of a pool. */
export interface Holder {
  /** IP address of the client. All addresses of an IPv6 /64 count as one. */
  readonly client: string;
  /** Workload or service that the client uses; empty as long as that is unknown. */
  readonly workload: string;
}

/** What occupies a place, such as a connection. */
export interface Occupant {
  /** Whether an eviction would interrupt nothing; false if absent. */
  readonly isIdle?: boolean;
  /** Ends the occupant. Its place is already released. */
  evict(): void;
}

/**
 * A workload is crowded if none of its clients has this fraction of its places. No client is to blame then, and any idle place is
 * evicted before a busy one.
 */
const CROWDED_FRACTION = 1 / 10;

/**
 * A bounded pool that clients and workloads share (docs/explanations/proxy.md). Anybody may fill it. When it is full, a newcomer evicts
 * a place of the largest holder, be that a client or a workload: of that client's largest workload, or of that workload's largest
 * client. The oldest idle place goes first, otherwise the newest one. A busy place is evicted only for a newcomer that has fewer.
 *
 * Places are counted by holder only from the moment at which the pool is full until it is half empty.
 */
export class Shares {
  readonly #places = new Set<Place>();
  #census?: Census;

  /** Each place also takes one of `parent`, a pool that several pools share and that has no parent itself. */
  constructor(readonly max: number, private readonly parent?: Shares) {}

  get size(): number {
    return this.#places.size;
  }

  /** Takes a place, if necessary by an eviction. Returns undefined if the pool is full and the holder has its share. */
  take(holder: Holder, occupant: Occupant): Place | undefined {
    if (!this.#makeRoom(holder) || (this.parent && !this.parent.#makeRoom(holder))) return undefined;
    const place = new Place(holder, occupant, this.#ledger);
    this.#ledger.add(place);
    return place;
  }

  readonly #ledger: Ledger = {
    add: (place) => {
      this.#places.add(place);
      this.#census?.add(place);
      if (this.parent) this.parent.#ledger.add(place);
    },
    move: (place) => {
      this.#census?.remove(place);
      this.#census?.add(place);
      if (this.parent) this.parent.#ledger.move(place);
    },
    remove: (place) => {
      this.#places.delete(place);
      if (this.size < this.max / 2) this.#census = undefined;
      this.#census?.remove(place);
      if (this.parent) this.parent.#ledger.remove(place);
    },
  };

  #makeRoom(newcomer: Holder): boolean {
    if (this.size < this.max) return true;
    const victim = (this.#census ??= new Census(this.#places)).victim(newcomer);
    victim?.release();
    victim?.occupant.evict();
    return victim !== undefined;
  }
}

/** The changes that a place reports to its pool. */
type Ledger = Record<"add" | "move" | "remove", (place: Place) => void>;

/** A place in {@linkcode Shares}. */
export class Place implements Holder, Disposable {
  client: string;
  workload: string;
  #ledger?: Ledger;

  constructor({ client, workload }: Holder, readonly occupant: Occupant, ledger: Ledger) {
    this.client = client;
    this.workload = workload;
    this.#ledger = ledger;
  }

  /** Counts the place for another holder from now on. Cheap enough to be called for each request. */
  assign(client: string, workload: string): void {
    if (client === this.client && workload === this.workload) return;
    this.client = client;
    this.workload = workload;
    this.#ledger?.move(this);
  }

  /** Frees the place. Idempotent. */
  release(): void {
    this.#ledger?.remove(this);
    this.#ledger = undefined;
  }

  [Symbol.dispose](): void {
    this.release();
  }
}

type Side = keyof Holder;
const SIDES = ["client", "workload"] as const;
const OTHER = { client: "workload", workload: "client" } as const;

/** The places of one client or workload. */
interface Holding {
  /** The oldest first, each with its workload or client. */
  places: Map<Place, string>;
  /** Number of places by workload or client. */
  counts: Map<string, number>;
}

/** The places of a pool by client and by workload. */
class Census {
  readonly #holdings = { client: new Map<string, Holding>(), workload: new Map<string, Holding>() };
  /** Holder for which each place is counted, with the client's network instead of its address. */
  readonly #keys = new Map<Place, Holder>();

  constructor(places: Iterable<Place>) {
    for (const place of places) this.add(place);
  }

  add(place: Place): void {
    const keys = keysOf(place);
    this.#keys.set(place, keys);
    for (const side of SIDES) {
      const holding = this.#holdings[side].get(keys[side]) ?? { places: new Map(), counts: new Map() };
      const other = keys[OTHER[side]];
      holding.places.set(place, other);
      holding.counts.set(other, (holding.counts.get(other) ?? 0) + 1);
      this.#holdings[side].set(keys[side], holding);
    }
  }

  remove(place: Place): void {
    const keys = this.#keys.get(place)!;
    this.#keys.delete(place);
    for (const side of SIDES) {
      const { places, counts } = this.#holdings[side].get(keys[side])!;
      const other = keys[OTHER[side]];
      const left = counts.get(other)! - 1;
      places.delete(place);
      if (left > 0) counts.set(other, left);
      else counts.delete(other);
      if (places.size === 0) this.#holdings[side].delete(keys[side]);
    }
  }

  /** Returns the place to evict for a newcomer; undefined if that would not be fairer. */
  victim(newcomer: Holder): Place | undefined {
    const largest = this.#largest();
    if (largest === undefined) return undefined;
    const { side, holding: { places, counts } } = largest;
    let partner = "";
    let most = 0;
    for (const [other, count] of counts) if (count >= most) [partner, most] = [other, count];
    const isCrowded = side === "workload" && most < places.size * CROWDED_FRACTION;
    let newest: Place | undefined;
    for (const [place, other] of places) {
      if ((other === partner || isCrowded) && place.occupant.isIdle) return place;
      if (other === partner) newest = place;
    }
    const keys = keysOf(newcomer);
    const own = this.#holdings[side].get(keys[side]);
    const isFairer = places.size > (own?.places.size ?? 0) + 1 ||
      most > (own?.counts.get(keys[OTHER[side]]) ?? 0) + 1;
    return isFairer ? newest : undefined;
  }

  #largest(): { side: Side; holding: Holding } | undefined {
    let largest: { side: Side; holding: Holding } | undefined;
    for (const side of SIDES) {
      for (const holding of this.#holdings[side].values()) {
        if (holding.places.size > (largest?.holding.places.size ?? 0)) largest = { side, holding };
      }
    }
    return largest;
  }
}

function keysOf({ client, workload }: Holder): Holder {
  return { client: client.includes(":") ? networkOf(client).network : client, workload };
}
