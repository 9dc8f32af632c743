/**
 * IPv6 for containers (docs/explanations/network.md): their addresses (`addresses.ts`), forwarding on the
 * host (`routing.ts`), the packet filter (`isolation.ts`), and detection of servers that listen on IPv6
 * (`listeners.ts`). Links and published ports handle both IP versions in their own files.
 */

import { Mutex } from "async-mutex";
import type { RunCommand } from "../../lib/command.ts";
import { reasonOf } from "../../lib/errors.ts";
import type { Log } from "../../lib/log.ts";
import { Forwarding } from "../forwarding.ts";
import { PolicyRouting } from "../policy/mod.ts";
import type { WriteSysctl } from "../routing.ts";
import { tableName } from "../ruleset.ts";
import type { Subnet } from "../subnet.ts";
import { ManagedTable } from "../tables.ts";
import { Ipv6Routing, ipv6RoutingChains } from "./routing.ts";

export interface HostIpv6Options {
  dataDir: string;
  subnet: Subnet;
  /** The object that manages the containers' veth pairs. Its flag `hasIpv6` is set once IPv6 is available. */
  links: { hasIpv6: boolean };
  /**
   * Called once IPv6 is enabled on the host. Adds IPv6 to the existing containers' veth pairs and to the
   * published ports.
   */
  onEnabled: () => Promise<unknown>;
  run: RunCommand;
  writeSysctl: WriteSysctl;
  log: Log;
}

/**
 * Sets up the host's side of IPv6 for containers. Changes nothing until the machine has a route to the IPv6
 * internet.
 */
export class HostIpv6 {
  readonly #lock = new Mutex();
  readonly #routing: Ipv6Routing;
  readonly #forwarding: Forwarding;
  readonly #policyRouting: PolicyRouting;
  readonly #table: ManagedTable;
  readonly #uplinks: ManagedTable;

  constructor(private readonly options: HostIpv6Options) {
    const { subnet, run } = options;
    const table = (name: string) =>
      new ManagedTable({ table: `${tableName(subnet)}_${name}`, family: "ip6", run });
    [this.#table, this.#uplinks] = [table("ipv6"), table("uplinks")];
    this.#routing = new Ipv6Routing(options);
    this.#forwarding = new Forwarding({ subnet, run, isIpv6: true });
    this.#policyRouting = new PolicyRouting({ ...options, table: this.#uplinks, isIpv6: true });
  }

  /**
   * Enables IPv6 for all containers if the machine has it, and restores missing rules. Returns whether
   * firewall rules were missing.
   *
   * A failure is thrown as `failed` only if containers have had IPv6 before. Otherwise it is ignored, so that
   * a machine that cannot provide IPv6 still runs containers.
   */
  ensure(signal?: AbortSignal): Promise<boolean> {
    const { links, onEnabled, log } = this.options;
    const warn = (message: string) => (error: unknown) => log.warn(message, { error: reasonOf(error) });
    return this.#lock.runExclusive(async () => {
      const had = links.hasIpv6;
      let restored = false;
      try {
        links.hasIpv6 = await this.#routing.enable(async (routed) => {
          restored = await this.#ensureRules(ipv6RoutingChains(this.options.subnet, routed), signal);
        });
      } catch (error) {
        if (had || signal?.aborted) throw error;
        warn("workloads get no IPv6")(error);
      }
      if (!links.hasIpv6) return false;
      await this.#policyRouting.ensure().catch(warn("cannot adapt IPv6 to the machine's routing rules"));
      if (had) return restored;
      await onEnabled().catch(warn("cannot add IPv6 to all workloads"));
      log.info("workloads have IPv6");
      return false;
    });
  }

  async #ensureRules(chains: Parameters<ManagedTable["set"]>[0], signal?: AbortSignal): Promise<boolean> {
    const wasDamaged = await this.#table.restore();
    await this.#table.set(chains);
    if (wasDamaged) await this.#forwarding.forgetUnmasked();
    return [wasDamaged, await this.#uplinks.restore(), await this.#forwarding.ensure(signal)].includes(true);
  }
}
