/**
 * Parses the output of `nft -j list`; see libnftables-json(5). An expression that this parser does not
 * understand is treated as possibly matching.
 *
 * @module
 */

import {
  all,
  any,
  type BaseChain,
  hasName,
  isIn,
  isTranslated,
  not,
  type Packet,
  protocolNames,
  type Rule,
  type Truth,
  unanimous,
} from "./chains.ts";

// deno-lint-ignore no-explicit-any
type Json = any;

/**
 * Compares a field of a packet with one value. Null if the packet has no such field, so that no operator
 * matches.
 */
type Comparison = ((value: Json) => Truth) | null;
/**
 * Elements of a table's named sets and maps, by `@name`. Sets that were listed without their elements are
 * absent.
 */
type Sets = ReadonlyMap<string, Json[]>;

const HOOKS = ["prerouting", "input", "forward", "output", "postrouting"];
/** nft statements that neither match packets nor have a verdict. */
const WITHOUT_EFFECT = ["counter", "log", "mangle", "notrack", "flow", "ct helper", "ct timeout"];
const UNKNOWN = () => undefined;

/**
 * Returns the base chains of the type `filter` in a listing of chains or of one table. Set `isTerse` if the
 * listing omits the elements of named sets. Throws a SyntaxError.
 */
export function parseNft(listing: string, { isTerse = false } = {}): BaseChain[] {
  const items: Json[] = JSON.parse(listing).nftables;
  const allOf = (kind: string): Json[] => items.flatMap((item) => item[kind] ?? []);
  const sets: Sets = new Map(
    isTerse ? [] : [...allOf("set"), ...allOf("map")].map(({ name, elem = [] }) => [`@${name}`, elem]),
  );
  const rules = new Map(
    Map.groupBy(allOf("rule"), ({ chain }) => chain as string).entries()
      .map(([name, listed]) => [name, listed.flatMap(({ expr }) => rulesOf(expr, sets))]),
  );
  return allOf("chain").filter(({ family, type, hook }) =>
    ["ip", "ip6", "inet"].includes(family) && type === "filter" && HOOKS.includes(hook)
  ).map(({ family, table, name, hook, policy }) => (
    { tool: "nft", family, table, name, hook, dropsByPolicy: policy === "drop", rules }
  ));
}

/**
 * Converts a list of nft statements to rules. Returns no rule if there is no verdict, and one rule per
 * element for a verdict map.
 */
function rulesOf(statements: Json[], sets: Sets): Rule[] {
  const tests: Rule["tests"][number][] = [];
  for (const statement of statements) {
    const verdict = verdictOf(statement);
    const [kind] = Object.keys(statement);
    if (verdict !== undefined) return [{ tests, verdict }];
    if (kind === "vmap") {
      const { key: left, data } = statement.vmap;
      const elements: Json[] | undefined = data.set ?? sets.get(data);
      return elements?.flatMap(([right, target]) => {
        const verdict = verdictOf(target);
        return verdict ? { tests: [...tests, testOf({ op: "==", left, right }, sets)], verdict } : [];
      }) ?? [{ tests, verdict: "unknown" }];
    }
    if (kind === "match") tests.push(testOf(statement.match, sets));
    else if (!WITHOUT_EFFECT.includes(kind)) tests.push(UNKNOWN);
  }
  return [];
}

function verdictOf(statement: Json): Rule["verdict"] | undefined {
  const [kind] = Object.keys(statement);
  if (kind === "accept" || kind === "drop" || kind === "return") return kind;
  if (kind === "jump" || kind === "goto") return { kind, chain: statement[kind].target };
  return kind === "reject" ? "drop" : kind === "queue" ? "unknown" : undefined;
}

function testOf({ op, left, right }: Json, sets: Sets): (packet: Packet) => Truth {
  const isNamed = typeof right === "string" && right.startsWith("@");
  const values: Json[] | undefined = isNamed ? sets.get(right) : right.set ?? [right].flat();
  return (packet) => {
    const compare = comparisonOf(left, packet);
    if (compare === null) return false;
    if (values === undefined || !["==", "in", "!="].includes(op)) return undefined;
    const isEqual = any(values.map((value) => compare(value.elem?.val ?? value)));
    return op === "!=" ? not(isEqual) : isEqual;
  };
}

function comparisonOf({ meta, ct, payload, fib, concat }: Json, packet: Packet): Comparison {
  if (meta) return metaComparison(meta.key, packet);
  if (payload) return payloadComparison(payload, packet);
  if (ct?.key === "state") return oneOf([packet.state]);
  if (ct?.key === "status") return (value) => value === "dnat" ? isTranslated(packet) : undefined;
  if (fib?.result === "type" && `${fib.flags}` === "daddr") {
    return oneOf([packet.isLocal ? "local" : "unicast"]);
  }
  if (!concat) return UNKNOWN;
  const parts: Comparison[] = concat.map((part: Json) => comparisonOf(part, packet));
  if (parts.includes(null)) return null;
  return (value) => value.concat && all(parts.map((compare, at) => compare!(value.concat[at])));
}

function metaComparison(key: string, packet: Packet): Comparison {
  if (/^[io]if(name)?$/.test(key)) {
    const names = key.startsWith("i") ? packet.iif : packet.oif;
    return (value) =>
      typeof value === "object" ? undefined : unanimous(names.map((name) => hasName(name, `${value}`, "*")));
  }
  if (key === "l4proto") return oneOf(protocolNames(packet));
  if (key === "nfproto") return oneOf([packet.family === "ip" ? "ipv4" : "ipv6"]);
  if (key === "protocol") return oneOf([packet.family]);
  return key === "pkttype" ? oneOf(["host", "unicast"]) : UNKNOWN;
}

function payloadComparison({ protocol, field }: Json, packet: Packet): Comparison {
  if (protocol === undefined || protocol === "ether") return UNKNOWN;
  const hasHeader = [packet.family, packet.protocol, ...packet.protocol === "icmp" ? [] : ["th"]];
  if (!hasHeader.includes(protocol)) return null;
  if (field === "protocol" || field === "nexthdr") return oneOf(protocolNames(packet));
  if (field === "saddr" || field === "daddr") {
    const address = packet[field as "saddr" | "daddr"];
    return (value) => isIn(address, value.prefix ? `${value.prefix.addr}/${value.prefix.len}` : `${value}`);
  }
  const port = field === "sport" || field === "dport" ? packet[field as "sport" | "dport"] : undefined;
  if (port === undefined) return UNKNOWN;
  return (value) => {
    const [first, last] = value.range ?? [value, value];
    return typeof first === "number" ? first <= port && port <= last : undefined;
  };
}

function oneOf(names: readonly string[]): Comparison {
  return (value) => typeof value === "object" ? undefined : names.includes(`${value}`);
}
