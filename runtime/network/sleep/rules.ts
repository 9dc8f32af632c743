import { createHash } from "node:crypto";
import type { RunCommand } from "../../lib/command.ts";
import { cannot } from "../../lib/errors.ts";
import { ipv4Of, ipv6Of } from "../ipv6/addresses.ts";
import { MAX_LISTING_BYTES } from "../nft.ts";
import { bucketSet, isOverRate, MAX_WAKE_PACKETS } from "../egress/packet_rates.ts";
import { tableName } from "../ruleset.ts";
import { cidrsOf, type Subnet } from "../subnet.ts";
import { ADMITTED_BIT, type Chain, IS_ADMITTED, ManagedTable, type NamedSet } from "../tables.ts";
import type { ForwardedActivity, Gate, GateState } from "./gate.ts";
import type { ActiveWait } from "./switch_gates.ts";
import { switchChains } from "./switch_rules.ts";

const TIMEOUT_MS = 30_000;
/**
 * Bits of the packet mark that send a packet for a sleeping or waking workload to the agent's netfilter
 * queue. While no agent is running, packets with `ASLEEP_MARK` are dropped, and packets with `WAKING_MARK`
 * pass.
 */
const ASLEEP_MARK = "0x8000000", WAKING_MARK = "0x10000000";
/**
 * Packet mark that sends a packet for a temporarily unavailable service to the agent's netfilter queue. It
 * shares its bit with `ASLEEP_MARK`. The two cannot be confused, because this mark is set before address
 * translation, and `ASLEEP_MARK` only afterwards. While no agent is running, the packet is not held.
 */
const UNAVAILABLE_MARK = ASLEEP_MARK;
const UNIT_MS: Readonly<Record<string, number>> = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };
/**
 * Timeout of the entries in the nft set `used`, which tracks when each workload last received a packet, in
 * days. Each packet restarts the timeout, so the remaining time shows when the last packet came. The value
 * exceeds a week, the longest idle time after which a workload can be put to sleep.
 */
const USED_DAYS = 8;

/** An IP version, with the keywords and names that nft and iptables use for it. */
const IPV4 = {
  ip: "ip",
  suffix: "",
  used: "used",
  closed: "icmp type destination-unreachable icmp code",
  iptables: "iptables",
  of: (ipv4: string) => ipv4,
};
const IPV6 = {
  ip: "ip6",
  suffix: "6",
  used: "used6",
  closed: "icmpv6 type destination-unreachable icmpv6 code",
  iptables: "ip6tables",
  of: ipv6Of,
};
type Family = typeof IPV4;
const DYNAMIC_SETS = [IPV4, IPV6].flatMap(({ ip, suffix, used }) => [
  `set ${used} { typeof ${ip} daddr; flags dynamic, timeout; timeout ${USED_DAYS}d; }`,
  bucketSet(`rates${suffix}`, `${ip} saddr`, MAX_WAKE_PACKETS),
]);

/**
 * The firewall rules for sleeping workloads. An nft table records when workloads were last used, and marks
 * the packets that must wait. iptables then queues the marked packets, because some kernels lack nft's own
 * `queue` statement. For sleeping workloads, both steps come after all filters. All methods throw `failed`.
 */
export class SleepRules {
  /** Number of the netfilter queue. It depends on the subnet, so that several agents can share a machine. */
  readonly queue: number;
  readonly #run: RunCommand;
  readonly #name: string;
  readonly #table: ManagedTable;
  readonly #subnet: Subnet;
  readonly #hasIpv6: () => boolean;

  /** `hasIpv6` returns whether containers currently have IPv6. */
  constructor(
    { subnet, run, hasIpv6 = () => false }: { subnet: Subnet; run: RunCommand; hasIpv6?: () => boolean },
  ) {
    this.#subnet = subnet;
    this.#hasIpv6 = hasIpv6;
    this.queue = createHash("sha256").update(subnet.cidr).digest().readUint16BE() | 0x8000;
    this.#run = run;
    this.#name = `${tableName(subnet)}_sleep`;
    this.#table = new ManagedTable({ table: this.#name, run, sets: DYNAMIC_SETS });
  }

  /**
   * Replaces the nft table that makes new connections wait until their target is ready. `gates` are for
   * workloads that can sleep, and `waits` for temporarily unavailable services. If both are empty, removes
   * the table.
   */
  set(gates: readonly Gate[], waits: readonly ActiveWait[]): Promise<void> {
    if (gates.length + waits.length === 0) return this.#table.set([]);
    return this.#table.set([
      ...chainsOf(gates),
      ...switchChains(waits, { early: UNAVAILABLE_MARK, late: WAKING_MARK }),
    ]);
  }

  /**
   * Reinstalls the nftables table that holds back packets for sleeping or unavailable workloads, if it was
   * changed or deleted. Returns whether that was necessary.
   */
  restoreTable(): Promise<boolean> {
    return this.#table.restore();
  }

  /**
   * Adds any missing iptables rules that send held packets to the agent's netfilter queue. Returns whether
   * any were missing.
   */
  async ensureQueueRules(): Promise<boolean> {
    const counts = await Promise.all(
      this.#families().map(async (family) => {
        const present = await this.#present(family);
        const missing = this.#queueRules(family).filter((rule) => !present.includes(rule));
        await this.#commit(family, missing.map((rule) => `-A ${rule}`));
        return missing.length;
      }),
    );
    return counts.some((count) => count > 0);
  }

  /**
   * Returns the agent's existing iptables rules for queueing packets to sleeping containers. A rule that
   * exists several times is listed that many times.
   */
  async presentQueueRules(): Promise<string[]> {
    return (await Promise.all(this.#families().map((family) => this.#present(family)))).flat();
  }

  async removeQueueRules(): Promise<void> {
    for (const family of this.#families()) {
      await this.#commit(family, (await this.#present(family)).map((rule) => `-D ${rule}`));
    }
  }

  /**
   * Returns the open connections and the idle time of a container that can sleep, by its address. `idleMs` is
   * Infinity if the nft table has seen no packet for it.
   */
  async activity(address: string): Promise<ForwardedActivity> {
    const total = { inUse: 0, idleMs: Infinity };
    for (const family of this.#families()) {
      const { inUse, idleMs } = await this.#activity(address, family);
      total.inUse += inUse;
      total.idleMs = Math.min(total.idleMs, idleMs);
    }
    return total;
  }

  async #activity(address: string, family: Family): Promise<ForwardedActivity> {
    // List the open connections before reading the time of the last packet (the nft set `used`). A connection
    // that closes in between is then still noticed through its last packet.
    const flows = await this.#output(
      "conntrack",
      `-L -p tcp --reply-src ${family.of(address)} --mark ${ADMITTED_BIT}/${ADMITTED_BIT}`,
    );
    const used = await this.#output("nft", `list set inet ${this.#name} ${family.used}`);
    const rest = used.matchAll(/([\da-f.:]+) (?:timeout \w+ )?expires (\w+)/g).find(([, each]) =>
      ipv4Of(each) === address
    )?.[2];
    return {
      inUse: flows.match(/ (ESTABLISHED|FIN_WAIT|CLOSE_WAIT) /g)?.length ?? 0,
      idleMs: rest === undefined ? Infinity : Math.max(0, USED_DAYS * UNIT_MS.d - durationMs(rest)),
    };
  }

  #families(): Family[] {
    return this.#hasIpv6() ? [IPV4, IPV6] : [IPV4];
  }

  /** Returns the rules of the iptables table `mangle`, as `iptables -S` prints them, without `-A`. */
  #queueRules({ of }: Family): string[] {
    const queue = (mark: string) => `-m mark --mark ${mark}/${mark} -j NFQUEUE --queue-num ${this.queue}`;
    return [
      ...cidrsOf(this.#subnet).flatMap((cidr) => [
        `POSTROUTING -d ${of(cidr)} ${queue(ASLEEP_MARK)}`,
        `POSTROUTING -d ${of(cidr)} ${queue(WAKING_MARK)} --queue-bypass`,
      ]),
      ...["PREROUTING", "OUTPUT"].map((chain) =>
        `${chain} -p tcp -m tcp --tcp-flags SYN,ACK SYN ${queue(UNAVAILABLE_MARK)} --queue-bypass`
      ),
    ];
  }

  async #present(family: Family): Promise<string[]> {
    const lines = (await this.#output(family.iptables, "-w 20 -t mangle -S")).split("\n");
    const own = this.#queueRules(family);
    return lines.map((line) => line.slice("-A ".length)).filter((rule) => own.includes(rule));
  }

  async #commit({ iptables }: Family, commands: readonly string[]): Promise<void> {
    if (commands.length === 0) return;
    await this.#output(`${iptables}-restore`, "-w 20 --noflush", `*mangle\n${commands.join("\n")}\nCOMMIT\n`);
  }

  async #output(program: string, args: string, stdin?: string): Promise<string> {
    const { code, stdout, stderr } = await this.#run({
      program,
      args: args.split(" "),
      stdin,
      timeoutMs: TIMEOUT_MS,
      maxOutputBytes: MAX_LISTING_BYTES,
    });
    if (code === 0) return stdout;
    const reason = stderr.trim() || `${program} exited with code ${code}`;
    throw cannot("queue new connections to workloads", "failed", reason);
  }
}

function chainsOf(gates: readonly Gate[]): Chain[] {
  return [
    { name: "gates6", sets: gateSets(gates, IPV6), rules: gateRules(IPV6) },
    {
      name: "gates",
      hook: "type filter hook postrouting priority mangle - 1",
      sets: gateSets(gates, IPV4),
      rules: ["meta nfproto ipv6 goto gates6", ...gateRules(IPV4)],
    },
  ];
}

function gateSets(gates: readonly Gate[], { ip, suffix, of }: Family): NamedSet[] {
  const addresses = (name: string, members: readonly Gate[]) => ({
    name: `${name}${suffix}`,
    type: `${ip} daddr`,
    elements: members.map(({ address }) => of(address)),
  });
  const inState = (...kinds: GateState["kind"][]) => gates.filter(({ state }) => kinds.includes(state.kind));
  const listening = gates.flatMap(({ address, state }) =>
    state.kind === "waking" ? Array.from(state.listening, (port) => `${of(address)} . ${port}`) : []
  );
  return [
    addresses("gated", gates),
    addresses("held", inState("asleep", "waking")),
    addresses("asleep", inState("asleep")),
    addresses("waking", inState("waking")),
    { name: `listening${suffix}`, type: `${ip} daddr . tcp dport`, elements: listening },
  ];
}

function gateRules({ ip, suffix, used, closed }: Family): string[] {
  const mark = (bit: string) => `${IS_ADMITTED} meta mark set meta mark | ${bit}`;
  const isTooMany = isOverRate(`rates${suffix}`, `${ip} saddr`, MAX_WAKE_PACKETS);
  return [
    // Drop "port unreachable" from a sleeping workload, because a UDP client that receives it gives up
    // instead of sending again.
    `${closed} port-unreachable ${ip} saddr @held${suffix} drop`,
    "ct direction reply accept",
    `${ip} daddr != @gated${suffix} accept`,
    "meta l4proto != { tcp, udp } accept",
    `${IS_ADMITTED} update @${used} { ${ip} daddr }`,
    "tcp flags & syn == 0 accept",
    `${ip} daddr @asleep${suffix} ${mark(ASLEEP_MARK)}`,
    `${ip} daddr . tcp dport @listening${suffix} accept`,
    `meta l4proto tcp ${ip} daddr @waking${suffix} ${mark(WAKING_MARK)}`,
    `meta mark & (${ASLEEP_MARK} | ${WAKING_MARK}) != 0 ${isTooMany} drop`,
  ];
}

/** Parses a duration of nft, such as `1d2h30s40ms`. */
function durationMs(text: string): number {
  return text.matchAll(/(\d+)(ms|[dhms])/g).reduce(
    (sum, [, count, unit]) => sum + Number(count) * UNIT_MS[unit],
    0,
  );
}
