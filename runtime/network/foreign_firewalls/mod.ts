/**
 * Finds out which of a node's traffic the firewalls of other programs drop. Never changes these firewalls;
 * see docs/explanations/network.md.
 *
 * - nft_listing.ts and iptables_listing.ts parse the rules.
 * - needs.ts and visitors.ts list the traffic that the node needs.
 * - blocks.ts simulates that traffic with chains.ts, without sending any packet.
 * - advice.ts describes the result, with the commands that open the firewall.
 * - public_access.ts finds out whether a published port is closed to public addresses.
 * - docker_comparison.ts predicts what changes when a container migrates from Docker.
 */

import { type RunCommand, runCommand, stdoutOf } from "../../lib/command.ts";
import { reasonOf, RuntimeError } from "../../lib/errors.ts";
import { readIfExists } from "../../lib/files.ts";
import { type Log, silentLog } from "../../lib/log.ts";
import { MAX_LISTING_BYTES } from "../nft.ts";
import { NFTABLES_CONF } from "./advice.ts";
import type { Firewall } from "./blocks.ts";
import type { BaseChain } from "./chains.ts";
import { parseIptables } from "./iptables_listing.ts";
import { parseNft } from "./nft_listing.ts";

export { adviceFor } from "./advice.ts";
export { type Block, blocksOf, type Firewall } from "./blocks.ts";
export {
  compareHostPort,
  comparePublishedPort,
  type DockerLink,
  type OpenedPort,
} from "./docker_comparison.ts";
export { clusterPorts, type Ports, type Site } from "./needs.ts";
export { closedFamilies } from "./public_access.ts";

const TIMEOUT_MS = 30_000;

export interface ReadOptions {
  /**
   * Whether to read the firewall without the elements of its named nft sets, provided that all of these sets
   * contain only IP addresses. This is faster, because listing a large set of banned addresses can take
   * seconds.
   */
  isQuick?: boolean;
  run?: RunCommand;
  /**
   * Log for failures of `iptables-save`. After such a failure, the result lacks the iptables rules, or has
   * them only as nft shows them, without their match extensions.
   */
  log?: Log;
}

/**
 * Reads the firewall rules of other programs. If nft or iptables is not installed, it is assumed to have no
 * rules. Needs root. Throws `failed`.
 */
export async function readFirewall(
  { isQuick = false, run = runCommand, log = silentLog }: ReadOptions = {},
): Promise<Firewall> {
  const [listed, legacy, nftablesConf = "", routes] = await Promise.all([
    // List only the chains instead of the whole ruleset, because the agent's own tables grow with the
    // cluster.
    output(run, "nft", "-j", "list", "chains"),
    iptablesChains({ run, log }, { tool: "iptables-legacy", families: ["ip", "ip6"] }),
    readIfExists(NFTABLES_CONF),
    output(run, "ip", "-4", "route", "show", "default"),
  ]);
  const foreign = listed === ""
    ? []
    : parseNft(listed).filter(({ table }) => !table.startsWith("hypercore_"));
  const families = ["ip", "ip6"].filter((family) => foreign.some((chain) => chain.family === family));
  const compatible = await iptablesChains({ run, log }, { tool: "iptables-nft", families });
  const keyOf = ({ family, table, name }: BaseChain) => `${family} ${table} ${name}`;
  const native = new Set(foreign.map(keyOf)).difference(new Set(compatible.map(keyOf)));
  const isNative = (chain: BaseChain) => native.has(keyOf(chain));
  const tables = new Map(foreign.filter(isNative).map((chain) => [`${chain.family} ${chain.table}`, chain]));
  const chains = [...legacy, ...compatible];
  for (const table of tables.values()) {
    chains.push(...(await nftChains(table, { run, isQuick })).filter(isNative));
  }
  return { chains, nftablesConf, uplinks: [...new Set(routes.match(/(?<= dev )\S+/g))] };
}

async function nftChains(
  { family, table }: BaseChain,
  { run, isQuick }: { run: RunCommand; isQuick: boolean },
) {
  const what = ["list", "table", family, table];
  const terse = await output(run, "nft", "--terse", "-j", ...what);
  const items: Record<string, { type?: unknown; flags?: unknown }>[] = JSON.parse(terse).nftables;
  // Skip a disabled (`dormant`) table. Read that flag from nft's text output, because nft 1.0.6 prints a
  // wrong flag name in JSON.
  const hasFlags = items.some(({ table }) => table?.flags !== undefined);
  if (hasFlags && /^\tflags .*dormant/m.test(await output(run, "nft", "--terse", ...what))) return [];
  const isNeeded = ({ type }: { type?: unknown }) => !isQuick || !/^ipv[46]_addr$/.test(`${type}`);
  const isEnough = !items.flatMap(({ set, map }) => set ?? map ?? []).some(isNeeded);
  return isEnough ? parseNft(terse, { isTerse: true }) : parseNft(await output(run, "nft", "-j", ...what));
}

async function iptablesChains(
  { run, log }: { run: RunCommand; log: Log },
  { tool, families }: { tool: BaseChain["tool"]; families: readonly string[] },
): Promise<BaseChain[]> {
  const chains = families.map(async (family) => {
    const program = `${tool.replace("ip", family)}-save`;
    // Listing the iptables rules fails if a table has rules that only nft understands, or if the kernel
    // modules are missing.
    const listing = await output(run, program).catch((error) => {
      log.warn("cannot list the rules of iptables", { program, reason: reasonOf(error) });
      return "";
    });
    return parseIptables(listing, { tool, family });
  });
  return (await Promise.all(chains)).flat();
}

async function output(run: RunCommand, program: string, ...args: string[]): Promise<string> {
  try {
    const request = { program, args, timeoutMs: TIMEOUT_MS, maxOutputBytes: MAX_LISTING_BYTES };
    return stdoutOf(await run(request), { action: "read the firewall" });
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "precondition") return "";
    throw error;
  }
}
