/**
 * Floating addresses: LAN addresses that move from one machine to another. networks.ts finds the interface
 * for an address, neighbor_socket.ts implements ARP and Neighbor Discovery, and router.ts probes the router.
 * See docs/explanations/network.md.
 */

import { isIPv6 } from "node:net";
import { type RunCommand, runCommand, stdoutOf } from "../../lib/command.ts";
import { reasonOf, RuntimeError } from "../../lib/errors.ts";
import type { FloatingAddress, RouterAnswer } from "./contract.ts";
import { type Link, NeighborSocket } from "./neighbor_socket.ts";
import { networkOf } from "./networks.ts";
import { RouterProbe } from "./router.ts";

const TIMEOUT_MS = 10_000;

/** An interface in the output of `ip -json address`. */
interface ListedInterface {
  ifname: string;
  addr_info: { local?: string; prefixlen?: number; dynamic?: boolean; deprecated?: boolean }[];
}

/**
 * A {@linkcode FloatingAddress} on the real machine. After disposal, the address stays assigned until it
 * expires.
 */
export class LanAddress implements FloatingAddress {
  readonly #address: string;
  readonly #cidr: string;
  readonly #run: RunCommand;
  #socket: NeighborSocket | undefined;
  #router: RouterProbe | undefined;

  /** `address` is in the notation of RFC 5952. */
  constructor(address: string, run = runCommand) {
    this.#address = address;
    this.#cidr = `${address}/${isIPv6(address) ? 128 : 32}`;
    this.#run = run;
  }

  locate(): { mac: string } | { problem: string } {
    const found = networkOf(this.#address, Deno.networkInterfaces());
    if ("problem" in found) {
      this[Symbol.dispose]();
      return found;
    }
    // An IPv4 address can have a label such as "eth0:1".
    const link = { name: found.name.split(":")[0], mac: found.mac };
    try {
      const state = this.#socketOn(link).state();
      if (this.#router?.source !== found.address) {
        this.#router?.[Symbol.dispose]();
        this.#router = new RouterProbe(link, found.address);
      }
      if (state === "up") return link;
      return {
        problem: `${link.name} ${
          state === "without-neighbors" ? "is not an Ethernet interface" : "has no link"
        }`,
      };
    } catch (error) {
      return { problem: reasonOf(error) };
    }
  }

  async isAssigned(): Promise<boolean> {
    return (await this.#holdingInterfaces({ isFloating: true })).length > 0;
  }

  /**
   * Returns whether another program, or the machine's configuration, has assigned the address to this
   * machine. Throws `failed`.
   */
  async isConfigured(): Promise<boolean> {
    return (await this.#holdingInterfaces({ isFloating: false })).length > 0;
  }

  async assign(lifetimeS: number): Promise<void> {
    if (this.#socket === undefined) throw new RuntimeError("failed", "its interface is gone");
    // Keep the machine from using the floating IP address as the source of its own connections, by giving it
    // a /32 or /128 prefix and `preferred_lft 0`.
    const lifetimes = ["valid_lft", String(lifetimeS), "preferred_lft", "0"];
    const flags = isIPv6(this.#address) ? ["nodad", "noprefixroute"] : [];
    await this.#ip("address", "replace", this.#cidr, "dev", this.#socket.link.name, ...lifetimes, ...flags);
  }

  async remove(): Promise<void> {
    for (const name of await this.#holdingInterfaces({ isFloating: true })) {
      await this.#ip("address", "delete", this.#cidr, "dev", name).catch(async (error) => {
        if (await this.isAssigned()) throw error;
      });
    }
  }

  announce(): void {
    this.#socket?.announce();
  }

  ask(mac?: string): void {
    this.#socket?.ask(mac);
  }

  answers(): string[] {
    return this.#socket?.answers() ?? [];
  }

  probeRouter(): RouterAnswer {
    try {
      return this.#router?.probe() ?? "none";
    } catch {
      return "silent"; // the probe failed locally, for lack of descriptors or memory; count that as a failure, because such a machine cannot serve clients either
    }
  }

  [Symbol.dispose](): void {
    this.#router?.[Symbol.dispose]();
    this.#socket?.[Symbol.dispose]();
    this.#socket = this.#router = undefined;
  }

  #socketOn(link: Link): NeighborSocket {
    const { name, mac } = this.#socket?.link ?? {};
    if (name !== link.name || mac !== link.mac || this.#socket?.state() === "replaced") {
      this[Symbol.dispose]();
    }
    return this.#socket ??= new NeighborSocket(this.#address, link);
  }

  /**
   * Returns the names of the interfaces that have the floating address. If `isFloating` is true, considers
   * only assignments that look as if {@linkcode assign} made them. If it is false, considers only the others,
   * which come from another program or the machine's configuration.
   */
  async #holdingInterfaces({ isFloating }: { isFloating: boolean }): Promise<string[]> {
    const listed: ListedInterface[] = JSON.parse(
      await this.#ip("-json", "address", "show", "to", this.#cidr),
    );
    return listed.filter(({ addr_info = [] }) =>
      addr_info.some(({ local, prefixlen, dynamic = false, deprecated = false }) =>
        local === this.#address &&
        isFloating === (`${local}/${prefixlen}` === this.#cidr && dynamic && deprecated)
      )
    ).map(({ ifname }) => ifname);
  }

  async #ip(...args: string[]): Promise<string> {
    return stdoutOf(await this.#run({ program: "ip", args, timeoutMs: TIMEOUT_MS }), { program: "ip" });
  }
}
