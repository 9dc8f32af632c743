import { isDomain } from "../../../runtime/lib/domains.ts";
import { ALL_IPV4 } from "../../../runtime/contract/network_rules.ts";
import { invalid } from "../../spec/invalid.ts";
import { canonicalCidr } from "../../trust/policy/networks.ts";

/** Maximum number of entries in each of a claim's two lists. */
export const MAX_EGRESS_ENTRIES = 64;

/** What a claim may reach, within its pool's network. `allow` has the exceptions to `deny`. */
export interface EgressLists {
  /** IPv4 networks and domains. */
  allow: string[];
  /** IPv4 and IPv6 networks. */
  deny: string[];
}

/**
 * Returns a client's lists in canonical form, or undefined if both are empty. `fields` are the lists' names in the
 * client's request. Throws `invalid`.
 */
export function parseEgress(
  given: Partial<EgressLists>,
  fields = { allow: "egress.allow", deny: "egress.deny" },
): EgressLists | undefined {
  const deny = entriesOf(given.deny ?? [], fields.deny);
  const allow = entriesOf(given.allow ?? [], fields.allow);
  rejectAny(deny.filter(isDomain), fields.deny, "only addresses and networks can be denied");
  rejectAny(allow.filter((entry) => entry.includes(":")), fields.allow, "a restricted sandbox has no IPv6");
  const remedy = `add "${ALL_IPV4}" to ${fields.deny}, to deny everything else`;
  if (deny.length === 0) rejectAny(allow, fields.allow, `nothing is denied; ${remedy}`);
  if (!deny.includes(ALL_IPV4)) {
    rejectAny(allow.filter(isDomain), fields.allow, `other domains would stay reachable; ${remedy}`);
  }
  return deny.length === 0 ? undefined : { allow, deny };
}

function entriesOf(list: readonly string[], field: string): string[] {
  if (list.length > MAX_EGRESS_ENTRIES) {
    throw invalid(field, undefined, `it has ${list.length} entries, at most ${MAX_EGRESS_ENTRIES}`);
  }
  return [...new Set(list.map((text) => canonicalEntry(text, field)))];
}

function canonicalEntry(text: string, field: string): string {
  const entry = isDomain(text.toLowerCase()) ? text.toLowerCase() : canonicalCidr(text);
  if (typeof entry === "string") return entry;
  const isAddress = /^[\d./]+$|^[\da-f]*:[\da-f:./]+$/i.test(text);
  const examples = "it is no address, network or domain, such as 192.0.2.0/24, example.com or *.example.com";
  throw invalid(field, text, isAddress ? entry.reason : examples);
}

function rejectAny([entry]: readonly string[], field: string, reason: string): void {
  if (entry !== undefined) throw invalid(field, entry, reason);
}
