import { type RunCommand, stdoutOf } from "../../lib/command.ts";
import { ignoreMissing } from "../../lib/files.ts";
import { JsonFile } from "../../lib/json_file.ts";
import { bootId } from "../../mirror/daemon.ts";
import { INTERFACE_PREFIX } from "../interface_names.ts";
import { IPV6_NETWORK, ipv6Of } from "./addresses.ts";
import type { Routed } from "../routing.ts";
import { nftNetworks, type Subnet } from "../subnet.ts";
import type { Chain } from "../tables.ts";

const TIMEOUT_MS = 30_000;
const SETTINGS = "/proc/sys/net/ipv6/conf";
const GUARD_CHAIN = "no_routing";

/**
 * Shell script that prints the machine's IPv6 settings as lines like `all/forwarding:1`, and the line `route`
 * if there is a route to the IPv6 internet. Prints nothing if the kernel has no IPv6.
 */
const READ = `cd ${SETTINGS} 2>/dev/null || exit 0
grep -sH . default/disable_ipv6 all/forwarding default/forwarding */force_forwarding
if ip -6 route get 2000:: >/dev/null 2>&1; then echo route; fi`;

/**
 * Shell script that sets `all/forwarding` to its argument, and preserves the settings of all interfaces.
 *
 * The kernel copies `all/forwarding` to every interface. The per-interface value does not control forwarding,
 * but makes the interface ignore router advertisements. The change also removes the routes that were learned
 * from advertisements, unless `accept_ra` is 2.
 * See tools/upstream-bugs/ipv6-forwarding-keeps-advertisements.sh.
 */
const WRITE = `cd ${SETTINGS} || exit
trap '' HUP INT TERM
set -- "$1" $(grep -sxH 1 */accept_ra) $(grep -sH . */forwarding */force_forwarding | grep -v '^all/')
put() { echo "$2" >"$1" || [ ! -e "$1" ]; }
for each; do case $each in */accept_ra:1) put "\${each%:*}" 2 || exit;; esac; done
put all/forwarding "$1"; code=$?
for each; do case $each in *forwarding:?) put "\${each%:*}" "\${each##*:}";; esac; done
for each; do case $each in */accept_ra:1) put "\${each%:*}" 1;; esac; done
exit $code`;

/** Stored record that an agent has enabled IPv6 forwarding during this boot. */
interface Enabled {
  bootId: string;
  /** Whether the machine forwards IPv6 only because of the agent. */
  isOwn: boolean;
}

/**
 * Enables IPv6 forwarding once the machine has a route to the IPv6 internet. The machine does not become a
 * router for other machines, and keeps learning its own routes as before (docs/explanations/network.md).
 * Every method throws `failed`.
 */
export class Ipv6Routing {
  readonly #file: JsonFile<Enabled>;
  readonly #run: RunCommand;

  constructor({ dataDir, run }: { dataDir: string; run: RunCommand }) {
    // A power cut may leave the file empty.
    this.#file = new JsonFile(`${dataDir}/network/ipv6.json`, {
      onDamage: () => undefined,
      isVolatile: true,
    });
    this.#run = run;
  }

  /**
   * Returns whether containers can have IPv6. Once true, that stays so until the next boot, even if the
   * machine loses its route.
   *
   * If they can, this also enables IPv6 forwarding. Before that, it calls `guard`, which must install the nft
   * chains that keep the machine from routing for others ({@linkcode ipv6RoutingChains}).
   */
  async enable(guard: (routed: Routed) => Promise<void>): Promise<boolean> {
    const lines = await this.#shell(READ);
    const before = await this.#enabled();
    const isAllowed = lines.includes("default/disable_ipv6:0");
    if (before === undefined && !(isAllowed && lines.includes("route"))) return false;
    const isOff = lines.includes("all/forwarding:0");
    // Decide whether only the agent needs IPv6 forwarding on this machine. That is so if forwarding is off
    // now. It is also so if an earlier agent turned it on and `default/forwarding` is still 0. Agents leave
    // that setting at 0, whereas other programs that enable forwarding set it to 1.
    const isOwn = isOff ||
      lines.includes("default/forwarding:0") && (before?.isOwn ?? await this.#isGuarded());
    if (isOwn !== before?.isOwn) await this.#file.write({ bootId: bootId(), isOwn });
    // Find the interfaces for which the machine's owner has set `force_forwarding`, with which Linux 6.17 and
    // later forward for individual interfaces. Our firewall rules must keep allowing their packets to be
    // routed.
    const forced = lines.flatMap((line) => /^(.+)\/force_forwarding:1$/.exec(line)?.[1] ?? []);
    await guard(isOwn ? forced : "all");
    if (isOff) await this.#shell(`echo 0 >${SETTINGS}/default/forwarding\n${WRITE}`, "1");
    return isAllowed;
  }

  /** Disables IPv6 forwarding, if an agent has enabled it. Call this before the nft chains are removed. */
  async disable(): Promise<void> {
    const isOwn = (await this.#enabled())?.isOwn &&
      (await this.#shell(READ)).includes("default/forwarding:0");
    if (isOwn) await this.#shell(WRITE, "0");
    await Deno.remove(this.#file.path).catch(ignoreMissing);
  }

  /**
   * Returns whether the kernel has our nft chain that keeps this machine from routing for other machines. If
   * it does, IPv6 forwarding was enabled by an agent, possibly one with another data directory.
   */
  async #isGuarded(): Promise<boolean> {
    return (await this.#shell("nft list chains ip6")).includes(`\tchain ${GUARD_CHAIN} {`);
  }

  async #enabled(): Promise<Enabled | undefined> {
    const enabled = await this.#file.read();
    return enabled?.bootId === bootId() ? enabled : undefined;
  }

  /**
   * Runs a shell script in one process, which finishes even if the agent is killed. Returns the lines of its
   * output.
   */
  async #shell(script: string, ...args: string[]): Promise<string[]> {
    const request = { program: "sh", args: ["-c", script, "sh", ...args], timeoutMs: TIMEOUT_MS };
    return stdoutOf(await this.#run(request), { action: "set up IPv6 forwarding" }).split("\n");
  }
}

/**
 * Returns the chains for an nft table of the family `ip6`. They masquerade containers, and keep the machine
 * from routing for other machines, as `routingChain` does for IPv4.
 */
export function ipv6RoutingChains(subnet: Subnet, routed: Routed): Chain[] {
  const ours = `"${INTERFACE_PREFIX}*"`;
  const own = nftNetworks(subnet, ipv6Of);
  const chains: Chain[] = [{
    name: "to_containers",
    hook: "type filter hook forward priority filter - 11",
    rules: [`ip6 saddr ${own} iifname != ${ours} drop`, `ip6 daddr ${own} oifname != ${ours} drop`],
  }, {
    name: "containers_out",
    hook: "type nat hook postrouting priority srcnat",
    rules: [`ip6 saddr ${own} ip6 daddr != ${IPV6_NETWORK} masquerade`],
  }];
  return routed === "all" ? chains : [...chains, {
    name: GUARD_CHAIN,
    hook: "type filter hook postrouting priority srcnat + 10",
    rules: [
      "meta iif 0 accept",
      "ct state established,related accept",
      "ct status snat,dnat accept",
      `oifname ${ours} accept`,
      "fib saddr type local accept",
      ...routed.map((name) => `iifname "${name}" accept`),
      "drop",
    ],
  }];
}
