import type { Random } from "../../../../gossip/mod.ts";
import { RuntimeError } from "../../../../runtime/lib/errors.ts";
import { ipv4Number, networkSize } from "../../../../runtime/lib/ipv4.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../../runtime/network/subnet.ts";
import { type AddressRange, cidrAt, overlaps, prefixOf, rangeOf } from "./cidr.ts";

/** Pool of a cluster that has set none: 4,096 subnets of the default size. See docs/decisions/node-subnets.md. */
export const DEFAULT_POOL = "10.48.0.0/12";

/** A node's claim to a subnet. */
export interface Claim {
  /** IPv4 CIDR. */
  cidr: string;
  /** Time of the claim, milliseconds since the epoch. */
  sinceMs: number;
}

/** What a node needs of a new subnet. */
export interface SubnetNeeds {
  /** IPv4 CIDR. */
  pool: string;
  /** Prefix length of the subnet. */
  prefix: number;
  /** Networks to which the node's machine has routes of its own, IPv4 CIDR. */
  routes: readonly string[];
  /** The same for the member that enrols the node. */
  memberRoutes?: readonly string[];
}

type Entry = Claim & AddressRange & { nodeId: string };

/**
 * The claims of all nodes. Of two that overlap, the older one wins, and then that of the lower node id. So all nodes that know the
 * same claims agree on the holders, in whichever order they have learned of them.
 */
export class Claims {
  readonly #entries = new Map<string, Entry>();
  /** Ordered by first address, and so that a subnet follows those that contain it. */
  readonly #sorted: Entry[] = [];
  #rivals: Map<string, string> | undefined;

  get nodeIds(): string[] {
    return [...this.#entries.keys()];
  }

  get(nodeId: string): Claim | undefined {
    const entry = this.#entries.get(nodeId);
    return entry && { cidr: entry.cidr, sinceMs: entry.sinceMs };
  }

  /** Replaces the claim of a node; undefined removes it. */
  set(nodeId: string, claim: Claim | undefined): void {
    this.#rivals = undefined;
    const before = this.#entries.get(nodeId);
    if (before !== undefined) this.#sorted.splice(this.#sorted.indexOf(before), 1);
    this.#entries.delete(nodeId);
    if (claim === undefined) return;
    const { start, end } = rangeOf(claim.cidr);
    const entry = { nodeId, cidr: claim.cidr, sinceMs: claim.sinceMs, start, end };
    const last = this.#sorted.findLastIndex((each) => (each.start - start || end - each.end) <= 0);
    this.#sorted.splice(last + 1, 0, entry);
    this.#entries.set(nodeId, entry);
  }

  /** Reports whether any node claims an IPv4 address. */
  covers(address: string): boolean {
    const at = ipv4Number(address);
    return this.#sorted.some(({ start, end }) => start <= at && at < end);
  }

  /** Returns the id of a node whose claim wins over that of `nodeId`; undefined if there is none. */
  rivalOf(nodeId: string): string | undefined {
    return (this.#rivals ??= findRivals(this.#sorted)).get(nodeId);
  }

  /**
   * Returns a claim to a free subnet. It is a random one, so that nodes which choose at the same time rarely collide. Throws as
   * {@linkcode checkPool} does, and `exhausted`.
   */
  choose(needs: SubnetNeeds, { random, nowMs }: { random: Pick<Random, "int">; nowMs: number }): Claim {
    checkPool(needs);
    const { pool, prefix } = needs, size = networkSize(prefix);
    const gaps = this.#gaps(rangeOf(pool), size);
    let offset = size * random.int(gaps.reduce((sum, { start, end }) => sum + (end - start) / size, 0));
    for (const { start, end } of gaps) {
      if (offset < end - start) return { cidr: cidrAt(start + offset, prefix), sinceMs: nowMs };
      offset -= end - start;
    }
    throw new RuntimeError(
      "exhausted",
      `Cannot use subnet pool "${pool}": it has no free /${prefix} subnet; ` +
        "revoke nodes that are gone, or start this agent with a larger --subnet-pool",
    );
  }

  /** Returns the unclaimed parts of a pool, cut to whole subnets of `size` addresses. */
  #gaps(pool: AddressRange, size: number): AddressRange[] {
    const gaps: AddressRange[] = [];
    let { start } = pool;
    for (const claimed of this.#sorted) {
      const end = Math.min(pool.end, Math.floor(claimed.start / size) * size);
      if (end > start) gaps.push({ start, end });
      start = Math.max(start, Math.ceil(claimed.end / size) * size);
    }
    if (pool.end > start) gaps.push({ start, end: pool.end });
    return gaps;
  }
}

/** Throws `invalid` if a pool overlaps the node's routes or the virtual addresses, or is smaller than a subnet. */
export function checkPool({ pool, prefix, routes, memberRoutes }: SubnetNeeds): void {
  const route = memberRoutes?.find((each) => overlaps(pool, each));
  const reason = prefixOf(pool) > prefix
    ? `it is smaller than this node's /${prefix} subnet`
    : describeOverlap(pool, routes) ?? (route && `it overlaps a member's route to ${route}`);
  if (reason === undefined) return;
  throw new RuntimeError(
    "invalid",
    `Cannot use subnet pool "${pool}": ${reason}; start this agent with another --subnet-pool`,
  );
}

/** Returns why workloads cannot have the addresses of `cidr` on a machine with these routes; undefined if they can. */
export function describeOverlap(cidr: string, routes: readonly string[]): string | undefined {
  if (overlaps(cidr, DEFAULT_VIRTUAL_NETWORK)) {
    return `it overlaps the virtual addresses, ${DEFAULT_VIRTUAL_NETWORK}`;
  }
  const route = routes.find((each) => overlaps(cidr, each));
  return route && `it overlaps this machine's route to ${route}`;
}

/** Returns a winner's id for the id of each loser. */
function findRivals(sorted: readonly Entry[]): Map<string, string> {
  const rivals = new Map<string, string>();
  // Two subnets overlap only if one contains the other.
  const containing: Entry[] = [];
  for (const entry of sorted) {
    while (containing.length > 0 && containing.at(-1)!.end <= entry.start) containing.pop();
    for (const other of containing) {
      const wins = entry.sinceMs === other.sinceMs
        ? entry.nodeId < other.nodeId
        : entry.sinceMs < other.sinceMs;
      if (wins) rivals.set(other.nodeId, entry.nodeId);
      else rivals.set(entry.nodeId, other.nodeId);
    }
    containing.push(entry);
  }
  return rivals;
}
