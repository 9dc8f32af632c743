/**
 * Counts the traffic of containers at the host's ends of their links. The interfaces count all of it. An nft table
 * counts the external part: forwarded connections outside the private networks, and those of the proxy.
 */

import { Mutex } from "async-mutex";
import type { LinkTraffic } from "../contract/link_traffic.ts";
import type { RunCommand } from "../lib/command.ts";
import { parseInterfaces } from "../kernel/interface_counters.ts";
import { PROXY_USER } from "../lib/processes.ts";
import { type Chain, contentOf, isListed, replacement } from "./changes/table_script.ts";
import { VETH_PREFIX } from "./interface_names.ts";
import { Nft } from "./nft.ts";
import { IS_PRIVATE, PUBLISHED_BIT } from "./tables.ts";

/** Bit of the conntrack mark of connections to containers that this node opens for outside clients. */
const RELAYED_BIT = 0x0080_0000;
/** Maximum number of removed links whose counters wait for the next reading. */
const MAX_REMOVED = 16_384;

const RELAY = `ct mark set ct mark | ${RELAYED_BIT}`;
const IS_RELAYED = `ct mark & ${RELAYED_BIT} != 0`;
const COUNT_IN = `oifname "${VETH_PREFIX}*" update @received { oifname counter }`;
const COUNT_OUT = `iifname "${VETH_PREFIX}*" update @sent { iifname counter }`;
const SETS = ["received", "sent"];
/** The chains follow all filters, so that dropped packets do not count. */
const CHAINS: Chain[] = Object.entries({
  forward: [`${IS_PRIVATE} return`, COUNT_IN, COUNT_OUT],
  output: [
    "ct state != new return",
    `oifname "${VETH_PREFIX}*" meta skuid ${PROXY_USER} ${RELAY}`,
    `ct mark & ${PUBLISHED_BIT} != 0 ${RELAY}`,
  ],
  postrouting: [`${IS_RELAYED} ${COUNT_IN}`],
  input: [`${IS_RELAYED} ${COUNT_OUT}`],
}).map(([name, rules]) => ({ name, hook: `type filter hook ${name} priority 2000000`, rules }));

/** A container's id, and the name of the host's end of its link. */
type Link = Pick<LinkTraffic, "id" | "link">;
type Totals = Omit<LinkTraffic, "externalInBytes" | "externalOutBytes">;

export class TrafficCounters {
  readonly #nft: Nft;
  readonly #table: string;
  readonly #lock = new Mutex();
  readonly #removed: Totals[] = [];
  /** The previous reading, and the JSON of its totals. */
  #last = { totals: "[]", traffic: [] as LinkTraffic[] };

  constructor(options: { table: string; run: RunCommand }) {
    this.#nft = new Nft(options);
    this.#table = `inet ${options.table}`;
  }

  /** Writes the table unless it is intact, so that its counters survive a restart of the agent. Throws `failed`. */
  async ensure(): Promise<void> {
    const content = contentOf(CHAINS);
    if (isListed(content, await this.#nft.list() ?? "")) return;
    const declarations = SETS.map((name) => `set ${name} { typeof iifname; flags dynamic; }`);
    await this.#nft.change(`${replacement(this.#table, { content, declarations }).join("\n")}\n`);
  }

  /** Keeps the counters of links that are about to be removed, for the next reading. */
  keepLast(links: readonly Link[]): void {
    if (this.#removed.length < MAX_REMOVED) this.#removed.push(...totalsOf(links));
  }

  /** Returns the counters of the links that were removed since the last call, and then of `list()`. Throws `failed`. */
  read(list: () => Promise<Link[]>): Promise<LinkTraffic[]> {
    return this.#lock.runExclusive(async () => {
      const links = await list();
      const removed = [...this.#removed];
      const all = [...removed, ...totalsOf(links)];
      const totals = JSON.stringify(all);
      if (totals === this.#last.totals) return this.#last.traffic; // An idle node runs no nft.
      const listing = await this.#nft.list({ hasCounters: true }) ?? "";
      const [received, sent] = SETS.map((set) => parseCounters(listing, set));
      await this.#prune([received, sent], removed);
      this.#removed.splice(0, removed.length);
      const traffic = all.map((each) => ({
        ...each,
        externalInBytes: received.get(each.link) ?? 0,
        externalOutBytes: sent.get(each.link) ?? 0,
      }));
      this.#last = { totals, traffic };
      return traffic;
    });
  }

  /** Deletes the counters of interfaces that are gone, except those that wait for the next reading. */
  async #prune(counters: Map<string, number>[], read: readonly Link[]): Promise<void> {
    const waiting = this.#removed.slice(read.length).map(({ link }) => link);
    const kept = new Set([...interfaces().keys(), ...waiting]);
    const commands = SETS.flatMap((set, index) =>
      [...counters[index].keys()].filter((link) => !kept.has(link))
        .map((link) => `delete element ${this.#table} ${set} { "${link}" }\n`)
    );
    if (commands.length > 0) await this.#nft.change(commands.join(""));
  }
}

function interfaces(): ReturnType<typeof parseInterfaces> {
  return parseInterfaces(Deno.readTextFileSync("/proc/self/net/dev"));
}

/** Leaves out the links that do not exist. What the host's end has sent, the container has received. */
function totalsOf(links: readonly Link[]): Totals[] {
  const counted = interfaces();
  return links.flatMap((each) => {
    const host = counted.get(each.link);
    return host ? { ...each, networkInBytes: host.sentBytes, networkOutBytes: host.receivedBytes } : [];
  });
}

/** Returns the bytes that a set has counted for each interface. */
function parseCounters(listing: string, set: string): Map<string, number> {
  const elements = new RegExp(`\\bset ${set} \\{[^{}]*elements = \\{([^}]*)\\}`).exec(listing)?.[1] ?? "";
  const counters = elements.matchAll(/"([^"]+)" counter packets \d+ bytes (\d+)/g);
  return new Map(counters.map(([, link, bytes]) => [link, Number(bytes)]));
}
