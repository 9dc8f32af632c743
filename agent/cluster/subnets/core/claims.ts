import type { Random } from "../../../../gossip/mod.ts";
import { overlaps, prefixOf } from "../../../../runtime/lib/cidr.ts";
import { cannot } from "../../../../runtime/lib/errors.ts";
import { networkSize } from "../../../../runtime/lib/ipv4.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../../runtime/network/subnet.ts";
import { type AddressRange, cidrAt, rangeOf } from "./address_range.ts";
import { type MachineRoutes, POOLS } from "./ranges.ts";

/**
 * Maximum number of subnets that a node can have in addition to its first. With the default subnet size, this
 * provides enough addresses for `MAX_WORKLOADS`. Beyond the limit, a spawn is rejected.
 */
export const MAX_FURTHER_SUBNETS = 16;

/** A node's claim to use one subnet for its containers. */
export interface SubnetClaim {
  /** The subnet, in IPv4 CIDR notation. */
  cidr: string;
  /**
   * When the node claimed the subnet, in milliseconds since the Unix epoch. In a conflict, the older claim
   * wins.
   */
  sinceMs: number;
}

/** A node's claim to its first subnet, and to any additional subnets that it has taken later. */
export interface Claim extends SubnetClaim {
  /** Claims to additional subnets. Absent if the node has only one subnet. */
  further?: readonly SubnetClaim[];
  /** Network of the node's virtual addresses, in IPv4 CIDR notation. Absent for the default network. */
  virtualNetwork?: string;
}

/** A node's requirements for a new subnet. */
export interface SubnetNeeds extends MachineRoutes, Pick<Claim, "virtualNetwork"> {
  /** The pool from which to take the subnet, in IPv4 CIDR notation. */
  pool: string;
  /**
   * Whether the operator set the pool explicitly. The pool must then not overlap any of the machine's routes,
   * except very broad ones such as a VPN's route to `10.0.0.0/8`.
   */
  isPoolGiven?: boolean;
  /** Prefix length of the subnet. */
  prefix: number;
  /**
   * The routes of the machine that enrols this node. An explicitly configured subnet pool must not overlap
   * them.
   */
  memberRoutes?: readonly string[];
}

type Entry = AddressRange & { nodeId: string; claim: SubnetClaim; isFurther: boolean };

/**
 * The subnet claims of all nodes. If two claims overlap, the older claim wins, with the lower node id as
 * tie-breaker. All nodes that know the same claims therefore agree on the owners, regardless of the order in
 * which they learned of the claims. A node's first subnet always wins over an additional subnet, because a
 * node cannot work without its first subnet.
 */
export class Claims {
  readonly #claims = new Map<string, Claim>();
  /** All claimed subnets, ordered by first address. A subnet comes after the subnets that contain it. */
  #sorted: Entry[] = [];
  #rivals: Map<SubnetClaim, string> | undefined;

  get nodeIds(): string[] {
    return [...this.#claims.keys()];
  }

  get(nodeId: string): Claim | undefined {
    return this.#claims.get(nodeId);
  }

  /** Id of the node with the oldest claim to a first subnet; undefined if there are no claims. */
  get oldest(): string | undefined {
    return this.#sorted.reduce<Entry | undefined>((a, b) => a && wins(a, b) ? a : b, undefined)?.nodeId;
  }

  /** Replaces the subnets that a node claims. Undefined removes the node's claim. */
  set(nodeId: string, claim: Claim | undefined): void {
    this.#rivals = undefined;
    if (this.#claims.delete(nodeId)) this.#sorted = this.#sorted.filter((each) => each.nodeId !== nodeId);
    if (claim === undefined) return;
    // Store a copy, because conflicts are looked up by the object identity of each claim, so no two claims
    // may be the same object.
    const own = structuredClone(claim);
    this.#claims.set(nodeId, own);
    for (const each of [own, ...own.further ?? []]) {
      const { start, end } = rangeOf(each.cidr);
      const last = this.#sorted.findLastIndex((other) => (other.start - start || end - other.end) <= 0);
      this.#sorted.splice(last + 1, 0, { nodeId, claim: each, isFurther: each !== own, start, end });
    }
  }

  /** The subnets of all nodes, in IPv4 CIDR notation. */
  get claimed(): string[] {
    return this.#sorted.map(({ claim }) => claim.cidr);
  }

  /**
   * Returns the id of a node whose subnet overlaps the first subnet of `nodeId` and wins that conflict.
   * Undefined if there is none.
   */
  rivalOf(nodeId: string): string | undefined {
    const claim = this.#claims.get(nodeId);
    return claim && this.#rivalOf(claim);
  }

  /**
   * Returns the additional subnets of a node. If a subnet has lost a conflict, `rival` is the id of the
   * winning node.
   */
  furtherOf(nodeId: string): { cidr: string; rival?: string }[] {
    const { further = [] } = this.#claims.get(nodeId) ?? {};
    return further.map((claim) => ({ cidr: claim.cidr, rival: this.#rivalOf(claim) }));
  }

  /** Returns the number of free subnets that {@linkcode choose} could pick from. */
  countFree(needs: SubnetNeeds): number {
    return subnetCount(this.#bestGaps(needs), needs.prefix);
  }

  /**
   * Returns a claim to a free subnet. It is picked at random, so that nodes that choose at the same time
   * rarely collide. Throws the errors of {@linkcode checkPool}, and `exhausted` if no subnet is free.
   *
   * If possible, the subnet overlaps none of the host's routes. Otherwise it overlaps only very broad ones
   * (`wideRoutes`). If the routes overlap all of one of the default {@linkcode POOLS}, the subnet comes from
   * another default pool.
   */
  choose(needs: SubnetNeeds, { random, nowMs }: { random: Pick<Random, "int">; nowMs: number }): Claim {
    if (needs.isPoolGiven) checkPool(needs);
    const size = networkSize(needs.prefix);
    const gaps = this.#bestGaps(needs);
    let offset = size * random.int(subnetCount(gaps, needs.prefix));
    for (const { start, end } of gaps) {
      if (offset < end - start) return { cidr: cidrAt(start + offset, needs.prefix), sinceMs: nowMs };
      offset -= end - start;
    }
    checkPool(needs);
    const reason = `it has no free /${needs.prefix} subnet; ` +
      "revoke nodes that are gone, or start this agent with a larger --subnet-pool";
    throw cannot(`use subnet pool "${needs.pool}"`, "exhausted", reason);
  }

  #rivalOf(claim: SubnetClaim): string | undefined {
    return (this.#rivals ??= findRivals(this.#sorted)).get(claim);
  }

  #bestGaps(needs: SubnetNeeds): AddressRange[] {
    const { pool, prefix, wideRoutes = [], memberRoutes = [], virtualNetwork = DEFAULT_VIRTUAL_NETWORK } =
      needs;
    const size = networkSize(prefix);
    const routes = [virtualNetwork, ...needs.routes, ...memberRoutes];
    const free = (cidr: string, avoided: readonly string[]) =>
      without(without([rangeOf(cidr)], { taken: this.#sorted, size }), {
        taken: avoided.map(rangeOf).filter(({ end }) => !Number.isNaN(end)).sort((a, b) => a.start - b.start),
        size,
      });
    // Fall back to another default subnet pool only if the machine's routes overlap this one. If the pool is
    // full because other nodes have claimed all its subnets, report an error instead.
    const mayLeave = !needs.isPoolGiven && POOLS.includes(pool) && free(pool, []).length > 0;
    for (const avoided of [[...routes, ...wideRoutes], routes]) {
      for (const each of mayLeave ? [pool, ...POOLS] : [pool]) {
        const gaps = free(each, avoided);
        if (gaps.length > 0) return gaps;
      }
    }
    return [];
  }
}

function subnetCount(gaps: readonly AddressRange[], prefix: number): number {
  return gaps.reduce((sum, { start, end }) => sum + (end - start) / networkSize(prefix), 0);
}

/**
 * Subtracts `taken` from `ranges`, and trims the remaining gaps to whole subnets of `size` addresses. `taken`
 * must be ordered by first address.
 */
function without(
  ranges: readonly AddressRange[],
  { taken, size }: { taken: readonly AddressRange[]; size: number },
): AddressRange[] {
  const gaps: AddressRange[] = [];
  for (const range of ranges) {
    let { start } = range;
    for (const each of taken) {
      const end = Math.min(range.end, Math.floor(each.start / size) * size);
      if (end > start) gaps.push({ start, end });
      start = Math.max(start, Math.ceil(each.end / size) * size);
    }
    if (range.end > start) gaps.push({ start, end: range.end });
  }
  return gaps.filter(({ start, end }) => end - start >= size);
}

/** Throws `invalid` if a pool overlaps the node's routes or the virtual addresses, or is smaller than a subnet. */
export function checkPool(needs: SubnetNeeds): void {
  const { pool, prefix, memberRoutes } = needs;
  const route = memberRoutes?.find((each) => overlaps(pool, each));
  const reason = prefixOf(pool) > prefix
    ? `it is smaller than this node's /${prefix} subnet`
    : describeOverlap(pool, needs) ?? (route && `it overlaps a member's route to ${route}`);
  if (reason === undefined) return;
  const why = `${reason}; start this agent with another --subnet-pool`;
  throw cannot(`use subnet pool "${pool}"`, "invalid", why);
}

/** Returns why workloads cannot have the addresses of `cidr` on a machine with these routes; undefined if they can. */
export function describeOverlap(
  cidr: string,
  { routes, virtualNetwork = DEFAULT_VIRTUAL_NETWORK }: Pick<SubnetNeeds, "routes" | "virtualNetwork">,
): string | undefined {
  if (overlaps(cidr, virtualNetwork)) return `it overlaps the virtual addresses, ${virtualNetwork}`;
  const route = routes.find((each) => overlaps(cidr, each));
  return route && `it overlaps this machine's route to ${route}`;
}

/**
 * Returns the network of virtual addresses that a node has stored with its subnet claim, in IPv4 CIDR
 * notation.
 */
export function virtualNetworkOf({ virtualNetwork = DEFAULT_VIRTUAL_NETWORK }: Claim): string {
  return virtualNetwork;
}

/**
 * Returns a normalized copy of a node's subnet claim, with its network of virtual addresses set to
 * `virtualNetwork`. By default, that network is left unchanged.
 */
export function inNetwork(claim: Claim, virtualNetwork = virtualNetworkOf(claim)): Claim {
  const { cidr, sinceMs, further = [] } = claim;
  return {
    cidr,
    sinceMs,
    ...further.length > 0 && { further },
    ...virtualNetwork !== DEFAULT_VIRTUAL_NETWORK && { virtualNetwork },
  };
}

/**
 * Finds overlaps among the subnets that nodes have claimed. Maps each claim that has to yield to the id of a
 * node whose overlapping claim takes precedence.
 */
function findRivals(sorted: readonly Entry[]): Map<SubnetClaim, string> {
  const rivals = new Map<SubnetClaim, string>();
  // Keep a stack of the subnets that enclose the current one. This finds all conflicts, because two subnets
  // can overlap only if one contains the other.
  const containing: Entry[] = [];
  for (const entry of sorted) {
    while (containing.length > 0 && containing.at(-1)!.end <= entry.start) containing.pop();
    for (const other of containing) {
      if (wins(entry, other)) rivals.set(other.claim, entry.nodeId);
      else rivals.set(entry.claim, other.nodeId);
    }
    containing.push(entry);
  }
  return rivals;
}

function wins(a: Entry, b: Entry): boolean {
  if (a.isFurther !== b.isFurther) return b.isFurther;
  return a.claim.sinceMs === b.claim.sinceMs ? a.nodeId < b.nodeId : a.claim.sinceMs < b.claim.sinceMs;
}
