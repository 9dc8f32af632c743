import type { Endpoint } from "../endpoint.ts";
import type { Random } from "../random.ts";
import { type Member, MemberStatus } from "./member.ts";

/** Address of a current or former member, or a join address. Join addresses have no name. */
export interface Address {
  name?: string;
  endpoint: Endpoint;
}

/**
 * Read access to the table of gossip members. {@linkcode isAway} uses it to check whether a member is alive.
 */
export interface MemberLookup {
  get(name: string): Member | undefined;
  values(): Iterable<Member>;
}

/**
 * Reports whether the member with this address is absent, that is, not alive. Identifies the member by name or, if the address has
 * no name, by endpoint.
 */
export function isAway({ name, endpoint }: Address, members: MemberLookup): boolean {
  if (name !== undefined) return members.get(name)?.status !== MemberStatus.alive;
  for (const member of members.values()) {
    if (member.status === MemberStatus.alive && member.endpoint.equals(endpoint.addr, endpoint.port)) {
      return false;
    }
  }
  return true;
}

/** Bounded set of addresses to contact again: those of removed members, and join addresses. */
export class RejoinAddresses {
  readonly #addresses = new Map<string, Address>();
  readonly #limit: number;

  constructor(limit: number) {
    this.#limit = limit;
  }

  get size(): number {
    return this.#addresses.size;
  }

  /**
   * Remembers a member's address as the most recent one. If that exceeds the limit, forgets the oldest
   * address.
   */
  remember(address: Address): void {
    const key = address.endpoint.toString();
    this.#addresses.delete(key);
    this.#addresses.set(key, address);
    if (this.#addresses.size > this.#limit) {
      const [oldest] = this.#addresses.keys();
      if (oldest !== undefined) this.#addresses.delete(oldest);
    }
  }

  /** Returns a random address for which `isWanted` is true. */
  pick(random: Random, isWanted: (address: Address) => boolean): Address | undefined {
    const wanted = [...this.#addresses.values()].filter(isWanted);
    return wanted.length === 0 ? undefined : wanted[random.int(wanted.length)];
  }
}
