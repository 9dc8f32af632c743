import { existsSync } from "node:fs";
import type { RunCommand } from "../lib/command.ts";
import { cannot } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { JsonFile } from "../lib/json_file.ts";
import { INTERFACE_PREFIX, PORT_LOOP_PREFIX } from "./interface_names.ts";
import { MAX_LISTING_BYTES } from "./nft.ts";
import { IS_ADMITTED } from "./tables.ts";

const TIMEOUT_MS = 30_000;
/**
 * Pseudo interface names under which the kernel lists the machine-wide setting (`net.ipv4.ip_forward`) and
 * the default for future interfaces.
 */
const ALL = "all", DEFAULT = "default";

/** Interfaces whose packets the machine would route without the agent: their names, or "all" if `net.ipv4.ip_forward` is 1. */
export type Routed = "all" | readonly string[];

/**
 * Returns the nft chain that keeps the machine from routing for other machines, or an empty string if the
 * machine is a router anyway. The chain drops forwarded packets, unless they belong to containers, come from
 * the interfaces in `routed`, or are translated by another program's NAT.
 *
 * The chain runs after that NAT. At that point, bridged packets have no incoming interface, and packets of
 * local tunnels have a local source.
 */
export function routingChain(routed: Routed): string {
  if (routed === "all") return "";
  return `  chain no_routing {
    type filter hook postrouting priority srcnat + 10; policy accept;
    meta iif 0 accept
    ct state established,related accept
    meta nfproto ipv6 accept
    ct status snat,dnat accept
    ${IS_ADMITTED} accept
    oifname "${PORT_LOOP_PREFIX}*" accept
    fib saddr type local accept
${routed.map((name) => `    iifname "${name}" accept\n`).join("")}    drop
  }
`;
}

/**
 * Enables forwarding of containers' packets for each interface separately, and leaves `net.ipv4.ip_forward`
 * to the machine's owner (docs/explanations/network.md). Every method throws `failed`.
 */
export class Routing {
  /**
   * File that lists the interfaces on which forwarding was already on before the agent enabled it. The file
   * does not exist if there were none.
   */
  readonly #file: JsonFile<string[]>;
  #hasEnabled = false;

  constructor(
    private readonly options: { dataDir: string; run: RunCommand; writeSysctl: WriteSysctl; log: Log },
  ) {
    this.#file = new JsonFile(`${options.dataDir}/network/routed.json`, { onDamage: "throw" });
  }

  /**
   * Enables IP forwarding on all interfaces where it is off. First calls `guard`, which must install the nft
   * chain that keeps the machine from routing for others ({@linkcode routingChain}). Returns the result of
   * `guard`.
   */
  async enable<T>(guard: (routed: Routed) => Promise<T>): Promise<T> {
    const { on, off } = await this.#list();
    const isRouter = on.includes(ALL);
    if (!isRouter && off.includes(DEFAULT)) {
      const routed = this.#hasEnabled ? [] : on.filter((name) => !name.startsWith(INTERFACE_PREFIX));
      if (routed.length > 0) await this.#file.write(routed);
      else if (existsSync(this.#file.path)) await Deno.remove(this.#file.path);
    }
    const result = await guard(isRouter ? "all" : await this.#routed());
    // Enable forwarding in the default setting for new interfaces first, and then on each interface. An agent
    // that finds the default off assumes that the machine's owner has enabled the forwarding interfaces. With
    // the opposite order, an interruption would thus mislead the next agent.
    const missing = isRouter
      ? []
      : off.filter((name) => name !== ALL).sort((a, b) => +(b === DEFAULT) - +(a === DEFAULT));
    await this.#set(missing, "1");
    if (this.#hasEnabled && missing.length > 0) {
      this.options.log.warn("turned IP forwarding on again, after another program had turned it off");
    }
    this.#hasEnabled = true;
    return result;
  }

  /**
   * Disables IP forwarding on the interfaces on which an agent has enabled it. Call this before removing the
   * nft chain that blocks routing for other machines.
   */
  async disable(): Promise<void> {
    const routed = await this.#routed();
    const { on } = await this.#list();
    if (!on.includes(ALL)) await this.#set(on.filter((name) => !routed.includes(name)), "0");
  }

  async #set(names: readonly string[], value: "0" | "1"): Promise<void> {
    for (const name of names) await this.options.writeSysctl(`ipv4/conf/${name}/forwarding`, value);
  }

  async #routed(): Promise<string[]> {
    return await this.#file.read() ?? [];
  }

  /** Returns the names of the interfaces with and without IPv4 forwarding, including {@linkcode ALL} and {@linkcode DEFAULT}. */
  async #list(): Promise<{ on: string[]; off: string[] }> {
    const { code, stdout, stderr } = await this.options.run({
      program: "ip",
      args: ["-4", "-json", "netconf", "show"],
      timeoutMs: TIMEOUT_MS,
      maxOutputBytes: MAX_LISTING_BYTES,
    });
    if (code !== 0) throw cannot("list the settings of interfaces", "failed", stderr.trim());
    const all: { interface: string; forwarding: boolean }[] = JSON.parse(stdout);
    const named = (isOn: boolean) =>
      all.filter(({ forwarding }) => forwarding === isOn).map((one) => one.interface);
    return { on: named(true), off: named(false) };
  }
}

/** Sets a kernel parameter (sysctl) in the caller's network namespace. Returns whether its value has changed. */
export type WriteSysctl = (name: string, value: string) => Promise<boolean>;

/**
 * Writes `/proc/sys/net/<name>`. Skips settings that the kernel does not have, such as IPv6 settings on a
 * kernel without IPv6. Reads synchronously, because a read from /proc never blocks, and using another thread
 * takes five times the CPU time.
 */
export const writeSysctl: WriteSysctl = async (name, value) => {
  const path = `/proc/sys/net/${name}`;
  try {
    if (Deno.readTextFileSync(path).trim() === value) return false;
    await Deno.writeTextFile(path, value);
    return true;
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
    return false;
  }
};

/**
 * Returns the kernel parameters for the host's end of a container's interface. They enable forwarding, disable router advertisements
 * and ICMP redirects, and reject spoofed source addresses.
 */
export function vethSettings(
  hostInterface: string,
  { hasIpv6 }: { hasIpv6: boolean },
): [name: string, value: string][] {
  return [
    [`ipv6/conf/${hostInterface}/disable_ipv6`, hasIpv6 ? "0" : "1"],
    [`ipv6/conf/${hostInterface}/accept_ra`, "0"],
    [`ipv6/conf/${hostInterface}/accept_redirects`, "0"],
    [`ipv4/conf/${hostInterface}/forwarding`, "1"],
    [`ipv4/conf/${hostInterface}/rp_filter`, "1"],
    [`ipv4/conf/${hostInterface}/accept_redirects`, "0"],
    [`ipv4/conf/${hostInterface}/send_redirects`, "0"],
  ];
}
