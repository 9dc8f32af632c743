import { ipv4Number, ipv4Text } from "../../../runtime/lib/ipv4.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../runtime/network/subnet.ts";
import { fnv1a } from "../../../runtime/lib/text.ts";

/** Maximum number of virtual addresses in the networks of one workload. Each replica takes two, and further names get none. */
export const MAX_VIRTUAL_ADDRESSES = 16_384;
/**
 * Maximum number of addresses that stay reserved for services and workloads that no longer exist. Beyond it, the oldest become
 * free.
 */
export const MAX_UNUSED_ADDRESSES = 256;

/** Number of usable virtual addresses in the /16 network. */
const SPACE = 65_534;
/** Number of hashes that a slot tries. Even in a full book, most addresses are free. */
const ATTEMPTS = 64;

/** What a virtual address stands for: the place of a replica in its service. See `NetworkMember`. */
export interface Slot {
  owner: string;
  slot: number;
  /** Whether the address leads only to the replica in this slot. Otherwise, another replica stands in while that is not ready. */
  isExclusive: boolean;
}

/** Virtual addresses with their slots. */
export type AddressEntries = readonly (readonly [address: string, slot: Slot])[];

export interface BookOptions {
  /** Entries of the previous book, whose addresses clients may have kept. */
  earlier?: AddressEntries;
  /** Network of the addresses, a /16 in CIDR notation. */
  network?: string;
}

/**
 * The virtual addresses that a group of workloads with the same networks sees.
 *
 * An address is a hash of its slot, so nodes agree without a message. If two slots have the same hash, both take their next one, because
 * nodes may differ in which of them they have seen first. An address that was once given to a slot stays with it, because clients keep it.
 */
export class AddressBook {
  /** First address of the network, as a number. */
  readonly #base: number;
  readonly #slots: Map<string, Slot>;
  /** Address with which names are answered, by the key of the slot. */
  readonly #current = new Map<string, string>();

  /** Assigns addresses to `slots`. At {@linkcode MAX_VIRTUAL_ADDRESSES}, new slots get none. */
  constructor(slots: readonly Slot[], { earlier = [], network = DEFAULT_VIRTUAL_NETWORK }: BookOptions = {}) {
    this.#base = ipv4Number(network.split("/")[0]);
    const owners = new Set(slots.map(({ owner }) => owner));
    const used = earlier.filter(([, { owner }]) => owners.has(owner));
    const unused = earlier.filter(([, { owner }]) => !owners.has(owner)).slice(-MAX_UNUSED_ADDRESSES);
    // In this order, the addresses that have been unused for the longest time come first.
    this.#slots = new Map([...unused, ...used]);
    const known = new Set(used.map(([, slot]) => keyOf(slot)));
    let room = MAX_VIRTUAL_ADDRESSES - known.size;
    const distinct = new Map(slots.map((slot) => [keyOf(slot), slot]));
    this.#assign([...distinct].filter(([key]) => known.has(key) || room-- > 0));
  }

  /** All addresses that clients may know, also those of slots that no longer exist. */
  get entries(): AddressEntries {
    return [...this.#slots];
  }

  /** Returns the address of a slot; undefined if it has none. */
  addressOf(slot: Slot): string | undefined {
    return this.#current.get(keyOf(slot));
  }

  /** Returns the slot of an address; undefined if it has none. */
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
