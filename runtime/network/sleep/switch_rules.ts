import { isOverRate, MAX_WAKE_PACKETS } from "../egress/packet_rates.ts";
import { PORT_LOOP_PREFIX } from "../interface_names.ts";
import { ipv6Of } from "../ipv6/addresses.ts";
import { type Chain, IS_ADMITTED, IS_PRIVATE, type NamedSet, range, setOf } from "../tables.ts";
import type { ActiveWait } from "./switch_gates.ts";

const IS_FIRST_PACKET = "tcp flags & (syn | ack) == syn ct state new";

/**
 * Returns the nft chains that mark packets for temporarily unavailable services, so that they are sent to the
 * agent's netfilter queue. Packets get the bit `early` before address translation, or the bit `late` on their
 * way into a container. The chains use the rate limit sets that rules.ts declares.
 */
export function switchChains(waits: readonly ActiveWait[], marks: { early: string; late: string }): Chain[] {
  return waits.length === 0 ? [] : [...earlyChains(waits, marks.early), ...lateChains(waits, marks.late)];
}

function earlyChains(waits: readonly ActiveWait[], bit: string): Chain[] {
  // Skip packets that pass through these chains for the second time. These are packets that arrive on
  // loopback, or on the veth pair through which connections to published ports are looped back.
  const hooks = { prerouting: `iifname != "lo" iifname != "${PORT_LOOP_PREFIX}*"`, output: `oifname "lo"` };
  return [
    markingChain("hold_early", bit),
    {
      name: "switching",
      sets: [clientSet("waiting", waits.filter((wait) => wait.kind === "address"))],
      rules: [
        "ip saddr . ip daddr @waiting goto hold_early",
        "fib daddr type != local accept",
        ...waits.filter((wait) => wait.kind === "port").flatMap(portMatches).map((match) =>
          `${match} goto hold_early`
        ),
      ],
    },
    ...Object.entries(hooks).flatMap(([hook, condition]) => [{
      name: `mark_${hook}`,
      hook: `type filter hook ${hook} priority mangle - 1`,
      rules: [`${IS_FIRST_PACKET} ${condition} goto switching`],
    }, {
      name: `unmark_${hook}`,
      hook: `type filter hook ${hook} priority mangle + 1`,
      rules: [`meta mark & ${bit} != 0 ${IS_FIRST_PACKET} meta mark set meta mark ^ ${bit}`],
    }]),
  ];
}

function lateChains(waits: readonly ActiveWait[], bit: string): Chain[] {
  const starts = waits.filter((wait) => wait.kind === "start");
  const published = starts.filter(({ clients }) => clients === undefined).map(({ address }) => address);
  const started = starts.flatMap(({ address, listening }) => listening.map((port) => `${address} . ${port}`));
  return [markingChain("hold_late", bit), {
    name: "starts",
    hook: "type filter hook postrouting priority mangle - 1",
    sets: [
      clientSet("starting", starts),
      { name: "starting_published", type: "ip daddr", elements: published },
      { name: "started", type: "ip daddr . tcp dport", elements: started },
    ],
    rules: [
      "ct state != new accept",
      "ip daddr . tcp dport @started accept",
      `${IS_FIRST_PACKET} ip saddr . ip daddr @starting goto hold_late`,
      `${IS_PRIVATE} accept`,
      `${IS_FIRST_PACKET} ${IS_ADMITTED} ip daddr @starting_published goto hold_late`,
    ],
  }];
}

function markingChain(name: string, bit: string): Chain {
  return {
    name,
    rules: [
      `${isOverRate("rates", "ip saddr", MAX_WAKE_PACKETS)} drop`,
      `${isOverRate("rates6", "ip6 saddr", MAX_WAKE_PACKETS)} drop`,
      `meta mark set meta mark | ${bit}`,
    ],
  };
}

function clientSet(
  name: string,
  waits: readonly { address: string; clients?: readonly string[] }[],
): NamedSet {
  return {
    name,
    type: "ip saddr . ip daddr",
    elements: waits.flatMap(({ address, clients = [] }) => clients.map((client) => `${client} . ${address}`)),
  };
}

/** Returns an nft condition for each IP version in which a port has addresses. */
function portMatches({ hostPort, count, hosts, spared }: ActiveWait & { kind: "port" }): string[] {
  return [false, true].flatMap((isIpv6) => {
    const ip = isIpv6 ? "ip6" : "ip";
    const own = hosts?.filter((host) => host.includes(":") === isIpv6);
    return own?.length === 0 ? [] : [
      own === undefined ? `meta nfproto ${isIpv6 ? "ipv6" : "ipv4"}` : `${ip} daddr ${setOf(own)}`,
      ...spared.length === 0 ? [] : [`${ip} saddr != ${setOf(isIpv6 ? spared.map(ipv6Of) : spared)}`],
      `tcp dport ${range(hostPort, count)}`,
    ].join(" ");
  });
}
