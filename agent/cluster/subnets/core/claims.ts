import type { Random } from "../../../../gossip/mod.ts";
import { RuntimeError } from "../../../../runtime/lib/errors.ts";
import { networkSize } from "../../../../runtime/lib/ipv4.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../../runtime/network/subnet.ts";
import { type AddressRange, cidrAt, overlaps, prefixOf, rangeOf } from "./cidr.ts";
import { type MachineRoutes, POOLS } from "./ranges.ts";

/**
 * Maximum number of subnets of a node besides its first. Those of the default size then have room for `MAX_WORKLOADS`. Beyond
 * the limit, a spawn is refused.
 */
export const MAX_FURTHER_SUBNETS = 16;

/** A claim to one subnet. */
export interface SubnetClaim {
  /** IPv4 CIDR. */
  cidr: string;
  /** Time of the claim, milliseconds since the epoch. */
  sinceMs: number;
}

/** A node's claim to its first subnet, and to those that it has taken later. */
export interface Claim extends SubnetClaim {
  /** Absent if it has only one. */
  further?: readonly SubnetClaim[];
  /** Network of the node's virtual addresses, IPv4 CIDR; absent for the default one. */
  virtualNetwork?: string;
}

/** What a node needs of a new subnet. */
export interface SubnetNeeds extends MachineRoutes, Pick<Claim, "virtualNetwork"> {
  /** IPv4 CIDR. */
  pool: string;
  /** Whether the node was started with that pool. It must then be free of all but wide routes. */
  isPoolGiven?: boolean;
  /** Prefix length of the subnet. */
  prefix: number;
  /** The `routes` of the member that enrols the node. */
  memberRoutes?: readonly string[];
}

type Entry = AddressRange & { nodeId: string; claim: SubnetClaim; isFurther: boolean };

/**
 * The claims of all nodes. Of two that overlap, the older one wins, and then that of the lower node id. So all nodes that know the
 * same claims agree on the holders, in whichever order they have learned of them. A first subnet wins over any further one, because
 * a node cannot work without it.
 */
export class Claims {
  readonly #claims = new Map<string, Claim>();
  /** Ordered by first address, and so that a subnet follows those that contain it. */
  #sorted: Entry[] = [];
  #rivals: Map<SubnetClaim, string> | undefined;

  get nodeIds(): string[] {
    return [...this.#claims.keys()];
  }

  get(nodeId: string): Claim | undefined {
    return this.#claims.get(nodeId);
  }

  /** Id of the node with the claim that wins over all others; undefined without claims. */
  get oldest(): string | undefined {
    return this.#sorted.reduce<Entry | undefined>((a, b) => a && wins(a, b) ? a : b, undefined)?.nodeId;
  }

  /** Replaces the claim of a node; undefined removes it. */
  set(nodeId: string, claim: Claim | undefined): void {
    this.#rivals = undefined;
    if (this.#claims.delete(nodeId)) this.#sorted = this.#sorted.filter((each) => each.nodeId !== nodeId);
    if (claim === undefined) return;
    // Copied, because the rivals are found by the identity of each claim.
    const own = structuredClone(claim);
    this.#claims.set(nodeId, own);
    for (const each of [own, ...own.further ?? []]) {
      const { start, end } = rangeOf(each.cidr);
      const last = this.#sorted.findLastIndex((other) => (other.start - start || end - other.end) <= 0);
      this.#sorted.splice(last + 1, 0, { nodeId, claim: each, isFurther: each !== own, start, end });
    }
  }

  /** The subnets of all nodes, IPv4 CIDR. */
  get claimed(): string[] {
    return this.#sorted.map(({ claim }) => claim.cidr);
  }

  /** Returns the id of a node whose claim wins over the first subnet of `nodeId`; undefined if there is none. */
  rivalOf(nodeId: string): string | undefined {
    const claim = this.#claims.get(nodeId);
    return claim && this.#rivalOf(claim);
  }

  /** Returns the further subnets of a node, each with the id of a node whose claim wins over it, if there is one. */
  furtherOf(nodeId: string): { cidr: string; rival?: string }[] {
    const { further = [] } = this.#claims.get(nodeId) ?? {};
    return further.map((claim) => ({ cidr: claim.cidr, rival: this.#rivalOf(claim) }));
  }

  /** Returns the number of subnets among which {@linkcode choose} chooses. */
  countFree(needs: SubnetNeeds): number {
    return subnetCount(this.#bestGaps(needs), needs.prefix);
  }

  /**
   * Returns a claim to a free subnet. It is a random one, so that nodes which choose at the same time rarely collide. It overlaps no
   * route, or else only wide ones. If the routes leave nothing of one of {@linkcode POOLS}, it is from another of them. Throws as
   * {@linkcode checkPool} does, and `exhausted`.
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
    throw new RuntimeError(
      "exhausted",
      `Cannot use subnet pool "${needs.pool}": it has no free /${needs.prefix} subnet; ` +
        "revoke nodes that are gone, or start this agent with a larger --subnet-pool",
    );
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
    // A full pool is reported, and not replaced.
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

/** Returns what is left of `ranges`, cut to whole subnets of `size` addresses. `taken` is ordered by first address. */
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
  throw new RuntimeError(
    "invalid",
    `Cannot use subnet pool "${pool}": ${reason}; start this agent with another --subnet-pool`,
  );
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

/** Returns the network of the virtual addresses of the node with a claim, IPv4 CIDR. */
export function virtualNetworkOf({ virtualNetwork = DEFAULT_VIRTUAL_NETWORK }: Claim): string {
  return virtualNetwork;
}

/** Returns a claim with another network of virtual addresses, or by default with its own. */
export function inNetwork(claim: Claim, virtualNetwork = virtualNetworkOf(claim)): Claim {
  const { cidr, sinceMs, further = [] } = claim;
  return {
    cidr,
    sinceMs,
    ...further.length > 0 && { further },
    ...virtualNetwork !== DEFAULT_VIRTUAL_NETWORK && { virtualNetwork },
  };
}

/** Returns a winner's id for each claim that loses. */
function findRivals(sorted: readonly Entry[]): Map<SubnetClaim, string> {
  const rivals = new Map<SubnetClaim, string>();
  // Two subnets overlap only if one contains the other.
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
