import { isIPv6 } from "node:net";
import { METADATA_NETWORKS, PRIVATE_IPV4_NETWORKS } from "../../access/private_address.ts";
import { IS_ADMITTED, OPEN_PORT_MARK } from "../tables.ts";
import { IPV6_LINK_LOCAL, IPV6_NETWORK, NAT64_NETWORK, nat64Of } from "./addresses.ts";

/** The ICMPv6 message types that correspond to ARP, as an nft set. */
export const NEIGHBOR_DISCOVERY = "{ nd-neighbor-solicit, nd-neighbor-advert }";

/**
 * Returns the nft chains for ../ruleset.ts that filter IPv6 packets from containers. They mirror the IPv4
 * chain `from_containers`, without private networks and the name server. The only link-local traffic that
 * passes is neighbor discovery, and the ping by which a virtual machine learns that its node has IPv6.
 */
export function ipv6Chains(proxyHosts: readonly string[] | undefined): string {
  // Matches packets for the container's gateway, which is the host's end of the veth link. Match all of
  // fe80::/64, because the gateway has a second link-local address if the link got IPv6 after its creation.
  const toGateway = "ip6 daddr { fe80::/64, ff02::1:ff00:0/104 }";
  const toProxy = `${hostCondition(proxyHosts)}fib daddr type local tcp dport @open_ports`;
  const notTranslated = [...PRIVATE_IPV4_NETWORKS, ...METADATA_NETWORKS.ipv4].map(nat64Of);
  return `  chain from_containers6 {
    ip6 saddr ${IPV6_LINK_LOCAL} ${toGateway} icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, echo-request } accept
    iifname . ip6 saddr != @sources6 drop
    ct state established ${IS_ADMITTED} accept
    ct state related iifname . ct original ip6 saddr != @sources6 iifname . ct reply ip6 saddr != @sources6 drop
    ct state invalid meta l4proto ipv6-icmp drop
    ct state established,related ct direction reply accept
    ct state established ct status snat accept
    ct state established ct mark ${OPEN_PORT_MARK} accept
    icmpv6 type ${NEIGHBOR_DISCOVERY} ${toGateway} accept
    ct state untracked meta l4proto ipv6-icmp drop
    ip6 daddr { ::/96, ::ffff:0:0/96, fe80::/10, ff00::/8 } drop
    ct state new jump new_connections
    ${IS_ADMITTED} goto by_policy
    ${toProxy} ct mark set ${OPEN_PORT_MARK} goto by_policy
    tcp dport @node_ports fib daddr type local drop
    meta l4proto { tcp, udp } th dport @allowed_ports fib daddr type local goto by_policy
    fib daddr type { local, anycast } drop
    ip6 daddr ${IPV6_NETWORK} goto rejected
    ip6 daddr { ${METADATA_NETWORKS.ipv6.join(", ")} } jump metadata
    ip6 daddr ${NAT64_NETWORK} jump nat64
    meta l4proto { tcp, udp } th dport @closed_ports drop
    tcp dport @node_ports ip6 daddr @node_addresses6 drop
    ct state related accept
    goto by_policy
  }
  chain nat64 {
    ip6 daddr @node_addresses6 goto rejected
    ip6 daddr { ${notTranslated.join(", ")} } goto rejected
  }
`;
}

/**
 * Returns an nft condition that matches packets to the IPv6 addresses in `hosts`. The condition is empty if
 * `hosts` contains the wildcard `::`.
 */
function hostCondition(hosts: readonly string[] = ["::"]): string {
  if (hosts.includes("::")) return "";
  const addresses = hosts.filter((host) => isIPv6(host) && !host.includes("%"));
  return `ip6 daddr { ${[...new Set(["::1", ...addresses])].join(", ")} } `;
}
