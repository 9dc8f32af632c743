/**
 * Policy routing: the routing rules that keep workloads working alongside VPNs and on machines with several
 * uplinks. rules.ts decides which rules are needed, and this file keeps them installed in the kernel.
 */

import { Mutex } from "async-mutex";
import { contains } from "../../lib/cidr.ts";
import type { RunCommand } from "../../lib/command.ts";
import { ipv6Of } from "../ipv6/addresses.ts";
import type { WriteSysctl } from "../routing.ts";
import { rawBypassChains } from "./raw_chains.ts";
import {
  hasForeignRules,
  type ListedRule,
  ownRules,
  planRules,
  ruleText,
  type Uplink,
  uplinkChains,
} from "./rules.ts";
import { cidrsOf, type Subnet } from "../subnet.ts";
import type { Table } from "../tables.ts";
import { Commands } from "../tunnel/commands.ts";

/**
 * Keeps the routing rules from rules.ts installed in the kernel, where they outlive the agent. Every method
 * throws `failed`.
 */
export class PolicyRouting {
  readonly #commands: Commands;
  readonly #lock = new Mutex();
  #peers?: readonly string[];

  /**
   * `table` is the nft table for this object's rules. Its family must be `ip`, or `ip6` if `isIpv6` is set.
   */
  constructor(
    private readonly options: {
      subnet: Subnet;
      table: Table;
      run: RunCommand;
      writeSysctl: WriteSysctl;
      isIpv6?: boolean;
    },
  ) {
    this.#commands = new Commands(options.run);
  }

  /**
   * Replaces the list of other nodes' subnets, as IPv4 CIDRs. Until the first call, the previous agent's list
   * applies.
   */
  async setPeers(subnets: readonly string[]): Promise<void> {
    if (this.#peers?.join() === subnets.join()) return;
    this.#peers = subnets;
    await this.ensure();
  }

  /**
   * Restores missing routing rules, and adapts them to the rules of other programs. Returns whether any rule
   * was changed.
   */
  ensure(): Promise<boolean> {
    return this.#lock.runExclusive(async () => {
      const { subnet, table, isIpv6 } = this.options;
      const { flag, own } = familyOf(subnet, isIpv6);
      const listed = await listRules(this.#commands, flag);
      const { commands, uplinks } = planRules(listed, { own, peers: this.#peers });
      const hasChanged = await this.#commands.batch("ip", commands, flag);
      const pastRaw = hasForeignRules(listed) ? rawBypassChains(subnet, isIpv6 ? "ip6" : "ip") : [];
      await table.set([...uplinkChains(uplinks), ...pastRaw]);
      if (uplinks.length > 0 && !isIpv6) await this.#filterByMark(uplinks);
      return hasChanged;
    });
  }

  /**
   * Makes reverse path filtering consider packet marks, on the interfaces that have their own source-based
   * routing rules (the uplinks). Setting this for all interfaces would break transparent proxies.
   */
  async #filterByMark(uplinks: readonly Uplink[]): Promise<void> {
    const { subnet, writeSysctl } = this.options;
    type Interface = { ifname: string; addr_info: { local: string }[] };
    for (const { ifname, addr_info } of await this.#commands.list<Interface>("ip", "-4 address show")) {
      const isUplink = addr_info.some(({ local }) =>
        local !== subnet.gateway && uplinks.some(({ source }) => contains(source, local))
      );
      if (isUplink) await writeSysctl(`ipv4/conf/${ifname}/src_valid_mark`, "1");
    }
  }
}

/**
 * Returns a function that removes the routing rules of the agent with this subnet, or undefined if there are
 * no such rules. This function and the returned one throw `failed`.
 */
export async function findRoutingRules(
  subnet: Subnet,
  run: RunCommand,
  isIpv6 = false,
): Promise<(() => Promise<unknown>) | undefined> {
  const commands = new Commands(run);
  const { flag, own } = familyOf(subnet, isIpv6);
  const rules = ownRules(await listRules(commands, flag), own);
  if (rules.length === 0) return undefined;
  return () => commands.batch("ip", rules.map((rule) => `rule delete ${ruleText(rule)}`), flag);
}

/** Returns the `ip` option for an IP version, and the containers' networks in that version. */
function familyOf(subnet: Subnet, isIpv6?: boolean): { flag: string; own: string[] } {
  return isIpv6 ? { flag: "-6", own: cidrsOf(subnet).map(ipv6Of) } : { flag: "-4", own: cidrsOf(subnet) };
}

function listRules(commands: Commands, flag: string): Promise<ListedRule[]> {
  return commands.list<ListedRule>("ip", `${flag} -Numeric -details rule show`);
}
