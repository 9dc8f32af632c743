import { portLoopNames } from "../interface_names.ts";
import type { Subnet } from "../subnet.ts";
import type { Chain } from "../tables.ts";

/** The bits of a destination that are flipped. The result is unlikely to be another address of the machine. */
const DISGUISE = { ip: "0.104.99.0", ip6: "::6863:0:0" };

/**
 * Returns the chains that change the destination of a packet from the loop of published ports just before the priority `raw`, and restore it
 * just after. There wg-quick drops packets for its address that arrive on another interface. It has already judged this one, on the real
 * interface. Every packet passes these chains, so they are only for machines with routing rules, which wg-quick adds together with its filter.
 */
export function pastRawChains(subnet: Subnet, ip: "ip" | "ip6"): Chain[] {
  const rules = [`iifname "${portLoopNames(subnet).exit}" ${ip} daddr set ${ip} daddr ^ ${DISGUISE[ip]}`];
  return [
    { name: "before_raw", hook: "type filter hook prerouting priority raw - 1", rules },
    { name: "after_raw", hook: "type filter hook prerouting priority raw + 1", rules },
  ];
}
