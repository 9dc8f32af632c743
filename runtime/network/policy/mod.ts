/**
 * Policy routing: the routing rules that keep workloads working beside VPNs and on machines with several uplinks.
 * rules.ts decides which rules there must be; this file keeps them in the kernel.
 */

import { Mutex } from "async-mutex";
import type { RunCommand } from "../../lib/command.ts";
import type { WriteSysctl } from "../routing.ts";
import {
  contains,
  type ListedRule,
  ownRules,
  planRules,
  ruleText,
  type Uplink,
  uplinkChains,
} from "./rules.ts";
import type { Subnet } from "../subnet.ts";
import type { Table } from "../tables.ts";
import { Commands } from "../tunnel/commands.ts";

const LIST_RULES = "-4 -Numeric -details rule show";

/** Keeps the rules of rules.ts in the kernel, where they outlive the agent. Every method throws `failed`. */
export class PolicyRouting {
  readonly #commands: Commands;
  readonly #lock = new Mutex();
  #peers?: readonly string[];

  /** `table` is an nft table of the family `ip`. */
  constructor(
    private readonly options: { subnet: Subnet; table: Table; run: RunCommand; writeSysctl: WriteSysctl },
  ) {
    this.#commands = new Commands(options.run);
  }

  /** Replaces the subnets of other nodes, IPv4 CIDR. Until the first call, those of an earlier agent apply. */
  async setPeers(subnets: readonly string[]): Promise<void> {
    if (this.#peers?.join() === subnets.join()) return;
    this.#peers = subnets;
    await this.ensure();
  }

  /** Restores missing rules, and adapts them to those of other programs. Returns whether it changed any. */
  ensure(): Promise<boolean> {
    return this.#lock.runExclusive(async () => {
      const { subnet, table } = this.options;
      const listed = await this.#commands.list<ListedRule>("ip", LIST_RULES);
      const { commands, uplinks } = planRules(listed, { own: subnet.cidr, peers: this.#peers });
      const hasChanged = await this.#commands.batch("ip", commands);
      await table.set(uplinkChains(uplinks));
      if (uplinks.length > 0) await this.#filterByMark(uplinks);
      return hasChanged;
    });
  }

  /** Lets reverse path filtering see the marks on the uplinks' interfaces. Not on all, where that breaks transparent proxies. */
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

/** Returns a function that removes the rules of the agent with this subnet; undefined if there are none. Both throw `failed`. */
export async function findRoutingRules(
  subnet: Subnet,
  run: RunCommand,
): Promise<(() => Promise<unknown>) | undefined> {
  const commands = new Commands(run);
  const rules = ownRules(await commands.list<ListedRule>("ip", LIST_RULES), subnet.cidr);
  if (rules.length === 0) return undefined;
  return () => commands.batch("ip", rules.map((rule) => `rule delete ${ruleText(rule)}`));
}
