import { fnv1a } from "../../runtime/lib/text.ts";
import { workloadNames } from "./dns/message.ts";

/** Maximum number of names with a virtual address on a node. */
export const MAX_VIRTUAL_ADDRESSES = 16_384;

/** First two octets of all virtual addresses; see VIRTUAL_NETWORK of runtime/network/. */
const PREFIX = "10.127";
/** Number of usable virtual addresses in the /16 network. */
const SPACE = 65_534;

interface Entry {
  /** Offset of the virtual address in the /16 network, from 1 to {@linkcode SPACE}. */
  index: number;
  /** Whether a workload currently has the name. */
  isUsed: boolean;
}

/**
 * Virtual addresses that this node has assigned to workload names, per private network. A name keeps its address even while no
 * workload has the name, and across restarts of the agent, because clients cache addresses.
 */
export class AddressBook {
  readonly #entries = new Map<string, Entry>();
  readonly #taken = new Set<number>();

  /** Restores the entries from the result of {@linkcode serialise}. Malformed entries are ignored. */
  constructor(text = "[]") {
    const entries: unknown = parseJson(text);
    for (const entry of Array.isArray(entries) ? entries : []) {
      const [key, index, isUsed] = Array.isArray(entry) ? entry : [];
      const isIndex = Number.isInteger(index) && index >= 1 && index <= SPACE && !this.#taken.has(index);
      if (typeof key !== "string" || !isIndex || this.#entries.has(key)) continue;
      this.#entries.set(key, { index, isUsed: isUsed === true });
      this.#taken.add(index);
    }
  }

  /** Returns the virtual address of a name; undefined if no workload has the name. */
  find(network: string, name: string): string | undefined {
    const entry = this.#entries.get(keyOf(network, name));
    return entry?.isUsed ? `${PREFIX}.${entry.index >> 8}.${entry.index & 255}` : undefined;
  }

  /**
   * Resolves a name that a workload with the given search domains has queried: its private networks, or other parts of names in
   * them, such as `shop.edge` for names that end with `.shop` in the network "edge". Returns the virtual address; undefined if no
   * workload has the name.
   */
  resolve(domains: readonly string[], queried: string): string | undefined {
    for (const wanted of workloadNames(queried)) {
      for (const network of domains) {
        if (wanted.network !== undefined && wanted.network !== network) continue;
        const address = this.find(network, wanted.name);
        if (address !== undefined) return address;
      }
    }
  }

  /**
   * Sets the names that workloads currently have, and assigns addresses to new names. Returns whether anything has changed.
   *
   * At the limit of {@linkcode MAX_VIRTUAL_ADDRESSES}, each new name evicts the name that has been unused for the longest time. If
   * all names are in use, new names get no address.
   */
  use(names: Iterable<{ network: string; name: string }>): boolean {
    const used = new Set(Array.from(names, ({ network, name }) => keyOf(network, name)));
    let isChanged = false;
    for (const [key, entry] of [...this.#entries]) {
      if (entry.isUsed === used.has(key)) continue;
      isChanged = true;
      entry.isUsed = !entry.isUsed;
      // Moves the entry to the end of the map, so that the name that became unused first is evicted first.
      this.#entries.delete(key);
      this.#entries.set(key, entry);
    }
    for (const key of used) {
      if (this.#entries.has(key) || !this.#makeRoom()) continue;
      isChanged = true;
      const index = this.#freeIndex(key);
      this.#taken.add(index);
      this.#entries.set(key, { index, isUsed: true });
    }
    return isChanged;
  }

  serialise(): string {
    return JSON.stringify(Array.from(this.#entries, ([key, { index, isUsed }]) => [key, index, isUsed]));
  }

  #makeRoom(): boolean {
    if (this.#entries.size < MAX_VIRTUAL_ADDRESSES) return true;
    for (const [key, { index, isUsed }] of this.#entries) {
      if (isUsed) continue;
      this.#entries.delete(key);
      this.#taken.delete(index);
      return true;
    }
    return false;
  }

  /** Returns a free index, derived from a hash of the name, so that the address is the same on most nodes. */
  #freeIndex(key: string): number {
    let index = fnv1a(key) % SPACE;
    while (this.#taken.has(index + 1)) index = (index + 1) % SPACE;
    return index + 1;
  }
}

function keyOf(network: string, name: string): string {
  return `${name}.${network}`;
}

/** Parses JSON; returns undefined if it is malformed. */
export function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    return undefined;
  }
}
