import { networkOf } from "../../../gossip/net/unauthenticated_connections.ts";

/**
 * The client and the workload that use a unit of one of the proxy's limited resources, such as a connection.
 * Used to share the resource fairly.
 */
export interface PoolUser {
  /** IP address of the client. All addresses of an IPv6 /64 count as one. */
  readonly client: string;
  /** The workload or service that the client is using. Empty while that is unknown. */
  readonly workload: string;
}

/** Something that occupies a pool slot, such as a connection. */
export interface Occupant {
  /**
   * Whether the connection or other occupant of the pool slot can be evicted without interrupting any work.
   * If absent, it counts as busy.
   */
  readonly isIdle?: boolean;
  /**
   * Closes the connection or other occupant because the pool has evicted it. Its slot in the pool has already
   * been released.
   */
  evict(): void;
}

/**
 * If no single client has this fraction of a workload's pool slots, the workload is simply popular and no
 * client is to blame. The pool then evicts any of the workload's idle slots before a busy one.
 */
const CROWDED_FRACTION = 1 / 10;

/**
 * A bounded pool of slots, such as connections, that clients and workloads share fairly
 * (docs/explanations/network.md). Anybody may fill the pool.
 *
 * When the pool is full, a newcomer evicts a slot of the heaviest user, which is either a client or a
 * workload. If it is a client, the slot is one with the workload that this client uses most. If it is a
 * workload, the slot is one of that workload's heaviest client. Among these slots, the oldest idle one is
 * evicted, or else the newest. A busy slot is evicted only for a newcomer that has fewer slots than its user.
 *
 * Usage per client and workload is tracked only from when the pool fills up until it is half empty.
 */
export class FairPool {
  readonly #slots = new Set<PoolSlot>();
  #census?: UsageIndex;

  /**
   * `max` is the capacity of this pool. Each of its slots also counts against `parent`, an overall pool that
   * several pools share. The parent must not have a parent itself.
   */
  constructor(readonly max: number, private readonly parent?: FairPool) {}

  get size(): number {
    return this.#slots.size;
  }

  /**
   * Takes a slot in the pool for a client's request or connection, and evicts another occupant if necessary.
   * Returns undefined if the pool is full and the client or workload already has its fair share.
   */
  take(poolUser: PoolUser, occupant: Occupant): PoolSlot | undefined {
    if (!this.#makeSpace(poolUser) || (this.parent && !this.parent.#makeSpace(poolUser))) return undefined;
    const slot = new PoolSlot(poolUser, occupant, this.#ledger);
    this.#ledger.add(slot);
    return slot;
  }

  readonly #ledger: Ledger = {
    add: (slot) => {
      this.#slots.add(slot);
      this.#census?.add(slot);
      if (this.parent) this.parent.#ledger.add(slot);
    },
    move: (slot) => {
      this.#census?.remove(slot);
      this.#census?.add(slot);
      if (this.parent) this.parent.#ledger.move(slot);
    },
    remove: (slot) => {
      this.#slots.delete(slot);
      if (this.size < this.max / 2) this.#census = undefined;
      this.#census?.remove(slot);
      if (this.parent) this.parent.#ledger.remove(slot);
    },
  };

  #makeSpace(newcomer: PoolUser): boolean {
    if (this.size < this.max) return true;
    const victim = (this.#census ??= new UsageIndex(this.#slots)).victim(newcomer);
    victim?.release();
    victim?.occupant.evict();
    return victim !== undefined;
  }
}

/** Callbacks through which a slot reports changes to the pool. */
type Ledger = Record<"add" | "move" | "remove", (slot: PoolSlot) => void>;

/** A slot in a {@linkcode FairPool}. */
export class PoolSlot implements PoolUser, Disposable {
  client: string;
  workload: string;
  #ledger?: Ledger;

  constructor({ client, workload }: PoolUser, readonly occupant: Occupant, ledger: Ledger) {
    this.client = client;
    this.workload = workload;
    this.#ledger = ledger;
  }

  /**
   * Counts this slot of the pool towards another client and workload from now on. Cheap enough to be called
   * for each request.
   */
  assign(client: string, workload: string): void {
    if (client === this.client && workload === this.workload) return;
    this.client = client;
    this.workload = workload;
    this.#ledger?.move(this);
  }

  /** Returns this slot to its pool. Idempotent. */
  release(): void {
    this.#ledger?.remove(this);
    this.#ledger = undefined;
  }

  [Symbol.dispose](): void {
    this.release();
  }
}

type Side = keyof PoolUser;
const SIDES = ["client", "workload"] as const;
const OTHER = { client: "workload", workload: "client" } as const;

/**
 * The slots that one client or one workload occupies in a pool of limited size, such as the proxy's
 * connection limit.
 */
interface Holding {
  /**
   * The pool slots, oldest first. For a client, each slot maps to the workload that it is used for. For a
   * workload, each slot maps to the client that uses it.
   */
  slots: Map<PoolSlot, string>;
  /**
   * The number of pool slots, broken down by the other party. If this entry belongs to a client, the keys are
   * workloads. If it belongs to a workload, the keys are clients.
   */
  counts: Map<string, number>;
}

/**
 * Groups the occupied slots of a limited pool, such as the proxy's connections, by the client and by the
 * workload that they count against.
 */
class UsageIndex {
  readonly #holdings = { client: new Map<string, Holding>(), workload: new Map<string, Holding>() };
  /**
   * The client and the workload that each pool slot counts against. A client is identified by its network
   * instead of its address.
   */
  readonly #keys = new Map<PoolSlot, PoolUser>();

  constructor(slots: Iterable<PoolSlot>) {
    for (const slot of slots) this.add(slot);
  }

  add(slot: PoolSlot): void {
    const keys = keysOf(slot);
    this.#keys.set(slot, keys);
    for (const side of SIDES) {
      const holding = this.#holdings[side].get(keys[side]) ?? { slots: new Map(), counts: new Map() };
      const other = keys[OTHER[side]];
      holding.slots.set(slot, other);
      holding.counts.set(other, (holding.counts.get(other) ?? 0) + 1);
      this.#holdings[side].set(keys[side], holding);
    }
  }

  remove(slot: PoolSlot): void {
    const keys = this.#keys.get(slot)!;
    this.#keys.delete(slot);
    for (const side of SIDES) {
      const { slots, counts } = this.#holdings[side].get(keys[side])!;
      const other = keys[OTHER[side]];
      const left = counts.get(other)! - 1;
      slots.delete(slot);
      if (left > 0) counts.set(other, left);
      else counts.delete(other);
      if (slots.size === 0) this.#holdings[side].delete(keys[side]);
    }
  }

  /**
   * Returns the connection to close so that `newcomer` gets its slot in the pool. Returns undefined if that
   * would not share the pool more fairly.
   */
  victim(newcomer: PoolUser): PoolSlot | undefined {
    const largest = this.#largest();
    if (largest === undefined) return undefined;
    const { side, holding: { slots, counts } } = largest;
    let partner = "";
    let most = 0;
    for (const [other, count] of counts) if (count >= most) [partner, most] = [other, count];
    const isCrowded = side === "workload" && most < slots.size * CROWDED_FRACTION;
    let newest: PoolSlot | undefined;
    for (const [slot, other] of slots) {
      if ((other === partner || isCrowded) && slot.occupant.isIdle) return slot;
      if (other === partner) newest = slot;
    }
    const keys = keysOf(newcomer);
    const own = this.#holdings[side].get(keys[side]);
    const isFairer = slots.size > (own?.slots.size ?? 0) + 1 ||
      most > (own?.counts.get(keys[OTHER[side]]) ?? 0) + 1;
    return isFairer ? newest : undefined;
  }

  #largest(): { side: Side; holding: Holding } | undefined {
    let largest: { side: Side; holding: Holding } | undefined;
    for (const side of SIDES) {
      for (const holding of this.#holdings[side].values()) {
        if (holding.slots.size > (largest?.holding.slots.size ?? 0)) largest = { side, holding };
      }
    }
    return largest;
  }
}

function keysOf({ client, workload }: PoolUser): PoolUser {
  return { client: client.includes(":") ? networkOf(client).network : client, workload };
}
