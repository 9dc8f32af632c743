import { isDomain } from "../../../runtime/lib/domains.ts";
import { ALL_IPV4, type ClaimRules, type EgressRule } from "../../../runtime/contract/network_rules.ts";
import type { EgressLists } from "./lists.ts";

/** Returns the network rules for a claim's lists, which `parseEgress` has accepted. */
export function claimRules({ allow, deny }: EgressLists): ClaimRules {
  const networks = allow.filter((entry) => !isDomain(entry));
  const ruleFor = (cidr: string): EgressRule => ({ cidr, protocol: "any" });
  if (!deny.includes(ALL_IPV4) || allow.includes(ALL_IPV4)) {
    return { egress: [ruleFor(ALL_IPV4)], denial: { networks: deny, exceptions: networks } };
  }
  return {
    egress: networks.map(ruleFor),
    egressDomains: allow.filter(isDomain).map((domain) => ({ ...ruleFor(ALL_IPV4), domain })),
  };
}
