/**
 * The nft rules of contained containers, which count as public clients. Such a container is internet-only,
 * except that it reaches its private networks, its open ranges, and the cluster's public ports.
 *
 * A connection to a public port never leaves the node, because another node would trust this node's address.
 * This node's proxy gets it, from {@linkcode SNAT_ADDRESS}.
 *
 * @module
 */

import { SNAT_ADDRESS } from "../../access/private_address.ts";
import type { Containment } from "../../contract/network_rules.ts";

/** Conntrack mark of the connections from contained containers to public ports. */
const VISITOR_MARK = "0x6864";

/** Returns the chains for ../ruleset.ts. `toMembers` are the nft conditions for private networks. */
export function containmentChains(gateway: string, toMembers: readonly string[]): string {
  return `  chain contained {
    ${toMembers.map((condition) => `${condition} return`).join("\n    ")}
    ct state new tcp dport @public_ports ip daddr @public_addresses ct mark set ${VISITOR_MARK} return
    tcp dport @public_ports ip6 daddr @cluster_networks6 goto rejected
    goto internet_only
  }
  chain visits {
    type nat hook prerouting priority dstnat - 5; policy accept;
    ct mark ${VISITOR_MARK} fib daddr type local dnat ip to ip daddr
    ct mark ${VISITOR_MARK} dnat ip to ${gateway}
  }
  chain visitors {
    type nat hook input priority 100; policy accept;
    ct mark ${VISITOR_MARK} snat ip to ${SNAT_ADDRESS}
  }
`;
}

/** Returns the rules with which the egress chain of a contained container begins. */
export function containmentRules({ openRanges }: Containment): string[] {
  return [["ipv4", "ip"], ["ipv6", "ip6"]].map(([family, header]) => {
    const ranges = openRanges.filter((cidr) => cidr.includes(":") === (family === "ipv6"));
    return `meta nfproto ${family} ${
      ranges.map((cidr) => `${header} daddr != ${cidr} `).join("")
    }jump contained`;
  });
}
