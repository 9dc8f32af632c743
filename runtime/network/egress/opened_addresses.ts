/**
 * The addresses that a container's domains have opened. They are stored with their names in the network's record, and
 * the container's chain is derived from them. So they return after a flush of the firewall, follow each change of the
 * rules, and end with the network.
 *
 * @module
 */

import { coversDomain } from "../../lib/domains.ts";
import type { EgressRule } from "../../contract/network_rules.ts";
import { contains } from "../../lib/cidr.ts";

/** Maximum number of a container's opened addresses, counted once for each name. The oldest give way. */
export const MAX_OPENED_ADDRESSES = 256;
/** How long an address accepts new connections after its last answer, in milliseconds. Clients keep answers beyond their TTL. */
export const OPEN_MS = 600_000;

/** An IPv4 address with which the name server answers a query for `name`. */
export interface Answer {
  name: string;
  address: string;
}

export interface OpenedAddress extends Answer {
  /** Milliseconds since the epoch. */
  answeredAtMs: number;
}

/** Adds or renews the answers, and drops what has expired or exceeds the limit. The oldest entry comes first. */
export function withAnswers(
  opened: readonly OpenedAddress[],
  { answers, nowMs }: { answers: readonly Answer[]; nowMs: number },
): OpenedAddress[] {
  const kept = opened.filter(({ name, address, answeredAtMs }) =>
    // The clock may have been set back.
    Math.abs(nowMs - answeredAtMs) < OPEN_MS &&
    !answers.some((answer) => answer.name === name && answer.address === address)
  );
  const added = answers.map((answer) => ({ ...answer, answeredAtMs: nowMs }));
  return [...kept, ...added].slice(-MAX_OPENED_ADDRESSES);
}

/** Returns the sorted addresses that are open under a rule with a domain. */
export function addressesOf({ domain = "", cidr }: EgressRule, opened: readonly Answer[]): string[] {
  const covered = opened.filter(({ name, address }) => coversDomain(domain, name) && contains(cidr, address));
  return [...new Set(covered.map(({ address }) => address))].sort();
}

/**
 * Returns the chains for ../ruleset.ts. `by_domain` returns only for connections that a domain may open: those to the
 * internet, except to a name server. `toDns` is the nft condition for the node's name server.
 */
export function domainChains(toDns: string): string {
  return `  chain by_domain {
    ${toDns} accept
    meta l4proto { tcp, udp } th dport { 53, 853 } goto rejected
    goto internet_only
  }
  chain denied {
    ${toDns} return
    goto rejected
  }
`;
}
