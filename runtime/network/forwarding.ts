import { type CommandRequest, eachRecord, type RunCommand, stdoutOf } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { INTERFACE_PREFIX, portLoopNames, TUNNEL_INTERFACE } from "./interface_names.ts";
import { ipv6Of } from "./ipv6/addresses.ts";
import { MAX_LISTING_BYTES } from "./nft.ts";
import { cidrsOf, type Subnet } from "./subnet.ts";
import { PUBLISHED_BIT } from "./tables.ts";

const TIMEOUT_MS = 30_000;
/**
 * Maximum size of a conntrack listing that is read into memory, in bytes. Each connection takes up to about
 * 300 bytes.
 */
const MAX_FLOWS_BYTES = 256 << 20;
/** Timeout for acquiring the lock of iptables, in seconds. */
const LOCK_WAIT_S = "20";

/**
 * Adds iptables rules that accept packets from containers: all forwarded packets and their replies (chain
 * FORWARD), and packets to the node's name server (chain INPUT). The rules also accept packets from the
 * tunnel, which the nft table has already filtered. They are necessary because Docker, ufw and other programs
 * set the policy of these chains to DROP, which discards packets even if the agent's nft table accepts them.
 *
 * With `isIpv6`, the rules are for ip6tables, and accept neighbor discovery instead of packets for the name
 * server and from the tunnel.
 */
export class Forwarding {
  readonly #run: RunCommand;
  readonly #subnet: Subnet;
  readonly #isIpv6: boolean;
  readonly #program: string;

  constructor({ subnet, run, isIpv6 = false }: { subnet: Subnet; run: RunCommand; isIpv6?: boolean }) {
    this.#run = run;
    this.#subnet = subnet;
    this.#isIpv6 = isIpv6;
    this.#program = isIpv6 ? "ip6tables" : "iptables";
  }

  /** The containers' networks for this IP version, in CIDR notation. */
  get #cidrs(): string[] {
    return cidrsOf(this.#subnet).map((cidr) => this.#isIpv6 ? ipv6Of(cidr) : cidr);
  }

  /** Rules by chain, as `iptables -S` prints them, without `-A` and the chain. */
  get #rules(): Record<string, string[]> {
    const subnet = this.#subnet;
    const isIpv6 = this.#isIpv6;
    const icmp = `${INTERFACE_PREFIX}v+ -p ipv6-icmp -j ACCEPT`;
    const published = `0x${PUBLISHED_BIT.toString(16)}`;
    const fromTunnel = `-i ${TUNNEL_INTERFACE} -j ACCEPT`;
    return {
      FORWARD: [
        ...this.#cidrs.flatMap((cidr) => [
          `-d ${cidr} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`,
          `-s ${cidr} -j ACCEPT`,
        ]),
        ...isIpv6 ? [] : [fromTunnel],
        // Accept the forwarding of connections to published ports, which carry this connection mark. Such a
        // connection is marked only after the machine's INPUT chain has accepted its first packet; see
        // port_rules/published_ports.ts.
        `-m connmark --mark ${published}/${published} -j ACCEPT`,
      ],
      OUTPUT: [`-o ${portLoopNames(subnet).entry} -j ACCEPT`, ...isIpv6 ? [`-o ${icmp}`] : []],
      INPUT: isIpv6 ? [`-i ${icmp}`] : [
        ...this.#cidrs.flatMap((cidr) =>
          ["udp", "tcp"].map((name) =>
            `-s ${cidr} -d ${subnet.gateway}/32 -p ${name} -m ${name} --dport 53 -j ACCEPT`
          )
        ),
        fromTunnel,
      ],
    };
  }

  /**
   * Inserts those of the agent's iptables forwarding rules that are missing. Returns whether any was missing.
   * Throws `failed`.
   */
  async ensure(signal?: AbortSignal): Promise<boolean> {
    const { missing } = await this.#find(signal);
    await this.#commit(missing.map((rule) => `-I ${rule}`), signal);
    return missing.length > 0;
  }

  /** Reports whether any of the agent's iptables rules for forwarding exists. Throws `failed`. */
  async exists(): Promise<boolean> {
    return (await this.#find()).present.length > 0;
  }

  /**
   * Removes the agent's iptables rules for forwarding, including duplicates that were added by restoring a
   * dump of the firewall. Throws `failed`.
   */
  async remove(): Promise<void> {
    await this.#commit((await this.#find()).present.map((rule) => `-D ${rule}`));
  }

  /**
   * Returns which of the required iptables rules are present, and which are missing. A rule that exists
   * several times is listed that many times. Each rule begins with its chain's name.
   */
  async #find(signal?: AbortSignal): Promise<{ present: string[]; missing: string[] }> {
    const [present, missing]: string[][] = [[], []];
    for (const [chain, rules] of Object.entries(this.#rules)) {
      const lines = (await this.#iptables({ program: this.#program, args: ["-S", chain], signal })).split(
        "\n",
      );
      for (const rule of rules.map((rule) => `${chain} ${rule}`)) {
        const copies = lines.filter((line) => line === `-A ${rule}`);
        if (copies.length === 0) missing.push(rule);
        present.push(...copies.map(() => rule));
      }
    }
    return { present, missing };
  }

  /**
   * Runs iptables commands in one transaction, because a single command takes about as long as a transaction
   * with all rules.
   */
  async #commit(commands: readonly string[], signal?: AbortSignal): Promise<void> {
    if (commands.length === 0) return;
    const stdin = `*filter\n${commands.join("\n")}\nCOMMIT\n`;
    await this.#iptables({ program: `${this.#program}-restore`, args: ["--noflush"], stdin, signal });
  }

  /**
   * Removes the conntrack entries of connections that containers opened while the masquerading rules were missing. Otherwise, these
   * connections would keep the container's own address, to which other machines cannot respond. Does nothing if the program
   * conntrack is not installed.
   */
  async forgetUnmasked(): Promise<void> {
    for (const cidr of this.#cidrs) {
      const listing = await conntrack(this.#run, ["-L", "--orig-src", cidr]);
      for (const flows of unmaskedFlows(listing)) await conntrack(this.#run, ["-D", ...flows.split(" ")]);
    }
  }

  async #iptables(request: Omit<CommandRequest, "timeoutMs">): Promise<string> {
    const args = ["-w", LOCK_WAIT_S, ...request.args];
    const result = await this.#run({
      ...request,
      args,
      timeoutMs: TIMEOUT_MS,
      maxOutputBytes: MAX_LISTING_BYTES,
    });
    return stdoutOf(result, { action: `let containers through ${this.#program}` });
  }
}

/**
 * Finds the connections in a conntrack listing that are not masqueraded. Returns filters for `conntrack -D`, one per address and
 * protocol. Skips established TCP connections: without masquerading, these can only be connections to the host.
 */
function unmaskedFlows(listing: string): Set<string> {
  const flows = new Set<string>();
  for (const [line, protocol, source, target] of listing.matchAll(FLOW)) {
    if (source !== target || (protocol === "tcp" && !line.includes(" SYN_SENT "))) continue;
    const state = protocol === "tcp" ? " --state SYN_SENT" : "";
    flows.add(`--orig-src ${source} --reply-dst ${source} -p ${protocol}${state}`);
  }
  return flows;
}

/** Matches a line of `conntrack -L`. Captures the protocol, the original source and the reply destination. */
const FLOW = /^(udp|icmp|icmpv6|tcp) .*? src=(\S+) dst=.*? src=\S+ dst=(\S+) .*$/gm;

/**
 * Runs `conntrack` and returns its output. Ignores the exit code, which is 1 if no connection matches.
 * Returns an empty string if the program is not installed. With `onFlow`, calls it for each line instead of
 * collecting the output, so that the output has no size limit.
 */
export async function conntrack(
  run: RunCommand,
  args: readonly string[],
  { onFlow }: { onFlow?: (line: string) => void } = {},
): Promise<string> {
  try {
    const request = { program: "conntrack", args, timeoutMs: TIMEOUT_MS, maxOutputBytes: MAX_FLOWS_BYTES };
    return (await run({ ...request, onStdout: onFlow && eachRecord("\n", onFlow) })).stdout;
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "precondition") return "";
    throw error;
  }
}
