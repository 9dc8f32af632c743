import type { RunCommand } from "../lib/command.ts";
import { type Log, onFailure } from "../lib/log.ts";
import { type Loop, repeat } from "../lib/repeat.ts";
import { conntrack } from "./forwarding.ts";
import { ipv4Of, ipv6Of } from "./ipv6/addresses.ts";
import type { Isolation } from "./isolation.ts";
import { cidrsOf, type Subnet } from "./subnet.ts";
import { setOf, type Table } from "./tables.ts";

/** How often the fill level of the conntrack table is read, in milliseconds. */
const POLL_MS = 250;
/**
 * How often the conntrack entries are counted per container while the table's fill level is steady, in
 * milliseconds.
 */
const COUNT_MS = 5_000;
/** Fraction of the conntrack table that each container may always use. */
const GUARANTEED = 0.01;
/**
 * If the conntrack table's fill level changes by this fraction of its size, each container's connections are
 * counted immediately.
 */
const STEP = 0.05;
/**
 * Fill level of the conntrack table, as a fraction, at which the container that has filled it loses its
 * connections.
 */
const NEARLY_FULL = 0.95;

/** Current and maximum number of entries in the kernel's connection table (conntrack). */
export interface TableLevel {
  count: number;
  max: number;
}

export interface ConnectionGuardSettings {
  /**
   * Limit for one container, as a fraction of the conntrack entries that all other users leave free. 1
   * disables the limit.
   */
  share: number;
  /**
   * Called when a container's new connections begin to be dropped. `reason` is a message for the workload's
   * owner.
   */
  onRefused: (address: string, reason: string) => void;
  /**
   * Reads the fill level of the conntrack table. By default, reads the table of this process's network
   * namespace.
   */
  level?: () => TableLevel;
}

interface ConnectionGuardOptions extends ConnectionGuardSettings {
  subnet: Subnet;
  isolation: Pick<Isolation, "interfaces" | "isEmpty" | "refused">;
  table: Table;
  run: RunCommand;
  log: Log;
}

/**
 * Keeps containers from filling the conntrack table, until disposal, by dropping the new connections of
 * containers that exceed their share. Adds no cost per packet while the table has free entries. See
 * docs/explanations/network.md.
 */
export class ConnectionGuard implements AsyncDisposable {
  readonly #options: ConnectionGuardOptions;
  readonly #checks: Loop;
  #last = { atMs: -Infinity, count: 0 };
  /** The reason why a container's new connections are being refused, by the container's address. */
  #refused = new Map<string, string>();

  constructor(options: ConnectionGuardOptions) {
    this.#options = options;
    const onError = onFailure(options.log).warn(
      "cannot limit how much of the conntrack table each workload uses",
    );
    // Only containers' connections are limited, so there is nothing to do if this node has no containers.
    const isIdle = () => options.isolation.isEmpty && this.#refused.size === 0;
    this.#checks = repeat(() => isIdle() || this.#check(), { everyMs: POLL_MS, onError });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#checks.stop();
  }

  async #check(): Promise<void> {
    const { level: read = readLevel, isolation, onRefused } = this.#options;
    const level = read();
    const atMs = performance.now();
    const isSteady = Math.abs(level.count - this.#last.count) < STEP * level.max;
    if (isSteady && atMs - this.#last.atMs < COUNT_MS) return;
    this.#last = { atMs, count: level.count };
    const refused = await this.#enforceShares(level);
    for (const address of await isolation.refused()) {
      refused.set(
        address,
        "it has as many open connections as --connections-limit permits; raise or remove that limit",
      );
    }
    for (const [address, reason] of refused) if (!this.#refused.has(address)) onRefused(address, reason);
    this.#refused = refused;
  }

  /**
   * Blocks new connections of the containers that use more than their share of the conntrack table, and
   * unblocks all others. Returns the reason for each blocked container, by its address.
   */
  async #enforceShares({ count, max }: TableLevel): Promise<Map<string, string>> {
    const { share, subnet, isolation, table, run } = this.#options;
    const isCrowded = share < 1 && count > share * max;
    const held = isCrowded ? await countBySource(run, cidrsOf(subnet)) : new Map<string, number>();
    const interfaces = isolation.interfaces();
    const over = [...held].filter(([address, own]) =>
      interfaces.has(address) && own > Math.max(GUARANTEED * max, share * (max - count + own))
    );
    const veths = over.map(([address]) => `"${interfaces.get(address)}"`);
    const hook = "type filter hook prerouting priority mangle - 10";
    await table.set(
      over.length === 0
        ? []
        : [{ name: "shares", hook, rules: [`ct state new iifname ${setOf(veths)} drop`] }],
    );
    for (const [address, own] of over) {
      if (count <= NEARLY_FULL * max || own <= share * max) continue;
      for (const source of [address, ipv6Of(address)]) {
        await conntrack(run, ["-D", "--orig-src", source], { onFlow() {} });
      }
    }
    return new Map(over.map(([address, own]) => [
      address,
      `it holds ${own} of the ${max} entries of its node's connection table; ` +
      "raise net.netfilter.nf_conntrack_max or agent --connection-share",
    ]));
  }
}

/** Returns the number of connections from these IPv4 networks and their IPv6 equivalents, by the IPv4 address of their container. */
async function countBySource(run: RunCommand, cidrs: readonly string[]): Promise<Map<string, number>> {
  const counts = new Map<string, number>();
  const onFlow = (line: string) => {
    const address = / src=(\S+)/.exec(line)?.[1];
    if (address === undefined) return;
    const source = ipv4Of(address);
    counts.set(source, (counts.get(source) ?? 0) + 1);
  };
  await Promise.all(cidrs.map(async (cidr) => {
    for (const source of [cidr, ipv6Of(cidr)]) await conntrack(run, ["-L", "--orig-src", source], { onFlow });
  }));
  return counts;
}

function readLevel(): TableLevel {
  const read = (name: string) =>
    Number(Deno.readTextFileSync(`/proc/sys/net/netfilter/nf_conntrack_${name}`));
  return { count: read("count"), max: read("max") || Infinity };
}
