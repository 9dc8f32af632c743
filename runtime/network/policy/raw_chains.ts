import { portLoopNames } from "../interface_names.ts";
import type { Subnet } from "../subnet.ts";
import type { Chain } from "../tables.ts";

/**
 * The bits that are flipped in a packet's destination address to hide it temporarily from wg-quick's firewall
 * rule. The result is unlikely to be another address of the machine.
 */
const DISGUISE = { ip: "0.104.99.0", ip6: "::6863:0:0" };

/**
 * Returns nft chains that keep wg-quick's firewall rule from dropping connections to published ports on a VPN
 * address.
 *
 * The first packet of such a connection is detoured through a veth pair, and so arrives a second time. At the
 * priority `raw`, wg-quick drops packets for its address that arrive on any interface but its own. So these
 * chains alter the destination address just before that priority, and restore it just after.
 *
 * Every packet passes these chains. They are therefore installed only on machines with policy routing rules,
 * which wg-quick adds together with its firewall rule.
 */
export function rawBypassChains(subnet: Subnet, ip: "ip" | "ip6"): Chain[] {
  const rules = [`iifname "${portLoopNames(subnet).exit}" ${ip} daddr set ${ip} daddr ^ ${DISGUISE[ip]}`];
  return [
    { name: "before_raw", hook: "type filter hook prerouting priority raw - 1", rules },
    { name: "after_raw", hook: "type filter hook prerouting priority raw + 1", rules },
  ];
}
