import { portLoopNames } from "../interface_names.ts";
import type { Subnet } from "../subnet.ts";
import type { Chain } from "../tables.ts";

/**
 * The bits of a destination address that are flipped to disguise it. The result is unlikely to be another
 * address of the machine.
 */
const DISGUISE = { ip: "0.104.99.0", ip6: "::6863:0:0" };

/**
 * Returns nft chains that get packets from the loop of published ports past wg-quick's filter. At the
 * priority `raw`, wg-quick drops packets for its address that arrive on another interface, although it has
 * already accepted these packets on the real interface. So the chains disguise the destination just before
 * that priority, and restore it just after.
 *
 * Every packet passes these chains. They are therefore installed only on machines with routing rules, which
 * wg-quick adds together with its filter.
 */
export function rawBypassChains(subnet: Subnet, ip: "ip" | "ip6"): Chain[] {
  const rules = [`iifname "${portLoopNames(subnet).exit}" ${ip} daddr set ${ip} daddr ^ ${DISGUISE[ip]}`];
  return [
    { name: "before_raw", hook: "type filter hook prerouting priority raw - 1", rules },
    { name: "after_raw", hook: "type filter hook prerouting priority raw + 1", rules },
  ];
}
