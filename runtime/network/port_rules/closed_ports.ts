/** The nft rules that keep clients with a public address from host ports (docs/explanations/network.md). */

import { isIPv6 } from "node:net";
import { INTERFACE_PREFIX } from "../interface_names.ts";
import { PRIVATE_IPV4_NETWORKS, PRIVATE_IPV6_NETWORKS } from "../../access/private_address.ts";
import { type Chain, range, setOf } from "../tables.ts";

/** A range of `count` host ports that only the node itself, its containers and private addresses may reach. */
export interface ClosedPort {
  protocol: "tcp" | "udp";
  hostPort: number;
  count: number;
  /** The node's addresses on which the ports are closed. If absent, they are closed on all. */
  hosts?: readonly string[];
  /** Ports within the range that belong to other programs, and stay as they are. */
  except: readonly number[];
  isIpv6Only: boolean;
}

const FAMILIES = [
  { ip: "ip", isIpv6: false, networks: PRIVATE_IPV4_NETWORKS },
  { ip: "ip6", isIpv6: true, networks: PRIVATE_IPV6_NETWORKS },
] as const;

/**
 * Returns chains for a table of the family `inet`. The hook `input` covers all ways to a port: the kernel
 * forwards a connection only after its first packet has passed that hook, and the proxy's sockets lie behind it.
 */
export function closingChains(closed: readonly ClosedPort[]): Chain[] {
  const visitors = {
    name: "visitors",
    hook: "type filter hook input priority filter + 10",
    rules: [
      "ct state established,related return",
      `iifname "lo" return`,
      `iifname "${INTERFACE_PREFIX}*" return`,
      ...closed.flatMap(dropRules),
    ],
  };
  return closed.length > 0 ? [visitors] : [];
}

function dropRules({ protocol, hostPort, count, hosts, except, isIpv6Only }: ClosedPort): string[] {
  return FAMILIES.flatMap(({ ip, isIpv6, networks }) => {
    const addresses = hosts?.filter((host) => isIPv6(host) === isIpv6);
    if (addresses?.length === 0 || isIpv6Only && !isIpv6) return [];
    return [
      `${protocol} dport ${range(hostPort, count)}`,
      ...except.length === 0 ? [] : [`${protocol} dport != ${setOf(except)}`],
      ...addresses === undefined ? [] : [`${ip} daddr ${setOf(addresses)}`],
      `${ip} saddr != ${setOf(networks)} drop`,
    ].join(" ");
  });
}
