import { TUNNEL_INTERFACE } from "../interface_names.ts";
import { NAT64_NETWORK, nat64Of } from "../ipv6/addresses.ts";
import { PRIVATE_IPV4_NETWORKS } from "../../access/private_address.ts";
import { IS_ADMITTED } from "../tables.ts";

/**
 * IPv4 networks that internet-only containers cannot reach: Azure's wire server, and the networks that are
 * not globally reachable (RFC 6890), except for the documentation ranges.
 */
const CLOSED_IPV4 = [...PRIVATE_IPV4_NETWORKS, "192.0.0.0/24", "198.18.0.0/15", "168.63.129.16/32"];
/** The IPv6 networks that lead to the internet: global unicast (RFC 4291), and NAT64. */
const OPEN_IPV6 = ["2000::/3", NAT64_NETWORK];
/**
 * The parts of the open IPv6 networks that are blocked: Teredo and 6to4, whose embedded IPv4 address cannot
 * be checked, and the NAT64 forms of the blocked IPv4 networks.
 */
const CLOSED_IPV6 = ["2001::/32", "2002::/16", ...CLOSED_IPV4.map(nat64Of)];

/**
 * Returns the nft chain for ../ruleset.ts that rejects all connections except to the internet and to the
 * node's name server. The chain sees the destination before any address translation. `toDns` and
 * `toWorkloads` are nft conditions.
 */
export function internetOnlyChain({ toDns, toWorkloads }: { toDns: string; toWorkloads: string[] }): string {
  const rejected = [
    IS_ADMITTED,
    "fib daddr type != unicast",
    `fib daddr oifname "${TUNNEL_INTERFACE}"`,
    ...toWorkloads,
    `ip daddr { ${CLOSED_IPV4.join(", ")} }`,
    `ip6 daddr != { ${OPEN_IPV6.join(", ")} }`,
    `ip6 daddr { ${CLOSED_IPV6.join(", ")} }`,
    "ip daddr @node_addresses",
    "ip6 daddr @node_addresses6",
  ];
  const rules = [
    `${toDns} return`,
    ...rejected.map((condition) => `${condition} goto rejected`),
    // Block the public networks of the cluster's machines. Shortly after a boot, these networks are not known
    // yet, and the sets contain all addresses. So drop instead of reject, which makes a client retry until
    // the sets are correct.
    "ip daddr @cluster_networks drop",
    "ip6 daddr @cluster_networks6 drop",
  ];
  return `  chain internet_only {\n${rules.map((rule) => `    ${rule}\n`).join("")}  }\n`;
}
