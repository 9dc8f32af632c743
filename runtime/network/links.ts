import { cannot } from "../lib/errors.ts";
import type { VethLink } from "./cni.ts";
import type { RunCommand } from "../lib/command.ts";
import { ALLOW_RESOLVER_ROUTE, resolverRoute } from "./docker_resolver.ts";
import { CONTAINER_INTERFACE } from "./interface_names.ts";
import { ipv4Of, IPV6_GATEWAY, IPV6_LINK_LOCAL, ipv6Of } from "./ipv6/addresses.ts";
import type { LinkEvent } from "./link_events.ts";
import { MAX_LISTING_BYTES } from "./nft.ts";
import { cidrsOf, type Subnet } from "./subnet.ts";
import { vethSettings, type WriteSysctl } from "./routing.ts";
import { DATA_TAP, REDIRECT_COMMANDS, TAP_USER, tapCommands } from "./taps.ts";

const TIMEOUT_MS = 30_000;
/**
 * MTU of a container's default route. It equals the MTU of the WireGuard tunnel between nodes on Ethernet.
 * With a larger MTU, the first large datagram to each workload on another node would be lost, before path MTU
 * discovery takes effect. runtime/vm/guest/init.sh uses the same value.
 */
const ROUTE_MTU = 1_420;
const LOOPBACK = "lo";
/**
 * Shell command that enables IPv6 in a container's network namespace. A new namespace gets its defaults from
 * the kernel's command line, not from the host's settings.
 */
const ENABLE_IPV6 = `echo 0 >/proc/sys/net/ipv6/conf/${CONTAINER_INTERFACE}/disable_ipv6`;
/** Matches the error of `ip` for an interface that does not exist. */
const NO_DEVICE = /Cannot find device|does not exist|No such device/;
/** Matches the error of `ip` for an interface whose IPv6 is turned off. */
const NO_IPV6 = /IPv6 is disabled|Permission denied/;

/** The host's interfaces and the routes to containers, as `ip -json` lists them. */
export interface LinkListing {
  interfaces: { ifname: string; flags: string[]; master?: string; addr_info: { local: string }[] }[];
  routes: { dst: string; dev?: string }[];
}

/**
 * Creates, removes and repairs the veth pairs between the host and its containers. The host's end of each
 * pair has the gateway's address and a route to the container. The container sends everything to the gateway.
 * Every method throws `failed`.
 *
 * CNI's `ptp` plugin is not used, because it names its interfaces `veth…`. Network managers would see these
 * interfaces before they can be renamed to a name that the managers ignore.
 */
export class VethLinks {
  /** Whether links have IPv6. Once this is set, {@linkcode restore} adds IPv6 to the existing links. */
  hasIpv6 = false;
  readonly #subnet: Subnet;
  readonly #run: RunCommand;
  readonly #writeSysctl: WriteSysctl;
  /** Addresses of the containers whose links should exist, by the name of the host's end. */
  readonly #wanted = new Map<string, string>();

  constructor(options: { subnet: Subnet; run: RunCommand; writeSysctl: WriteSysctl }) {
    this.#subnet = options.subnet;
    this.#run = options.run;
    this.#writeSysctl = options.writeSysctl;
  }

  /** Assigns the gateway's address to `lo`, so that programs can listen on it before the first container exists. */
  async addGateway(signal?: AbortSignal): Promise<void> {
    const { gateway } = this.#subnet;
    await this.#ip(`add address "${gateway}"`, {
      commands: [`address replace ${gateway}/32 dev lo`],
      signal,
    });
  }

  /**
   * Creates the tap devices of a virtual machine in a network namespace. `firstHostId` is the host uid of the
   * container's root.
   */
  async addTaps(
    netnsPath: string,
    { firstHostId = 0, signal }: { firstHostId?: number; signal?: AbortSignal },
  ): Promise<void> {
    await this.#ip("create tap devices", {
      commands: tapCommands(firstHostId + TAP_USER),
      netnsPath,
      signal,
    });
  }

  /**
   * Creates the veth pair between the host and the network namespace at `netnsPath`. With `tap`, also
   * connects it to the virtual machine in that namespace. Call {@linkcode configure} afterwards to complete
   * the link.
   */
  async create(
    link: VethLink,
    { netnsPath, tap, signal }: { netnsPath: string; tap: boolean; signal?: AbortSignal },
  ): Promise<void> {
    const { hostInterface, address, gateway } = link;
    const { cidr } = this.#subnet;
    const action = `create interface "${hostInterface}"`;
    let { hasIpv6 } = this;
    this.#wanted.set(hostInterface, address);
    // Give the host's end of the veth pair an explicit MAC address. udev would replace an address that the
    // kernel chose, possibly after the container has cached it.
    const pair =
      `link add ${hostInterface} address ${randomMac()} type veth peer name ${CONTAINER_INTERFACE}`;
    await this.#ip(action, {
      commands: [`${pair} netns ${netnsPath}`, ...hostCommands(link, hasIpv6)],
      signal,
    }).catch((error) => {
      // Ignore the error if it says that IPv6 is disabled, which the machine's owner must have just done. The
      // IPv6 commands come last, so the IPv4 setup has succeeded.
      if (!hasIpv6 || !NO_IPV6.test(String(error))) throw error;
      hasIpv6 = this.hasIpv6 = false;
    });
    if (tap) {
      const commands = [`link set ${CONTAINER_INTERFACE} address ${DATA_TAP.mac} up`];
      await this.#ip(action, { commands, netnsPath, signal });
      await this.#ip(action, { tool: "tc", commands: REDIRECT_COMMANDS, netnsPath, signal });
      return;
    }
    const commands = [
      ...hasIpv6 ? [`link set ${CONTAINER_INTERFACE} addrgenmode none`] : [],
      `address add ${address}/${cidr.split("/")[1]} broadcast + dev ${CONTAINER_INTERFACE} noprefixroute`,
      `link set ${CONTAINER_INTERFACE} up`,
      `route add ${gateway}/32 dev ${CONTAINER_INTERFACE} scope link src ${address}`,
      `route add ${cidr} via ${gateway} src ${address}`,
      `route add default via ${gateway} mtu ${ROUTE_MTU}`,
      resolverRoute(link),
      ...hasIpv6 ? containerIpv6Commands(link) : [],
    ];
    const before = hasIpv6 ? `${ALLOW_RESOLVER_ROUTE}; ${ENABLE_IPV6}` : ALLOW_RESOLVER_ROUTE;
    await this.#ip(action, { before, commands, netnsPath, signal });
  }

  /** Sets the kernel parameters (sysctls) of the host's end of a container's veth pair. */
  async configure({ hostInterface }: VethLink): Promise<void> {
    for (const [name, value] of vethSettings(hostInterface, this)) await this.#writeSysctl(name, value);
  }

  /**
   * Stops monitoring and repairing a container's veth pair. Call this before the pair or its network
   * namespace is removed.
   */
  forget({ hostInterface }: VethLink): void {
    this.#wanted.delete(hostInterface);
  }

  /**
   * Removes the veth pair of a network namespace, if it has one. The kernel would remove the pair only some
   * time after the namespace is gone.
   */
  async remove(netnsPath: string): Promise<void> {
    const commands = [`link delete ${CONTAINER_INTERFACE}`];
    await this.#ip(`remove the interface of "${netnsPath}"`, { commands, netnsPath, mayBeMissing: true });
  }

  /**
   * Reports whether a kernel event may have broken a container's network link or removed the gateway's
   * address.
   */
  isHarmedBy(event: LinkEvent): boolean {
    switch (event.kind) {
      case "interface":
        return event.name === LOOPBACK || this.#wanted.has(event.name);
      case "route":
        return this.#wanted.values().some((address) => address === ipv4Of(event.destination));
      case "ipv6":
        return false;
      case "rule":
      case "forwarding":
        return true;
    }
  }

  /** Lists all interfaces, or only the one with this name, and the routes to containers. */
  async list(name?: string): Promise<LinkListing> {
    const cidrs = cidrsOf(this.#subnet);
    const show = (cidr: string) => `route show root ${cidr}`;
    const parse = (output: string) => output.split("\n").filter(Boolean).map((line) => JSON.parse(line));
    const commands = [...cidrs.map(show), `address show${name ? ` dev ${name}` : ""}`];
    const lists = parse(await this.#ip("list interfaces", { commands, mayBeMissing: name !== undefined }));
    const routes = lists.slice(0, cidrs.length).flat();
    const interfaces = lists[cidrs.length] ?? [];
    if (!this.hasIpv6) return { routes, interfaces };
    const ipv6 = await this.#ip("list routes", { commands: cidrs.map(ipv6Of).map(show), isIpv6: true });
    return { routes: [...routes, ...parse(ipv6).flat()], interfaces };
  }

  /**
   * Restores the gateway's address on `lo` if the listing lacks it. Returns whether the address was missing.
   */
  async restoreGateway({ interfaces }: LinkListing): Promise<boolean> {
    const addresses = interfaces.find(({ ifname }) => ifname === LOOPBACK)?.addr_info;
    if (addresses?.some(({ local }) => local === this.#subnet.gateway)) return false;
    await this.addGateway();
    return true;
  }

  /**
   * Repairs or recreates a container's veth pair if any part of it is missing, and watches it from now on.
   * Returns whether anything was missing. `listing` may be older than the veth pair, so it is refreshed
   * before any repair.
   */
  async restore(
    link: VethLink,
    { netnsPath, tap, listing }: { netnsPath: string; tap: boolean; listing: LinkListing },
  ): Promise<boolean> {
    const { hostInterface, address } = link;
    this.#wanted.set(hostInterface, address);
    const { hasIpv6 } = this;
    if (!isIntact(link, listing, hasIpv6)) listing = await this.list(hostInterface);
    if (isIntact(link, listing, hasIpv6)) {
      return await this.#writeSysctl(`ipv4/conf/${hostInterface}/forwarding`, "1");
    }
    if (listing.interfaces.length > 0) {
      if (hasIpv6) await this.#writeSysctl(`ipv6/conf/${hostInterface}/disable_ipv6`, "0");
      // Configure the container's end of the veth pair before the host's end. After a crash, the next agent
      // checks only the host's end to decide whether the link is complete. Skip this for a virtual machine,
      // which configures its own end.
      if (hasIpv6 && !tap) await this.#addContainerIpv6(link, netnsPath);
      const commands = [`link set ${hostInterface} nomaster`, ...hostCommands(link, hasIpv6)];
      await this.#ip(`restore interface "${hostInterface}"`, { commands });
    } else {
      // Before recreating the veth pair, remove the container's end. It still exists if another program has
      // only renamed the host's end.
      await this.remove(netnsPath);
      await this.create(link, { netnsPath, tap });
    }
    await this.configure(link);
    return true;
  }

  /**
   * Adds IPv6 to the container's end of an existing link. Does nothing if the container has turned off IPv6
   * or the interface.
   */
  async #addContainerIpv6(link: VethLink, netnsPath: string): Promise<void> {
    const commands = [
      `address flush dev ${CONTAINER_INTERFACE} to fe80::/64`,
      ...containerIpv6Commands(link),
    ];
    await this.#ip(`add IPv6 to "${netnsPath}"`, { commands, netnsPath, mayBeMissing: true }).catch(
      (error) => {
        if (!NO_IPV6.test(String(error)) && !/not up|Network is down/.test(String(error))) throw error;
      },
    );
  }

  /**
   * Runs commands in one process of `ip` or `tc`, on the host or in the network namespace at `netnsPath`.
   * Returns their output.
   */
  async #ip(
    action: string,
    options: {
      tool?: "ip" | "tc";
      /** Shell command that runs before `commands`, in the same namespace. */
      before?: string;
      commands: readonly string[];
      netnsPath?: string;
      mayBeMissing?: boolean;
      isIpv6?: boolean;
      signal?: AbortSignal;
    },
  ): Promise<string> {
    const { tool = "ip", before, commands, netnsPath, mayBeMissing, signal } = options;
    // Use nsenter, because `ip -netns` would also copy the mount namespace.
    const enter = netnsPath === undefined ? [] : ["nsenter", `--net=${netnsPath}`];
    const shell = before === undefined ? [] : ["sh", "-ec", `${before}; exec "$@"`, "sh"];
    const [program, ...args] = [
      ...enter,
      ...shell,
      tool,
      ...options.isIpv6 ? ["-6"] : [],
      "-json",
      "-batch",
      "-",
    ];
    const limits = { timeoutMs: TIMEOUT_MS, maxOutputBytes: MAX_LISTING_BYTES, signal };
    const { code, stdout, stderr } = await this.#run({
      program,
      args,
      stdin: `${commands.join("\n")}\n`,
      ...limits,
    });
    if (code === 0) return stdout;
    if (mayBeMissing && NO_DEVICE.test(stderr)) return "";
    throw cannot(action, "failed", stderr.trim().split("\n")[0] || `exit code ${code}`);
  }
}

/**
 * Returns whether the host's end of a container's veth pair is up, is not part of a bridge, and has its
 * addresses and routes.
 */
function isIntact(
  { hostInterface, address, gateway }: VethLink,
  listing: LinkListing,
  hasIpv6: boolean,
): boolean {
  const found = listing.interfaces.find(({ ifname }) => ifname === hostInterface);
  const leads = (from: string, to: string) =>
    found!.addr_info.some(({ local }) => local === from) &&
    listing.routes.some(({ dst, dev }) => dst === to && dev === hostInterface);
  return found !== undefined && found.flags.includes("UP") && found.master === undefined &&
    leads(gateway, address) && (!hasIpv6 || leads(IPV6_GATEWAY, ipv6Of(address)));
}

/** Returns the `ip` commands that set up the host's end of a link. They are idempotent. */
function hostCommands({ hostInterface, address, gateway }: VethLink, hasIpv6: boolean): string[] {
  return [
    ...hasIpv6 ? [`link set ${hostInterface} addrgenmode none`] : [],
    `link set ${hostInterface} up`,
    `address replace ${gateway}/32 dev ${hostInterface}`,
    `route replace ${address}/32 dev ${hostInterface} scope host`,
    ...hasIpv6
      ? [
        `address replace ${IPV6_GATEWAY}/64 dev ${hostInterface} nodad`,
        `route replace ${ipv6Of(address)}/128 dev ${hostInterface}`,
      ]
      : [],
  ];
}

/** Returns the commands of `ip` that set up IPv6 at the container's end of a link, as runtime/vm/guest/init.sh does. They are idempotent. */
function containerIpv6Commands({ address }: VethLink): string[] {
  return [
    `address replace ${IPV6_LINK_LOCAL}/64 dev ${CONTAINER_INTERFACE} nodad`,
    `address replace ${ipv6Of(address)}/128 dev ${CONTAINER_INTERFACE} nodad`,
    `route replace ::/0 via ${IPV6_GATEWAY} dev ${CONTAINER_INTERFACE}`,
  ];
}

/** Returns a random MAC address that is locally administered and unicast. */
function randomMac(): string {
  return `02${crypto.getRandomValues(new Uint8Array(5)).toHex().replace(/../g, ":$&")}`;
}
