/**
 * Parses the output of `iptables-save`. This is needed because nft cannot list the extensions of iptables,
 * and does not see the legacy tables at all.
 *
 * @module
 */

import { PUBLISHED_BIT } from "../tables.ts";
import {
  any,
  type BaseChain,
  hasName,
  isIn,
  isTranslated,
  not,
  type Packet,
  protocolNames,
  type Rule,
  STRANGER,
  type Truth,
  unanimous,
} from "./chains.ts";

const VERDICTS = new Map<string, Rule["verdict"]>(
  [["ACCEPT", "accept"], ["DROP", "drop"], ["REJECT", "drop"], ["RETURN", "return"], ["NFQUEUE", "unknown"]],
);

const WITH_TWO_WORDS = ["--tcp-flags", "--match-set"];

/** Returns the built-in chains of all tables but `nat`. */
export function parseIptables(listing: string, origin: Pick<BaseChain, "tool" | "family">): BaseChain[] {
  return [...listing.matchAll(/^\*(\w+)\n([^]*?)^COMMIT$/gm)].flatMap(([, table, body]) => {
    if (table === "nat") return [];
    const rules = new Map<string, Rule[]>(Array.from(body.matchAll(/^:(\S+) /gm), ([, name]) => [name, []]));
    for (const [, name, text] of body.matchAll(/^-A (\S+) (.*)$/gm)) {
      rules.get(name)?.push(...ruleOf(text, rules));
    }
    return Array.from(body.matchAll(/^:(\S+) (ACCEPT|DROP) /gm), ([, name, policy]) => (
      { ...origin, table, name, hook: name.toLowerCase(), dropsByPolicy: policy === "DROP", rules }
    ));
  });
}

/** Parses one iptables rule. Returns an empty list if the rule's target, such as LOG, has no verdict. */
function ruleOf(text: string, chains: ReadonlyMap<string, unknown>): Rule[] {
  const tests: Rule["tests"][number][] = [];
  let module = "";
  const plain = text.replace(/"(\\.|[^"\\])*"/g, "text");
  for (
    const [, negation, option, value = "", rest] of plain.matchAll(
      /(! )?(-\S+)(?: ([^!-]\S*))?((?: [^!-]\S*)*)/g,
    )
  ) {
    if (option === "-j" || option === "-g") {
      const kind = option === "-j" ? "jump" : "goto";
      const verdict: Rule["verdict"] | undefined = chains.has(value)
        ? { kind, chain: value }
        : VERDICTS.get(value);
      return verdict === undefined ? [] : [{ tests, verdict }];
    }
    if (option === "-m") module = value;
    else if (option !== "--comment") {
      const name = option === "--mark" ? module : option;
      const values = WITH_TWO_WORDS.includes(option) ? [value + rest] : value.split(",");
      tests.push((packet) => {
        const matches = any(values.map((each) => compare(packet, { name, value: each })));
        return negation ? not(matches) : matches;
      });
    }
  }
  return [];
}

function compare(packet: Packet, { name, value }: { name: string; value: string }): Truth {
  switch (name) {
    case "-p":
      return protocolNames(packet).includes(value);
    case "-s":
    case "-d":
      return isIn(name === "-s" ? packet.saddr : packet.daddr, value);
    case "-i":
    case "-o":
      return unanimous((name === "-i" ? packet.iif : packet.oif).map((each) => hasName(each, value, "+")));
    case "--sport":
    case "--sports":
      return isInRange(packet.sport, value);
    case "--dport":
    case "--dports":
      return isInRange(packet.dport, value);
    case "--ctorigdstport":
      return isInRange(packet.originalPort, value);
    case "--match-set":
      // A set that is matched against the source lists particular clients, to admit or to ban them.
      return value.endsWith(" src") && packet.saddr === STRANGER[packet.family] ? false : undefined;
    case "--ctdir":
      return value === (packet.isReply ? "REPLY" : "ORIGINAL");
    case "--tcp-flags": {
      // The first packet of a TCP connection has only the flag SYN.
      const [examined, expected] = value.split(" ");
      return packet.state === "new" ? expected === (examined.includes("SYN") ? "SYN" : "NONE") : undefined;
    }
    case "--state":
    case "--ctstate":
      if (value === "SNAT") return undefined;
      return value === "DNAT" ? isTranslated(packet) : value === packet.state.toUpperCase();
    case "--dst-type":
      return value === (packet.isLocal ? "LOCAL" : "UNICAST");
    case "--rt-type":
      return false;
    case "connmark":
      return value.split("/").map(Number).join() === `${PUBLISHED_BIT},${PUBLISHED_BIT}`
        ? packet.isPublished
        : undefined;
    default:
      return undefined;
  }
}

function isInRange(port: number | undefined, range: string): Truth {
  const [first, last = first] = range.split(":").map(Number);
  return port === undefined ? undefined : first <= port && port <= last;
}
