import { ipv4Number, ipv4Text } from "../../../runtime/lib/ipv4.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../runtime/network/subnet.ts";
import { fnv1a } from "../../../runtime/lib/text.ts";

/**
 * Maximum number of virtual IP addresses, which DNS returns for service names, across the private networks of
 * one workload. Each replica takes two addresses. Beyond the limit, new replicas get no virtual address.
 */
export const MAX_VIRTUAL_ADDRESSES = 16_384;
/**
 * Maximum number of virtual addresses that stay reserved for services and workloads that no longer exist.
 * Beyond the limit, the oldest reservations are released.
 */
export const MAX_UNUSED_ADDRESSES = 256;

/** Number of usable virtual addresses in the /16 network. */
const SPACE = 65_534;
/**
 * Number of hash values that are tried to find a free virtual IP address for a replica. This is enough
 * because most addresses are free even at {@linkcode MAX_VIRTUAL_ADDRESSES}.
 */
const ATTEMPTS = 64;

/** What a virtual address refers to: a replica slot of a service. See `NetworkMember`. */
export interface Slot {
  owner: string;
  slot: number;
  /**
   * Whether the virtual address leads only to the replica with the number `slot`. If false, another replica
   * of the service gets the connections while that replica is not ready.
   */
  isExclusive: boolean;
}

/** Virtual addresses, each with the replica slot that it refers to. */
export type AddressEntries = readonly (readonly [address: string, slot: Slot])[];

export interface BookOptions {
  /**
   * Virtual addresses that the previous address book had assigned to replicas. They are kept, because clients
   * may have cached them.
   */
  earlier?: AddressEntries;
  /** Network from which the virtual addresses are taken, a /16 in CIDR notation. */
  network?: string;
}

/**
 * The virtual addresses that are visible to all workloads with the same set of private networks.
 *
 * An address is a hash of the replica slot, so all nodes agree without exchanging messages. If two slots hash
 * to the same address, both move on to the next hash, because nodes may have seen the two slots in a
 * different order. Once assigned, an address stays with the slot, because clients cache addresses.
 */
export class AddressBook {
  /** First address of the network, as a number. */
  readonly #base: number;
  readonly #slots: Map<string, Slot>;
  /** The virtual IP address that DNS currently returns for each replica slot, by the slot's key. */
  readonly #current = new Map<string, string>();

  /**
   * Assigns a virtual IP address to each of the replicas in `slots`. Once {@linkcode MAX_VIRTUAL_ADDRESSES}
   * are assigned, further replicas get none.
   */
  constructor(slots: readonly Slot[], { earlier = [], network = DEFAULT_VIRTUAL_NETWORK }: BookOptions = {}) {
    this.#base = ipv4Number(network.split("/")[0]);
    const owners = new Set(slots.map(({ owner }) => owner));
    const used = earlier.filter(([, { owner }]) => owners.has(owner));
    const unused = earlier.filter(([, { owner }]) => !owners.has(owner)).slice(-MAX_UNUSED_ADDRESSES);
    // Put the unused virtual addresses first in the map, starting with the one that has been unused longest,
    // so that they are released in that order.
    this.#slots = new Map([...unused, ...used]);
    const known = new Set(used.map(([, slot]) => keyOf(slot)));
    let room = MAX_VIRTUAL_ADDRESSES - known.size;
    const distinct = new Map(slots.map((slot) => [keyOf(slot), slot]));
    this.#assign([...distinct].filter(([key]) => known.has(key) || room-- > 0));
  }

  /**
   * All virtual addresses that clients may have cached, including the addresses of replicas that no longer
   * exist.
   */
  get entries(): AddressEntries {
    return [...this.#slots];
  }

  /** Returns the virtual address of a replica slot, or undefined if it has none. */
  addressOf(slot: Slot): string | undefined {
    return this.#current.get(keyOf(slot));
  }

  /**
   * Returns the replica slot that a virtual address refers to, or undefined if the address is not assigned.
   */
  slotAt(address: string): Slot | undefined {
    return this.#slots.get(address);
  }

  #hashed(text: string): string {
    return ipv4Text(this.#base + fnv1a(text) % SPACE + 1);
  }

  #assign(pending: [key: string, slot: Slot][]): void {
    const tried = new Set<string>();
    for (let attempt = 0; pending.length > 0 && attempt < ATTEMPTS; attempt++) {
      for (const [address, rivals] of Map.groupBy(pending, ([key]) => this.#hashed(`${attempt}/${key}`))) {
        const [[key, slot]] = rivals;
        if (rivals.length === 1 && !tried.has(address) && keyOf(this.#slots.get(address) ?? slot) === key) {
          this.#slots.set(address, slot);
          this.#current.set(key, address);
        }
        tried.add(address);
      }
      pending = pending.filter(([key]) => !this.#current.has(key));
    }
  }
}

function keyOf({ owner, slot, isExclusive }: Slot): string {
  return `${isExclusive ? "only" : "any"}/${slot}/${owner}`;
}
