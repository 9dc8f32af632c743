import ipaddr from "ipaddr.js";

/** Result of a comparison; undefined if it depends on something that is not known. */
export type Truth = boolean | undefined;

/** What is known of a packet in a hook. An absent field can have any value. */
export interface Packet {
  family: "ip" | "ip6";
  protocol: "tcp" | "udp" | "icmp";
  state: "new" | "established";
  /** Set if it goes from the server to the client. */
  isReply?: true;
  /** Names of the interfaces by one of which it arrives, and leaves; only the empty name if the hook has none. */
  iif: readonly string[];
  oif: readonly string[];
  saddr?: string;
  daddr?: string;
  sport?: number;
  dport?: number;
  /** Whether its destination is this machine. */
  isLocal: boolean;
  /** Whether its connection came to a published port, so that it is translated and marked. */
  isPublished: boolean;
  /** The port to which the client has connected; set only if the destination was translated, also by Docker. */
  originalPort?: number;
}

/** A rule of nftables or iptables. `unknown` is a verdict of another program, or from a map that was not listed. */
export interface Rule {
  tests: readonly ((packet: Packet) => Truth)[];
  verdict: "accept" | "drop" | "return" | "unknown" | { kind: "jump" | "goto"; chain: string };
}

/** A chain of another program that filters the packets of a hook. */
export interface BaseChain {
  /** The program that lists and changes it. */
  tool: "nft" | "iptables-nft" | "iptables-legacy";
  /** `ip`, `ip6` or `inet`. */
  family: string;
  table: string;
  name: string;
  /** `prerouting`, `input`, `forward`, `output` or `postrouting`. */
  hook: string;
  dropsByPolicy: boolean;
  /** Rules of all chains of its table, by the chain's name. */
  rules: ReadonlyMap<string, readonly Rule[]>;
}

/** What a chain may do with a packet. */
export interface PredictedOutcome {
  mayPass: boolean;
  /** Names of the chains whose rules may drop or reject it; the empty name for the policy. */
  droppers: ReadonlySet<string>;
}

/** Follows a packet through a base chain. Where a rule may or may not match, follows both ways. */
export function predictedOutcomeIn(base: BaseChain, packet: Packet): PredictedOutcome {
  const droppers = new Set<string>();
  if (base.family !== "inet" && base.family !== packet.family) return { mayPass: true, droppers };
  let mayPass = false;
  /** Whether the packet may return from each chain that it has entered. */
  const visited = new Map<string, boolean>();
  const walk = (name: string): boolean => {
    if (visited.has(name)) return visited.get(name)!;
    visited.set(name, true);
    let mayReturn = false;
    let mayContinue = true;
    for (const { tests, verdict } of base.rules.get(name) ?? []) {
      const matches = all(tests.values().map((test) => test(packet)));
      if (matches === false) continue;
      if (verdict === "drop") droppers.add(name);
      else if (verdict === "accept" || verdict === "unknown") mayPass = true;
      else if (verdict === "return") mayReturn = true;
      else if (walk(verdict.chain)) {
        if (verdict.kind === "jump") continue;
        mayReturn = true;
      }
      mayContinue = !matches || verdict === "unknown";
      if (!mayContinue) break;
    }
    visited.set(name, mayReturn || mayContinue);
    return mayReturn || mayContinue;
  };
  if (walk(base.name)) {
    if (base.dropsByPolicy) droppers.add("");
    else mayPass = true;
  }
  return { mayPass, droppers };
}

export function all(truths: Iterable<Truth>): Truth {
  let result: Truth = true;
  for (const truth of truths) {
    if (truth === false) return false;
    if (truth === undefined) result = undefined;
  }
  return result;
}

export function any(truths: readonly Truth[]): Truth {
  return not(all(truths.map(not)));
}

export function not(truth: Truth): Truth {
  return truth === undefined ? undefined : !truth;
}

/** Returns the result of a test if it is the same for all alternatives. */
export function unanimous(truths: readonly Truth[]): Truth {
  return truths.every((truth) => truth === truths[0]) ? truths[0] : undefined;
}

/** Reports whether an interface has a name, which may end with a wildcard character. */
export function hasName(name: string, pattern: string, wildcard: "*" | "+"): boolean {
  return pattern.endsWith(wildcard) ? name.startsWith(pattern.slice(0, -1)) : name === pattern;
}

/** Reports whether an IP address is in a network in CIDR notation, or equal to another one. */
export function isIn(address: string | undefined, network: string): Truth {
  const [base, bits] = network.split("/");
  if (address === undefined || !ipaddr.isValid(base) || bits?.includes(".")) return undefined;
  const [ours, theirs] = [ipaddr.parse(address), ipaddr.parse(base)];
  return ours.kind() === theirs.kind() && ours.match(theirs, Number(bits ?? ours.toByteArray().length * 8));
}

/** Reports whether the destination of a packet's connection was translated (DNAT). */
export function isTranslated({ isPublished, originalPort }: Packet): boolean {
  return isPublished || originalPort !== undefined;
}

/** Returns the names and the number by which rules refer to a packet's protocol. */
export function protocolNames({ protocol }: Packet): readonly string[] {
  return [protocol, { tcp: "6", udp: "17", icmp: "1" }[protocol]];
}
