/**
 * Opens the published ports of all workloads on this node (docs/explanations/network.md). The kernel forwards
 * IPv4. It also forwards IPv6 to local servers that listen on IPv6. The proxy listens on the same ports,
 * which keeps other programs from taking them, and relays the rest: loopback, other IPv6 and the PROXY
 * protocol. access/ decides which ports are closed to public addresses.
 */

import { isIP, isIPv4, isIPv6 } from "node:net";
import { isDeepStrictEqual } from "node:util";
import { isLoopback } from "../../../runtime/lib/hosts.ts";
import { INTERFACE_PREFIX } from "../../../runtime/network/interface_names.ts";
import type { ClosedPort } from "../../../runtime/network/port_rules/closed_ports.ts";
import type { ListeningSocket } from "../../../runtime/network/probe/listening_sockets.ts";
import type {
  ForwardedPort,
  Ipv6Port,
  PortForwarding,
} from "../../../runtime/network/port_rules/published_ports.ts";
import type { PortTable, Publisher, ServedPort } from "../../cluster/core/routing/route_set.ts";
import type { AgentConfig } from "../../config.ts";
import { type PortFailure, portKey, type Proxy, type RelayTable } from "../../proxy/mod.ts";
import {
  type HostPorts,
  hostPortsText,
  isAnyAddress,
  overlap,
  type PublishedMapping,
  relayedPorts,
  tcpPort,
} from "../../spec/ports.ts";
import { type AgentPorts, agentPorts, portNumbers } from "../../spec/host/agent_ports.ts";
import type { WorkloadPorts } from "../../workloads/routes.ts";
import { type ClosedHostPorts, closureAt } from "./closures.ts";
import { PortWaits } from "./port_waits.ts";
import { SourcePorts } from "./source_ports.ts";

/**
 * The DNS port. The node's name server uses it on the gateway address, and resolvers such as systemd-resolved
 * use it on loopback.
 */
const DNS_PORT = 53;
/**
 * Minimum time between two checks whether a conflicting port is still in use by another program, in
 * milliseconds.
 */
const RECHECK_MS = 500;

/** A range of `count` host ports, starting at `hostPort`, that a workload cannot publish. */
type Conflict = PortFailure & { count: number };

export interface PublishedPortsOptions {
  proxy: Pick<Proxy, "applyRelays" | "checkPort">;
  kernel: Pick<PortForwarding, "set" | "foreignSockets" | "ipv4OnlyPorts">;
  /** Reports whether an IPv4 address is in the subnet that is assigned to the given node. */
  isAddressOf: (nodeId: string, address: string) => boolean;
  /** Returns the subnets of all nodes, IPv4 CIDR. */
  nodeSubnets: () => readonly string[];
  /** Default bind addresses, for published ports that do not specify an address. `::` means all addresses. */
  bindHosts: readonly string[];
  agentPorts: () => readonly AgentPorts[];
  interfaces: () => readonly { name: string; address: string }[];
}

/**
 * Creates the component that manages this node's published ports. `hopPort` returns the port on which the
 * proxy accepts requests from other nodes; see {@linkcode agentPorts}.
 */
export function openPorts(
  config: AgentConfig,
  { hopPort, ...parts }: Pick<PublishedPortsOptions, "proxy" | "kernel" | "isAddressOf" | "nodeSubnets"> & {
    hopPort: () => number | undefined;
  },
): PublishedPorts {
  return new PublishedPorts({
    ...parts,
    bindHosts: config.proxyBindHosts,
    agentPorts: () => agentPorts(config, hopPort()),
    interfaces: Deno.networkInterfaces,
  });
}

/** The published ports of this node. After disposal, the kernel keeps forwarding the ports unchanged. */
export class PublishedPorts implements WorkloadPorts, Disposable {
  readonly #options: PublishedPortsOptions;
  readonly #sourcePorts: SourcePorts;
  readonly #waits = new PortWaits();
  #deadNodes: ReadonlySet<string> = new Set();
  #closures: readonly ClosedHostPorts[] = [];
  /** Whether another program has a closed port of the HTTP proxy, which must be closed once the proxy gets it. */
  #awaitsHttpPort = false;
  #applied?: { served: readonly ServedPort[]; publishers: string; atMs: number };
  #relayed: RelayTable["published"] = [];
  #httpPorts: ReadonlySet<number> = new Set();
  /** Host ports that no other program was using when they were opened, formatted by `hostPortsText`. */
  #free = new Set<string>();
  #failures: PortFailure[] = [];
  #ownTcpPorts: readonly ServedPort[] = [];
  #isStale = false;
  #addressChanges = 0;
  #isDisposed = false;

  constructor(options: PublishedPortsOptions) {
    this.#options = options;
    this.#sourcePorts = new SourcePorts({
      proxy: options.proxy,
      addressesOf: ({ hosts = options.bindHosts }) => {
        return [...new Set(hosts.flatMap((host) => this.#addressesOf(host)))];
      },
      hasListener: async ({ hostPort, protocol }) =>
        (await options.kernel.foreignSockets((socket) =>
          socket.port === hostPort && socket.protocol === protocol
        )).length > 0,
    });
  }

  /** TCP ports that the kernel forwards from all addresses of this node to local workloads. */
  get ownTcpPorts(): readonly ServedPort[] {
    return this.#ownTcpPorts;
  }

  get closesHttpPort(): boolean {
    return this.#isStale && this.#closedHttpPorts().length > 0;
  }

  /** Ports of local workloads for which the proxy relays IPv6 clients, as `FIRST[-LAST][/udp]`. */
  get ipv4OnlyPorts(): string[] {
    return this.#options.kernel.ipv4OnlyPorts()
      .map(({ protocol, hostPort, count }) => hostPortsText({ protocol, hostPort, count }));
  }

  /**
   * Throws an Error with the port and the reason if the agent or another program is using one of the ports.
   */
  async check(ports: readonly PublishedMapping[]): Promise<void> {
    for (const { hostPort, protocol, reason } of (await this.#conflicts(ports)).flat()) {
      throw new Error(`Cannot publish host port "${hostPort}/${protocol}": ${reason}`);
    }
    const relays = this.#besideHttp(ports.flatMap((port) => this.#relays({ ...port, targets: [] })));
    for (const relay of relays.filter((each) => !this.isOpen(each))) {
      const [failure] = await this.#options.proxy.checkPort(relay);
      if (failure === undefined || await this.#sourcePorts.explain(relay, failure)) continue;
      throw new Error(`Cannot publish host port "${portKey(relay)}": ${failure.reason}`);
    }
  }

  /**
   * Returns the TCP ports among `hostPorts` that the agent has reserved, so that the HTTP proxy must not
   * listen on them.
   */
  reservedAmong(hostPorts: Iterable<number>): PortFailure[] {
    const reserved = this.#options.agentPorts();
    return [...hostPorts].flatMap((hostPort) => {
      const own = reserved.find((each) => overlap(each, tcpPort(hostPort)));
      return own === undefined
        ? []
        : { hostPort, reason: reservedReason({ ...own, hostAddress: undefined }) };
    });
  }

  /** Reports whether the proxy listens on a port for a workload that publishes it. */
  isOpen({ hostPort, protocol }: Pick<PublishedMapping, "hostPort" | "protocol">): boolean {
    return this.#relayed.some((each) => each.hostPort === hostPort && each.protocol === protocol);
  }

  /**
   * Opens and closes this node's published ports to match the given table. Returns the ports that could not
   * be opened. Calls must not overlap. Throws `failed`.
   */
  async apply({ served, publishers, httpPorts, workloads }: PortTable): Promise<PortFailure[]> {
    this.#httpPorts = httpPorts;
    if (served !== undefined && !this.#isDisposed) await this.#forward(served, publishers);
    const published = this.#besideHttp(this.#relayed);
    const open = async () => {
      const { relays, failures } = await this.#sourcePorts.narrow(published);
      const table = {
        published: relays,
        workloads,
        ...this.#addressChanges > 0 && { addressChanges: this.#addressChanges },
      };
      return { closed: await this.#options.proxy.applyRelays(table), failures };
    };
    let result = await open();
    let isExplained = false;
    for (const failure of result.closed) {
      const { hostPort, protocol = "tcp" } = failure;
      const relay = published.find((each) => portKey(each) === portKey({ hostPort, protocol }));
      if (relay !== undefined && await this.#sourcePorts.explain(relay, failure)) isExplained = true;
    }
    if (isExplained) result = await open();
    return [...this.#failures, ...result.closed, ...result.failures];
  }

  /**
   * Makes the next {@linkcode apply} reread this node's addresses and the other nodes' subnets. Returns
   * whether any published port could be affected.
   */
  addressesChanged(): boolean {
    this.#isStale = true;
    this.#addressChanges++;
    return this.#applied?.served.length !== 0;
  }

  /**
   * Sets the ids of the nodes whose machines do not respond. After the next {@linkcode apply}, connections to
   * workloads on these nodes are held back if the workloads will fail over.
   */
  setDeadNodes(ids: ReadonlySet<string>): void {
    this.#isStale = true;
    this.#deadNodes = ids;
  }

  /** Sets the ports that are closed to public addresses after the next {@linkcode apply}. */
  setClosures(closures: readonly ClosedHostPorts[]): void {
    if (!isDeepStrictEqual(closures, this.#closures)) this.#isStale = true;
    this.#closures = closures;
  }

  [Symbol.dispose](): void {
    this.#isDisposed = true;
  }

  async #forward(served: readonly ServedPort[], publishers: readonly Publisher[]): Promise<void> {
    const before = this.#applied;
    const now = { served, publishers: JSON.stringify(publishers), atMs: performance.now() };
    const isSame = !this.#isStale && !this.#awaitsHttpPort && before?.served === served &&
      before.publishers === now.publishers;
    if (isSame && (this.#failures.length === 0 || now.atMs - before.atMs < RECHECK_MS)) return;
    this.#applied = undefined;
    this.#isStale = false;
    const conflicts = await this.#conflicts(served);
    const addresses = new Map(publishers.map(({ id, address }) => [id, address]));
    const ports = served.map((port, index) => ({
      ...port,
      targets: nearest(
        port.targets.filter(({ isLocal, nodeId, address }) =>
          isLocal || this.#options.isAddressOf(nodeId, address)
        ).filter(({ nodeId }) => !(port.isSwitching && this.#deadNodes.has(nodeId))),
        addresses,
      ),
      except: [...new Set(conflicts[index].flatMap(portNumbers))],
    }));
    const unshared = ports.filter(({ protocol, hostPort, except }) =>
      protocol === "tcp" && except.length === 0 && !this.#httpPorts.has(hostPort)
    ).map((port) => ({ ...port, hosts: this.#ownHosts(port) }));
    await this.#options.kernel.set({
      waits: this.#waits.next(unshared, { publishers, nowMs: Date.now() }),
      forwarded: ports.flatMap((port) => this.#forwarded(port)),
      forwardedIpv6: ports.flatMap((port) => this.#forwardedIpv6(port)),
      nodeSubnets: this.#options.nodeSubnets(),
      closed: await this.#closed(ports),
      exposed: publishers.flatMap(({ address, published }) =>
        published.map((port) => ({ ...port, address }))
      ),
    });
    this.#relayed = ports.flatMap((port) =>
      this.#relays(port).filter(({ hostPort }) => !port.except.includes(hostPort))
    );
    this.#free = new Set(ports.filter(({ except }) => except.length === 0).map(hostPortsText));
    this.#ownTcpPorts = ports.filter((port) =>
      port.protocol === "tcp" && port.except.length === 0 && port.targets[0]?.isLocal &&
      this.#forwarded(port).some(({ hosts, targets }) => hosts === undefined && targets.length > 0)
    );
    this.#failures = conflicts.flat();
    this.#applied = now;
  }

  #closedHttpPorts(): ClosedHostPorts[] {
    return this.#closures.filter(({ isOwnHttp, isLeftToFirewall }) => isOwnHttp && !isLeftToFirewall);
  }

  /** Returns which of the published ports and of the HTTP proxy's exclusive ports this node must close. */
  async #closed(published: readonly (HostPorts & Pick<ClosedPort, "except">)[]): Promise<ClosedPort[]> {
    const http = this.#closedHttpPorts();
    const conflicts = await this.#conflicts(http);
    const listening = http.filter((_, index) => conflicts[index].length === 0);
    this.#awaitsHttpPort = listening.length < http.length;
    return [...published, ...listening.map((port) => ({ ...port, except: [] }))].flatMap((port) => {
      const { protocol, hostPort, count, hostAddress, except } = port;
      const closure = closureAt(this.#closures, port);
      if (closure === undefined || closure.isLeftToFirewall) return [];
      const bound = hostAddress === undefined ? this.#options.bindHosts : [hostAddress];
      const hosts = bound.some(isAnyAddress)
        ? undefined
        : bound.filter((host) => isIP(host) && !host.includes("%"));
      return { protocol, hostPort, count, hosts, except, isIpv6Only: closure.isIpv6Only };
    });
  }

  /** Returns, for each of `ports`, the host ports that are already in use by the agent or another program. */
  async #conflicts(ports: readonly HostPorts[]): Promise<Conflict[][]> {
    const { kernel } = this.#options;
    const unknown = new Set(ports.filter((port) => !this.#free.has(hostPortsText(port))));
    const foreign = unknown.size === 0
      ? []
      : await kernel.foreignSockets((socket) =>
        unknown.values().some((port) => this.#collides(port, portOf(socket)))
      );
    const reserved = this.#options.agentPorts();
    return ports.map((port) => [
      ...reserved.filter((own) => this.#takesFromAgent(port, own)).map((own) =>
        conflictOf(port, { ...own, reason: reservedReason(own) })
      ),
      ...foreign.filter((socket) => this.#collides(port, portOf(socket))).map((socket) =>
        conflictOf(port, { ...portOf(socket), reason: takenReason(socket) })
      ),
    ]);
  }

  #takesFromAgent(port: HostPorts, own: AgentPorts): boolean {
    // The agent's API port is reserved on all loopback addresses, so that no workload can receive an API
    // token. A client that connects to "localhost" tries several of these addresses, and sends the token to
    // the first that responds.
    const isOnLoopback = port.hostAddress !== undefined && isLoopback(port.hostAddress);
    return this.#collides(port, isOnLoopback ? { ...own, hostAddress: undefined } : own);
  }

  #collides(port: HostPorts, taken: HostPorts): boolean {
    const { hostAddress: address } = taken;
    if (!overlap(port, taken)) return false;
    if (address === undefined || port.hostAddress !== undefined) return true;
    if (isLoopback(address) && this.#sparesLoopback(taken.hostPort, taken.protocol)) return false;
    return this.#options.bindHosts.some((host) => isAnyAddress(host) || host === address);
  }

  /**
   * Reports whether a port that is published without an address must not bind to loopback, because the API or
   * a DNS resolver uses the port there.
   */
  #sparesLoopback(hostPort: number, protocol: HostPorts["protocol"]): boolean {
    return hostPort === DNS_PORT ||
      this.#options.agentPorts().some((own) => overlap(own, { protocol, hostPort, count: 1 }));
  }

  #forwarded(port: ServedPort & Pick<ForwardedPort, "except">): ForwardedPort[] {
    const all = port.hostAddress === undefined ? this.#options.bindHosts : [port.hostAddress];
    const hosts = all.some(isAnyAddress)
      ? undefined
      : all.filter((host) => isIPv4(host) && !isLoopback(host));
    const targets = port.hasProxyProtocol ? [] : port.targets.map(({ address }) => address);
    return hosts?.length === 0 ? [] : [{ ...port, hosts, targets }];
  }

  #forwardedIpv6(port: ServedPort & Pick<ForwardedPort, "except">): Ipv6Port[] {
    const all = port.hostAddress === undefined ? this.#options.bindHosts : [port.hostAddress];
    const hosts = all.includes("::")
      ? undefined
      : all.filter((host) => isIPv6(host) && !isLoopback(host) && !host.includes("%"));
    const targets = port.targets.filter(({ isLocal }) => isLocal && !port.hasProxyProtocol)
      .map(({ address }) => address);
    return hosts?.length === 0
      ? []
      : [{ ...port, hosts, targets, hasNoRelay: relayedPorts(port).length === 0 }];
  }

  #relays(port: ServedPort): RelayTable["published"] {
    const { protocol, hasProxyProtocol, targets } = port;
    return relayedPorts(port).flatMap((hostPort, index) => {
      const hosts = this.#listenHosts({ ...port, hostPort });
      const relay = {
        hostPort,
        protocol,
        hosts,
        port: port.containerPort + index,
        hasProxyProtocol,
        targets,
        ...port.isSwitching && { awaited: { startsUntilMs: this.#waits.startsUntilMs(port) } },
      };
      return hosts?.length === 0 ? [] : [relay];
    });
  }

  /**
   * Returns the host addresses on which the whole published port range is forwarded to the workload. Returns
   * undefined if it is forwarded on all addresses.
   */
  #ownHosts(port: PublishedMapping): string[] | undefined {
    const { bindHosts, agentPorts } = this.#options;
    const spared = [tcpPort(DNS_PORT), ...agentPorts()].find((each) => overlap(each, port));
    const hosts = this.#listenHosts({ ...port, hostPort: (spared ?? port).hostPort }) ?? bindHosts;
    return hosts.some(isAnyAddress) ? undefined : hosts.filter((host) => isIP(host) && !host.includes("%"));
  }

  /**
   * Returns the addresses on which the proxy listens for a single published port. Returns undefined if the
   * proxy uses its default addresses.
   */
  #listenHosts({ hostAddress, hostPort, protocol }: PublishedMapping): string[] | undefined {
    const { bindHosts, interfaces } = this.#options;
    if (hostAddress !== undefined) {
      const isOwn = hostAddress.startsWith("127.") ||
        interfaces().some(({ address }) => address === hostAddress);
      return isOwn ? [hostAddress] : [];
    }
    if (!this.#sparesLoopback(hostPort, protocol)) return undefined;
    const outer = interfaces().filter(({ name, address }) =>
      !/^lo\b/.test(name) && !name.startsWith(INTERFACE_PREFIX) && !address.startsWith("fe80:")
    );
    return [...new Set(outer.map(({ address }) => address))].filter((address) =>
      bindHosts.some((host) => host === "::" || host === address || host === "0.0.0.0" && isIPv4(address))
    );
  }

  /** Returns the addresses of this machine on which a listener bound to `host` accepts connections. */
  #addressesOf(host: string): string[] {
    if (!isAnyAddress(host)) return [host];
    return this.#options.interfaces().map(({ address }) => address)
      .filter((address) => isIPv4(address) || (!isIPv4(host) && !address.startsWith("fe80:")));
  }

  #besideHttp(relays: RelayTable["published"]): RelayTable["published"] {
    return relays.filter(({ hostPort, protocol }) => protocol === "udp" || !this.#httpPorts.has(hostPort));
  }
}

function portOf({ protocol, address, port }: ListeningSocket): HostPorts {
  return { protocol, hostAddress: address, hostPort: port, count: 1 };
}

/** Returns the part of the port range `wanted` that lies within `taken`. The two ranges must overlap. */
function conflictOf(wanted: HostPorts, taken: HostPorts & { reason: string }): Conflict {
  const hostPort = Math.max(wanted.hostPort, taken.hostPort);
  const end = Math.min(wanted.hostPort + wanted.count, taken.hostPort + taken.count);
  return { hostPort, count: end - hostPort, protocol: taken.protocol, reason: taken.reason };
}

function reservedReason({ hostAddress, purpose, ...ports }: AgentPorts): string {
  const reserved = `the agent itself reserves ${hostPortsText(ports)} for ${purpose}`;
  if (hostAddress === undefined) return `${reserved}; publish another port`;
  const also = isLoopback(hostAddress) ? "" : `${hostAddress} and `;
  return `${reserved} on ${also}all loopback addresses; publish another port, or on another address`;
}

function takenReason({ address, program }: ListeningSocket): string {
  const taken = `the port is taken by another program${program ? ` (${program})` : ""}`;
  return address === undefined
    ? `${taken}; publish another port`
    : `${taken} on ${address}; publish another port, or on another address`;
}

/**
 * Selects the workloads to which a published port forwards. Prefers workloads on this node, whose current
 * addresses are taken from `addresses` (keyed by workload id). If there is none, returns one instance of each
 * workload on other nodes.
 */
function nearest(
  targets: ServedPort["targets"],
  addresses: ReadonlyMap<string, string>,
): ServedPort["targets"] {
  const local = targets.filter(({ id, isLocal }) => isLocal && addresses.has(id));
  if (local.length > 0) return local.map((target) => ({ ...target, address: addresses.get(target.id)! }));
  const instances = Map.groupBy(targets.filter(({ isLocal }) => !isLocal), ({ id }) => id);
  return Array.from(instances.values(), ([best]) => best);
}
