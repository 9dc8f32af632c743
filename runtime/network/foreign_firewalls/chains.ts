import ipaddr from "ipaddr.js";

/**
 * Ordinary public addresses, which stand for a client that no allow list and no ban names. The documentation
 * ranges are unsuitable, because many firewalls drop them as bogons.
 */
export const STRANGER = { ip: "93.104.99.1", ip6: "2a01:6863::1" } as const;

/** Result of testing a packet against a rule. Undefined if the result depends on something unknown. */
export type Truth = boolean | undefined;

/** What is known about a packet in a netfilter hook. An absent field can have any value. */
export interface Packet {
  family: "ip" | "ip6";
  protocol: "tcp" | "udp" | "icmp";
  state: "new" | "established";
  /** Set if the packet goes from the server to the client. */
  isReply?: true;
  /**
   * Names of the interfaces through which the packet may arrive (`iif`) and leave (`oif`). If the netfilter
   * hook has no such interface, the list contains only the empty string.
   */
  iif: readonly string[];
  oif: readonly string[];
  saddr?: string;
  daddr?: string;
  sport?: number;
  dport?: number;
  /** Whether the packet's destination is this machine. */
  isLocal: boolean;
  /**
   * Whether the packet belongs to a connection to a published port, and is therefore translated and marked.
   */
  isPublished: boolean;
  /**
   * The port to which the client connected. Set only if the destination was translated, by us or by Docker.
   */
  originalPort?: number;
}

/**
 * A rule of nftables or iptables. The verdict is `unknown` if a userspace program decides it, or if it comes
 * from a map that was not listed.
 */
export interface Rule {
  tests: readonly ((packet: Packet) => Truth)[];
  verdict: "accept" | "drop" | "return" | "unknown" | { kind: "jump" | "goto"; chain: string };
}

/**
 * Another program's firewall chain that is attached to a netfilter hook, and so filters the packets that pass
 * this hook.
 */
export interface BaseChain {
  /** The program that lists and changes this chain. */
  tool: "nft" | "iptables-nft" | "iptables-legacy";
  /** The netfilter address family of the chain's table: `ip`, `ip6` or `inet`. */
  family: string;
  table: string;
  name: string;
  /** `prerouting`, `input`, `forward`, `output` or `postrouting`. */
  hook: string;
  dropsByPolicy: boolean;
  /** The rules of all chains in this chain's table, by chain name. */
  rules: ReadonlyMap<string, readonly Rule[]>;
}

/**
 * Result of simulating a packet's path through a firewall chain: whether the packet may pass, and which
 * chains may drop it.
 */
export interface PredictedOutcome {
  mayPass: boolean;
  /**
   * Names of the chains whose rules may drop or reject the packet. The empty name stands for the base chain's
   * policy.
   */
  droppers: ReadonlySet<string>;
}

/**
 * Simulates a packet's path through a base chain. If a rule may or may not match, follows both possibilities.
 */
export function predictedOutcomeIn(base: BaseChain, packet: Packet): PredictedOutcome {
  const droppers = new Set<string>();
  if (base.family !== "inet" && base.family !== packet.family) return { mayPass: true, droppers };
  let mayPass = false;
  /** For each chain that the packet has entered, whether the packet may return from that chain. */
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

/**
 * Combines the results of testing a firewall rule against each value that a packet's field could have.
 * Returns their common result, or undefined if they differ.
 */
export function unanimous(truths: readonly Truth[]): Truth {
  return truths.every((truth) => truth === truths[0]) ? truths[0] : undefined;
}

/** Returns whether an interface name matches a pattern, which may end with a wildcard character. */
export function hasName(name: string, pattern: string, wildcard: "*" | "+"): boolean {
  return pattern.endsWith(wildcard) ? name.startsWith(pattern.slice(0, -1)) : name === pattern;
}

/**
 * Returns whether an IP address is in `network`, which is a CIDR or a single address. Returns undefined if
 * that cannot be determined.
 */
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
