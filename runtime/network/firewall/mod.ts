/**
 * Finds out what the firewalls of other programs drop of a node's traffic. Never changes them (docs/explanations/network.md).
 * nft_listing.ts and iptables_listing.ts read their rules, needs.ts and visitors.ts list the traffic, and blocks.ts sends it through
 * chains.ts on paper. advice.ts words the result, and the commands that open the firewall.
 * docker_comparison.ts tells what changes when a container migrates from Docker.
 */

import { type RunCommand, runCommand } from "../../lib/command.ts";
import { reasonOf, RuntimeError } from "../../lib/errors.ts";
import { readIfExists } from "../../lib/files.ts";
import { type Log, silentLog } from "../../lib/log.ts";
import { MAX_LISTING_BYTES } from "../nft.ts";
import { NFTABLES_CONF } from "./advice.ts";
import type { Firewall } from "./blocks.ts";
import type { BaseChain } from "./chains.ts";
import { parseIptables } from "./iptables_listing.ts";
import { parseNft } from "./nft_listing.ts";

export { type Advice, adviceFor } from "./advice.ts";
export { type Block, blocksOf, type Firewall } from "./blocks.ts";
export {
  compareHostPort,
  comparePublishedPort,
  type DockerLink,
  type OpenedPort,
} from "./docker_comparison.ts";
export { clusterPorts, type Ports, type Site } from "./needs.ts";

const TIMEOUT_MS = 30_000;

export interface ReadOptions {
  /** Whether to leave out named sets if they all contain addresses. A list of banned ones can take seconds. */
  isQuick?: boolean;
  run?: RunCommand;
  /** Gets the failures of `iptables-save`. Its rules are then missing from the result, or lack their extensions. */
  log?: Log;
}

/** Reads the filters of other programs. A program that is not installed has none. Needs root. Throws `failed`. */
export async function readFirewall(
  { isQuick = false, run = runCommand, log = silentLog }: ReadOptions = {},
): Promise<Firewall> {
  const [listed, legacy, nftablesConf = "", routes] = await Promise.all([
    // Not the whole ruleset, because the agent's own tables grow with the cluster.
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
  // The JSON of nft 1.0.6 has a wrong name for a table's flag.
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
    // It fails for a table with rules that only nft understands, and without the kernel's modules.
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
    const { code, stdout, stderr } = await run(request);
    if (code === 0) return stdout;
    throw new RuntimeError("failed", `Cannot read the firewall: ${stderr.trim() || `exit code ${code}`}`);
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "precondition") return "";
    throw error;
  }
}
