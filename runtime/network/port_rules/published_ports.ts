import { Mutex } from "async-mutex";
import { type RunCommand, stdoutOf } from "../../lib/command.ts";
import { reasonOf } from "../../lib/errors.ts";
import { ipv4Number } from "../../lib/ipv4.ts";
import { type ListeningSocket, parseSocket } from "../probe/listening_sockets.ts";
import type { Log } from "../../lib/log.ts";
import { conntrack } from "../forwarding.ts";
import { INTERFACE_PREFIX, portLoopNames, TUNNEL_INTERFACE } from "../interface_names.ts";
import { ipv6Of } from "../ipv6/addresses.ts";
import { type FindListeners, Ipv6Listeners } from "../ipv6/listeners.ts";
import { MAX_LISTING_BYTES } from "../nft.ts";
import { type ClosedPort, closingChains } from "./closed_ports.ts";
import { LOOP_MARK, LOOP_TABLE } from "../policy/rules.ts";
import { PRIVATE_IPV4_NETWORKS, SNAT_ADDRESS } from "../../access/private_address.ts";
import { vethSettings, type WriteSysctl } from "../routing.ts";
import type { SleepGates } from "../sleep/mod.ts";
import type { Wait } from "../sleep/switch_gates.ts";
import { nftNetworks, type Subnet } from "../subnet.ts";
import {
  ADMIT,
  type Chain,
  type ManagedTable,
  type NamedSet,
  PUBLISHED_BIT,
  range,
  setOf,
  type Table,
} from "../tables.ts";
import { PROXY_USER } from "../../lib/processes.ts";

const TIMEOUT_MS = 30_000;
/**
 * MAC address of both ends of the veth pair through which the first packet of each connection to a published
 * port is detoured. With the same address, the ends need no ARP.
 */
const LOOP_MAC = "02:68:63:70:00:00";
/**
 * IP address of the receiving end of the veth pair through which packets to published ports are detoured.
 * That end needs an address, because reverse path filtering drops everything on an interface without one.
 */
const LOOP_ADDRESS = "127.104.99.1";
/**
 * Next hop for the packets to published ports that are detoured through a veth pair. It is the dummy address
 * of RFC 7600.
 */
const LOOP_HOP = "192.0.0.8";
/**
 * Next hop for the IPv6 packets to published ports that are detoured through a veth pair. It is an address in
 * the discard prefix of RFC 6666.
 */
const LOOP_HOP_IPV6 = "100::6863";
/** Largest packet size that passes every tunnel, in bytes. */
const MIN_MTU = 576;
const IS_PUBLISHED = `ct mark & ${PUBLISHED_BIT} != 0`;
/**
 * The nft expression for a packet's protocol and destination port, by which the sets of published ports are
 * looked up.
 */
const TO_PORT = "meta l4proto . th dport";
/**
 * IP protocol numbers for the elements of nft sets. Numbers are used because nft lists names only on machines
 * that have /etc/protocols.
 */
const PROTOCOLS = { tcp: 6, udp: 17 };

/** A range of `count` consecutive ports of a container, starting at `containerPort`. */
interface ContainerPorts {
  protocol: "tcp" | "udp";
  containerPort: number;
  count: number;
}

/**
 * A range of this node's ports, starting at `hostPort`, that is forwarded to an equally long range of
 * container ports.
 */
export interface ForwardedPort extends ContainerPorts {
  hostPort: number;
  /**
   * The node's addresses on which the ports are forwarded. The list is never empty. If it is absent, the
   * ports are forwarded on all addresses. Loopback addresses are never forwarded.
   */
  hosts?: readonly string[];
  /** Host ports within this entry's port range that are not forwarded, but left to other programs. */
  except: readonly number[];
  /**
   * IPv4 addresses of the target containers on any node, which are used round-robin. If the list is empty,
   * connections are not forwarded, and reach the proxy's socket on this node.
   */
  targets: readonly string[];
}

/**
 * A port that is forwarded on the IPv6 addresses `hosts`. The `targets` are on this node, and are used only
 * while they listen on IPv6.
 */
export interface Ipv6Port extends ForwardedPort {
  /**
   * Whether the proxy has no socket on this port with which it could relay IPv6 clients to IPv4. In that
   * case, connections are forwarded to all targets, even if these are not known to listen on IPv6.
   */
  hasNoRelay?: boolean;
}

/** All published ports of a node. The caller has validated the values. */
export interface PortRules {
  forwarded: readonly ForwardedPort[];
  forwardedIpv6?: readonly Ipv6Port[];
  /** Ports of this node's containers to which other nodes may forward. */
  exposed: readonly (ContainerPorts & { address: string })[];
  /** Subnets of the nodes that may forward to the `exposed` ports, as IPv4 CIDRs. If absent, no node may. */
  nodeSubnets?: readonly string[];
  waits?: readonly Wait[];
  closed?: readonly ClosedPort[];
}

interface PortForwardingOptions {
  subnet: Subnet;
  table: Table;
  /** The nft table, of the family `inet`, for the ports that are closed to public addresses. */
  closing: Table;
  gates: Pick<SleepGates, "setWaits">;
  /**
   * The nft table, of the family `netdev`, whose rules let large UDP datagrams be fragmented for the tunnel
   * between nodes.
   */
  fragmenting: Pick<ManagedTable, "set" | "restore">;
  /** Returns the name of the host's end of each container's link, by the container's address. */
  interfaces: () => ReadonlyMap<string, string>;
  /**
   * Dependencies for publishing ports over IPv6. `table` is an nft table of the family `ip6`. `isOn` returns
   * whether containers currently have IPv6.
   */
  ipv6: { table: Table; isOn: () => boolean; findListeners: FindListeners };
  run: RunCommand;
  writeSysctl: WriteSysctl;
  log: Log;
}

/**
 * Forwards published ports with DNAT (docs/explanations/network.md).
 *
 * Host firewalls filter in the hook `input`, which forwarded packets do not pass. So the first packet of an
 * outside client is not translated at once, but passes `input` first. If it is accepted there, it is sent
 * through a veth pair (called "the loop"), and translated when it arrives again at the other end.
 *
 * Connections to loopback addresses are not forwarded; the proxy relays them. DNAT for them would need
 * `route_localnet` on the host's end of every container's veth pair. Then only a firewall rule would keep
 * containers from the host's loopback services.
 */
export class PortForwarding {
  readonly #lock = new Mutex();
  #rules?: PortRules;
  /**
   * Interface index of the sending end of the veth pair through which packets to published ports are
   * detoured. Absent unless that pair is known to be ready.
   */
  #loopIndex?: number;
  /** The UDP port rules, as JSON, for which stale conntrack entries were last removed, by IP version. */
  readonly #flushed: { 4?: string; 6?: string } = {};
  readonly #listeners: Ipv6Listeners;

  constructor(private readonly options: PortForwardingOptions) {
    this.#listeners = new Ipv6Listeners(options.ipv6.findListeners);
  }

  /** Whether the veth pair for the first packets of connections should exist. True until the first {@linkcode set}. */
  get needsLoop(): boolean {
    return this.#rules === undefined || needsLoop(this.#rules);
  }

  /**
   * Replaces the forwarding rules. Open TCP connections stay with their container. UDP clients are moved away
   * from a container that is no longer a target. Until the first call, the previous agent's rules apply.
   * Throws `failed`.
   */
  set(rules: PortRules): Promise<void> {
    return this.#lock.runExclusive(async () => {
      const before = this.#rules;
      const mayHaveLoop = this.needsLoop;
      this.#rules = rules;
      // A port is closed before it is forwarded, and stays closed until it is no longer forwarded.
      await this.#close([rules, before ?? {}]);
      await this.options.gates.setWaits("ports", rules.waits ?? [], () => this.#write(rules));
      await this.#close([rules]);
      if (mayHaveLoop && !needsLoop(rules)) {
        this.#loopIndex = undefined;
        await removePortLoop(this.options.subnet, this.options.run);
      }
      await this.#forgetStaleFlows(rules.forwarded, 4);
      await this.#forgetAttempts(tcpTargets(before).difference(tcpTargets(rules)));
    });
  }

  /**
   * Updates the IPv6 rules of published ports when containers start or stop listening on IPv6. Call it
   * periodically. It does nothing until a container's port is due for a check. Throws `failed`.
   */
  async followListeners(): Promise<void> {
    // Check which containers listen on IPv6 without holding the lock of the port rules. The check can start a
    // process per container, and a failover that needs the lock must not wait for hundreds of them.
    if (!await this.#listeners.check(performance.now())) return;
    await this.#lock.runExclusive(() => this.#writeIpv6(this.#rules!));
  }

  /**
   * Returns the published ports whose IPv6 clients are relayed by the proxy instead of being forwarded by the
   * kernel, although a target container is on this node. This happens if no target is known to listen on
   * IPv6.
   */
  ipv4OnlyPorts(): Ipv6Port[] {
    return (this.#rules?.forwardedIpv6 ?? []).filter((port) =>
      !port.hasNoRelay && port.targets.length > 0 &&
      !port.targets.some((address) => this.#listeners.has({ ...port, address }))
    );
  }

  /**
   * Repairs the network setup for published ports after another program has changed it. This includes the
   * firewall rules, and the veth pair through which they send the first packets of a connection. Throws
   * `failed`.
   */
  restore(): Promise<void> {
    return this.#lock.runExclusive(async () => {
      this.#loopIndex = undefined;
      if (this.#rules !== undefined) await this.#write(this.#rules);
      await this.#restoreFragmenting();
    });
  }

  /**
   * Repairs the nft table that lets large datagrams be fragmented (see {@linkcode fragmentingChains}).
   * Returns whether it was damaged.
   */
  restoreFragmenting(): Promise<boolean> {
    return this.#lock.runExclusive(() => this.#restoreFragmenting());
  }

  /**
   * Returns the listening sockets of other processes and of the kernel for which `matters` is true. Throws
   * `failed`.
   */
  async foreignSockets(matters: (socket: ListeningSocket) => boolean): Promise<ListeningSocket[]> {
    const own = new RegExp(`,pid=${Deno.readLinkSync("/proc/self")},| uid:${PROXY_USER} ino:`);
    const list = async (flags: string) => {
      const lines = (await this.#run("ss", [flags])).split("\n");
      return lines.filter((line) => !own.test(line)).flatMap(parseSocket).filter(matters);
    };
    // Ask for process names only if a socket matches, because ss then reads all open files of the machine.
    return (await list("-Hlntue")).length === 0 ? [] : await list("-Hlntuep");
  }

  #close(all: readonly Pick<PortRules, "closed">[]): Promise<void> {
    const closed = all.flatMap(({ closed = [] }) => closed);
    const distinct = new Map(closed.map((each) => [JSON.stringify(each), each]));
    return this.options.closing.set(closingChains([...distinct.values()]));
  }

  async #write(rules: PortRules): Promise<void> {
    const { subnet, table } = this.options;
    const chains = rules.exposed.length > 0 ? exposingChains(rules) : [];
    if (needsLoop(rules)) {
      const loopIndex = this.#loopIndex ??= await this.#ensureLoop();
      chains.push(...forwardingChains(rules.forwarded, { subnet, loopIndex }));
    }
    await table.set(chains);
    await this.#writeFragmenting(rules);
    const ports = this.#ipv6Ports(rules).filter(({ hasNoRelay }) => !hasNoRelay);
    const servers = ports.flatMap((port) => port.targets.map((address) => ({ ...port, address })));
    this.#listeners.watch(servers, performance.now());
    await this.#listeners.check(performance.now());
    await this.#writeIpv6(rules);
  }

  #ipv6Ports({ forwardedIpv6 = [] }: PortRules): readonly Ipv6Port[] {
    return this.options.ipv6.isOn() ? forwardedIpv6 : [];
  }

  async #writeIpv6(rules: PortRules): Promise<void> {
    const { subnet, ipv6 } = this.options;
    const ports = this.#ipv6Ports(rules).map((port) => ({
      ...port,
      targets: port.targets.filter((address) => port.hasNoRelay || this.#listeners.has({ ...port, address }))
        .map(ipv6Of),
    }));
    if (!ipv6.isOn() && this.#flushed[6] === undefined) return;
    const loopIndex = ports.length === 0 ? undefined : this.#loopIndex ??= await this.#ensureLoop();
    await ipv6.table.set(loopIndex === undefined ? [] : ipv6Chains(ports, { subnet, loopIndex })).catch(
      async (error) => {
        // If the IPv6 forwarding rules cannot be installed, clear them and only warn. Some kernels lack nft's
        // `dup` for IPv6, and the proxy's sockets can serve the clients instead.
        await ipv6.table.set([]);
        this.options.log.warn(
          "cannot forward IPv6 in the kernel, so the proxy relays IPv6 connections to published ports",
          { error: reasonOf(error) },
        );
      },
    );
    await this.#forgetStaleFlows(ports, 6);
  }

  async #restoreFragmenting(): Promise<boolean> {
    // Regenerate the chains for the current containers before restoring the table. A netdev chain disappears
    // with its interface, so the old content may have chains that cannot be restored because their container
    // is gone.
    if (this.#rules === undefined || !await this.#writeFragmenting(this.#rules)) return false;
    return await this.options.fragmenting.restore().catch((error) => this.#warnOfFragmenting(error));
  }

  /** Writes the chains that allow large datagrams to be fragmented. Returns whether that succeeded. */
  #writeFragmenting(rules: PortRules): Promise<boolean> {
    const { subnet, fragmenting, interfaces } = this.options;
    return fragmenting.set(fragmentingChains(rules, { subnet, interfaces: interfaces() }))
      .then(() => true, (error) => this.#warnOfFragmenting(error));
  }

  /**
   * Logs a failure to write the nft table that lets large UDP datagrams be fragmented. This is only a
   * warning, because published ports otherwise work without that table, and some kernels lack the family
   * `netdev`.
   */
  #warnOfFragmenting(error: unknown): false {
    this.options.log.warn("published ports may lose large datagrams", { error: reasonOf(error) });
    return false;
  }

  /**
   * Creates the veth pair through which the first packets to published ports are detoured, unless it exists,
   * and configures it. Returns the interface index of its sending end.
   */
  async #ensureLoop(): Promise<number> {
    const { subnet, run, writeSysctl } = this.options;
    const { entry, exit } = portLoopNames(subnet);
    const hasIpv6 = this.options.ipv6.isOn();
    const { code } = await run({ program: "ip", args: ["link", "show", entry], timeoutMs: TIMEOUT_MS });
    const settings = `address ${LOOP_MAC} mtu 65535`;
    if (code !== 0) {
      await this.#run(
        "ip",
        `link add ${entry} ${settings} type veth peer name ${exit} ${settings}`.split(" "),
      );
    }
    for (const [name, value] of [entry, exit].flatMap((name) => vethSettings(name, { hasIpv6 }))) {
      // Use loose reverse path filtering on this veth pair, because the packets that are detoured through it
      // have source addresses from all networks.
      await writeSysctl(name, name.endsWith("rp_filter") ? "2" : value);
    }
    // Let reverse path filtering see the packet mark. On a machine with several uplinks, the route back to a
    // client may exist only in the routing table that the mark selects (policy/rules.ts).
    await writeSysctl(`ipv4/conf/${exit}/src_valid_mark`, "1");
    const commands = [
      ...[entry, exit].map((name) => `link set ${name} arp off multicast off up`),
      `address replace ${LOOP_ADDRESS}/32 dev ${exit} scope host`,
      // This route lets the proxy send packets from `SNAT_ADDRESS`, the source address for relayed public
      // clients, without that address being listed as one of the machine's. Each agent on the machine uses
      // its own metric.
      `route replace local ${SNAT_ADDRESS} dev ${exit} metric ${ipv4Number(subnet.gateway)}`,
      ...hasIpv6
        ? [
          `route replace ${LOOP_HOP_IPV6}/128 dev ${entry}`,
          `route replace ::/0 dev ${exit} table ${LOOP_TABLE}`,
        ]
        : [],
      `link show ${entry}`,
    ];
    const listing = await this.#run("ip", ["-batch", "-"], `${commands.join("\n")}\n`);
    return parseInt(listing);
  }

  /**
   * Removes the conntrack entries of unanswered TCP connection attempts to former targets, so that the
   * client's next packet is translated to a current target.
   */
  async #forgetAttempts(former: ReadonlySet<string>): Promise<void> {
    const { run, interfaces } = this.options;
    // Of the containers to which ports are no longer forwarded, handle only those on other nodes. A local
    // container's conntrack entries are deleted anyway when the container is removed.
    const remote = former.difference(interfaces());
    if (remote.size === 0) return;
    const attempts = `-p tcp --state SYN_SENT --mark ${PUBLISHED_BIT}/${PUBLISHED_BIT}`.split(" ");
    const listing = await conntrack(run, ["-L", ...attempts]);
    for (const target of remote) {
      if (listing.includes(` src=${target} `)) {
        await conntrack(run, ["-D", ...attempts, "--reply-src", target]);
      }
    }
  }

  /**
   * Removes stale conntrack entries, which would keep UDP clients from reaching the current targets for as
   * long as the clients keep sending.
   */
  async #forgetStaleFlows(all: readonly ForwardedPort[], version: 4 | 6): Promise<void> {
    const ports = all.filter(({ protocol }) => protocol === "udp");
    const { run, subnet } = this.options;
    const text = JSON.stringify(ports);
    if (text === this.#flushed[version]) return;
    const listing = await conntrack(run, ["-L", "-f", `ipv${version}`, "-p", "udp"]);
    const addresses = ports.length === 0 ? "" : await this.#run("ip", [`-${version}`, "-o", "address"]);
    const own = new Set(addresses.match(/(?<= inet6? )(?!127\.|::1\/|fe80:)[\da-f.:]+/g));
    for (const flows of staleFlows(listing, { ports, own, subnet })) {
      await conntrack(run, ["-D", "-p", "udp", ...flows.split(" ")]);
    }
    this.#flushed[version] = text;
  }

  async #run(program: string, args: string[], stdin?: string): Promise<string> {
    const request = { program, args, stdin, timeoutMs: TIMEOUT_MS, maxOutputBytes: MAX_LISTING_BYTES };
    return stdoutOf(await this.options.run(request), { action: "publish ports", program });
  }
}

function tcpTargets(rules: PortRules | undefined): Set<string> {
  return new Set(rules?.forwarded.flatMap(({ protocol, targets }) => protocol === "tcp" ? targets : []));
}

function needsLoop({ forwarded, forwardedIpv6 = [] }: PortRules): boolean {
  return forwarded.length + forwardedIpv6.length > 0;
}

/**
 * Removes the veth pair through which this node sends the first packet of each connection to a published
 * port, after the host firewall has accepted it. Does nothing if the pair does not exist.
 */
async function removePortLoop(subnet: Subnet, run: RunCommand): Promise<void> {
  await run({ program: "ip", args: ["link", "delete", portLoopNames(subnet).entry], timeoutMs: TIMEOUT_MS });
}

/**
 * Returns the nft chains that clear the flag "don't fragment" on UDP datagrams of published ports that may
 * not fit into the tunnel between nodes. The flag gets set in two ways: by nft's `dup` on a client's first
 * datagram, and by Linux on replies that fit the container's route. Recent kernels let only the family
 * `netdev` change the flag.
 */
function fragmentingChains(
  { forwarded, exposed }: PortRules,
  { subnet, interfaces }: { subnet: Subnet; interfaces: ReadonlyMap<string, string> },
): Chain[] {
  const chain = (device: string, conditions: string[]) => ({
    name: device.replace("-", "_"),
    hook: `type filter hook ingress device "${device}" priority filter`,
    rules: conditions.map((condition) => `${condition} ip frag-off set ip frag-off & 0xbfff`),
  });
  const servers = Map.groupBy(
    exposed.filter(({ protocol, address }) => protocol === "udp" && interfaces.has(address)),
    ({ address }) => interfaces.get(address)!,
  );
  const toTunnel = [`fib daddr oifname "${TUNNEL_INTERFACE}"`, `ip daddr ${SNAT_ADDRESS}`];
  const largeReplies = ({ containerPort, count }: ContainerPorts) =>
    toTunnel.map((to) => `ip length > ${MIN_MTU} udp sport ${range(containerPort, count)} ${to}`);
  const hasUdp = forwarded.some(({ protocol }) => protocol === "udp");
  return [
    ...hasUdp ? [chain(portLoopNames(subnet).exit, ["ip protocol udp"])] : [],
    ...Array.from(servers, ([device, ports]) => chain(device, ports.flatMap(largeReplies))),
  ];
}

/**
 * Returns the source address that the node with the subnet `cidr` uses when it forwards a client with a
 * public address to another node, through the tunnel. This is the subnet's network address, which is routed
 * back to that node and belongs to no container. For clients with a private address, the node uses the next
 * address, which is the gateway's.
 */
function transitAddress(cidr: string): string {
  return cidr.split("/")[0];
}

/**
 * Returns the nft chains that accept the clients of published ports whom other nodes forward to containers on
 * this node.
 *
 * Public clients must not appear to a container with a private source address, so their source is rewritten
 * to `SNAT_ADDRESS`. A single nft set of known nodes controls both accepting and rewriting. A node that is
 * not known yet therefore cannot get its clients accepted without the rewrite.
 */
function exposingChains({ exposed, nodeSubnets = [] }: PortRules): Chain[] {
  return [{
    name: "from_nodes",
    hook: "type nat hook prerouting priority dstnat - 2",
    sets: [
      {
        name: "exposed",
        type: `ip daddr . ${TO_PORT}`,
        elements: exposed.filter(({ count }) => count === 1)
          .map(({ address, protocol, containerPort }) =>
            `${address} . ${PROTOCOLS[protocol]} . ${containerPort}`
          ),
      },
      { name: "transit", type: "ip saddr", elements: nodeSubnets.map(transitAddress) },
    ],
    rules: [
      `iifname != "${TUNNEL_INTERFACE}" return`,
      "ip saddr & 255.255.255.254 != @transit return",
      `ip daddr . ${TO_PORT} @exposed ${ADMIT}`,
      ...exposed.filter(({ count }) => count > 1).map(({ address, protocol, containerPort, count }) =>
        `ip daddr ${address} ${protocol} dport ${range(containerPort, count)} ${ADMIT}`
      ),
    ],
  }, {
    name: "public_clients",
    hook: "type nat hook postrouting priority srcnat - 2",
    rules: [`iifname "${TUNNEL_INTERFACE}" ip saddr @transit snat to ${SNAT_ADDRESS}`],
  }];
}

function forwardingChains(
  ports: readonly ForwardedPort[],
  { subnet, loopIndex }: { subnet: Subnet; loopIndex: number },
): Chain[] {
  const { exit } = portLoopNames(subnet);
  const ours = `"${INTERFACE_PREFIX}*"`;
  const tunnel = `"${TUNNEL_INTERFACE}"`;
  const fromContainer = `iifname ${ours} iifname != ${tunnel} ip saddr ${nftNetworks(subnet)}`;
  const { sets, admitted, served, translations, reservations } = portMatches(ports, "ip");
  const toNodeOnly = [
    "fib daddr type != local return",
    "ip daddr 127.0.0.0/8 return",
    `ip daddr ${subnet.gateway} meta l4proto { tcp, udp } th dport 53 return`,
  ];
  // Do not translate non-SYN packets of a connection that conntrack has forgotten. The node itself answers
  // them with a reset.
  const notForgotten = "tcp flags & syn == 0 return";
  return [{
    name: "translate",
    sets,
    rules: [
      notForgotten,
      ...toNodeOnly,
      ...translations,
    ],
  }, {
    name: "admit",
    rules: [...toNodeOnly, ...admitted.map((match) => `${match} ${ADMIT}`)],
  }, {
    name: "from_containers",
    hook: "type filter hook prerouting priority mangle - 1",
    rules: [`ct state new ${fromContainer} goto admit`],
  }, {
    name: "after_firewall",
    hook: "type filter hook input priority 1000000",
    rules: [
      "ct state != new return",
      "ct status confirmed,dnat return",
      notForgotten,
      `iifname "lo" return`,
      `iifname ${ours} return`,
      ...toNodeOnly,
      ...served.map((match) => `${match} dup to ${LOOP_HOP} device ${loopIndex} drop`),
    ],
  }, {
    name: "arriving",
    hook: "type nat hook prerouting priority dstnat - 1",
    rules: [
      `iifname "${exit}" fib saddr oifname ${tunnel} drop`,
      `iifname "${exit}" goto translate`,
      `${fromContainer} goto translate`,
    ],
  }, {
    name: "from_programs",
    hook: "type nat hook output priority -101",
    rules: ["ip saddr != 127.0.0.0/8 goto translate"],
  }, {
    name: "leaving",
    hook: "type nat hook postrouting priority srcnat - 1",
    rules: [
      "ct direction reply return",
      // Drop a packet for a published port that would leave through an interface other than the agent's. That
      // happens if there is no route to the target workload, so that the packet takes the default route.
      `${IS_PUBLISHED} oifname != ${ours} drop`,
      `${IS_PUBLISHED} ip saddr ${nftNetworks(subnet)} snat to ${subnet.gateway}`,
      `${IS_PUBLISHED} oifname ${tunnel} ip saddr ${setOf(PRIVATE_IPV4_NETWORKS)} snat to ${subnet.gateway}`,
      `${IS_PUBLISHED} oifname ${tunnel} snat to ${transitAddress(subnet.cidr)}`,
      // The proxy sends from `SNAT_ADDRESS` when it relays a public client. If such a packet goes through the
      // tunnel to another node, give it this node's transit address as its source, so that replies are routed
      // back here.
      `ip saddr ${SNAT_ADDRESS} oifname ${tunnel} snat to ${transitAddress(subnet.cidr)}`,
      `ip saddr ${SNAT_ADDRESS} oifname != ${ours} drop`,
      `ip saddr != ${nftNetworks(subnet)} return`,
      `oifname ${ours} return`,
      `oifname "lo" return`,
      ...reservations,
    ],
  }];
}

/**
 * Like {@linkcode forwardingChains}, returns the nft chains that forward published ports, but for IPv6
 * `hosts` and `targets`. Two kinds of clients are not forwarded, and reach the proxy's socket on this node
 * instead: containers, and clients with a link-local address, which cannot be routed.
 */
function ipv6Chains(
  ports: readonly Ipv6Port[],
  { subnet, loopIndex }: { subnet: Subnet; loopIndex: number },
): Chain[] {
  const { exit } = portLoopNames(subnet);
  const ours = `"${INTERFACE_PREFIX}*"`;
  const containers = nftNetworks(subnet, ipv6Of);
  const { sets, admitted, served, translations, reservations } = portMatches(ports, "ip6");
  const toNodeOnly = ["fib daddr type != local return", "ip6 daddr { ::1, fe80::/10 } return"];
  const isForwardable = ["tcp flags & syn == 0 return", "ip6 saddr { ::1, fe80::/10 } return", ...toNodeOnly];
  const intoLoop = `meta mark set meta mark | ${LOOP_MARK} dup to ${LOOP_HOP_IPV6} device ${loopIndex} drop`;
  return [{
    name: "translate",
    sets,
    rules: [
      ...isForwardable,
      ...translations,
    ],
  }, {
    name: "admit",
    rules: [
      ...toNodeOnly,
      ...admitted.map((match) => `${match} ${ADMIT}`),
    ],
  }, {
    name: "from_containers",
    hook: "type filter hook prerouting priority mangle - 1",
    rules: [`ct state new iifname ${ours} ip6 saddr ${containers} goto admit`],
  }, {
    name: "after_firewall",
    hook: "type filter hook input priority 1000000",
    rules: [
      "ct state != new return",
      "ct status confirmed,dnat return",
      `iifname "lo" return`,
      `iifname ${ours} return`,
      `ip6 saddr ${containers} return`,
      ...isForwardable,
      ...served.map((match) => `${match} ${intoLoop}`),
    ],
  }, {
    name: "arriving",
    hook: "type nat hook prerouting priority dstnat - 1",
    rules: [`iifname "${exit}" goto translate`],
  }, {
    name: "from_programs",
    hook: "type nat hook output priority -101",
    rules: ["goto translate"],
  }, {
    name: "leaving",
    hook: "type nat hook postrouting priority srcnat - 1",
    rules: [
      `${IS_PUBLISHED} oifname != ${ours} drop`,
      `ip6 saddr != ${containers} return`,
      `oifname ${ours} return`,
      ...reservations,
    ],
  }];
}

/** The parts of the nft chains that depend on the published ports. */
interface PortMatches {
  sets: NamedSet[];
  /** nft conditions that match the published ports on which this node's proxy has a listening socket. */
  admitted: string[];
  /** nft conditions that match the published ports that have containers to forward to. */
  served: string[];
  /** DNAT rules for the published ports that have containers to forward to. */
  translations: string[];
  /**
   * nft rules that keep other containers from using the published ports as source ports; see {@linkcode
   * reserveSourcePorts}.
   */
  reservations: string[];
}

/**
 * Returns the nft sets and rules for published ports. Single ports on all addresses go into sets, so that
 * changing one port does not rewrite the others. Port ranges, ports on specific addresses, and ports with
 * several targets get their own rules.
 */
function portMatches(ports: readonly Ipv6Port[], ip: "ip" | "ip6"): PortMatches {
  const { single = [], others = [] } = Object.groupBy(
    ports,
    ({ count, hosts, except }) =>
      count === 1 && hosts === undefined && except.length === 0 ? "single" : "others",
  );
  const key = ({ protocol, hostPort }: ForwardedPort) => `${PROTOCOLS[protocol]} . ${hostPort}`;
  const hasRelay = ({ hasNoRelay }: Ipv6Port) => !hasNoRelay;
  const isServed = ({ targets }: ForwardedPort) => targets.length > 0;
  const direct = single.filter(({ targets }) => targets.length === 1);
  const withOwnRule = [...single.filter(({ targets }) => targets.length > 1), ...others.filter(isServed)];
  const publish = `${ADMIT} ct mark set ct mark | ${PUBLISHED_BIT}`;
  const fromPort = "meta l4proto . th sport";
  return {
    sets: [
      { name: "ports", type: TO_PORT, elements: single.map(key) },
      { name: "relayed", type: TO_PORT, elements: single.filter(hasRelay).map(key) },
      { name: "served", type: TO_PORT, elements: single.filter(isServed).map(key) },
      { name: "direct", type: TO_PORT, elements: direct.map(key) },
      {
        name: "targets",
        type: `${TO_PORT} : ${ip} daddr . th dport`,
        elements: direct.map((port) => `${key(port)} : ${port.targets[0]} . ${port.containerPort}`),
      },
      {
        name: "senders",
        type: `${fromPort} . ${ip} saddr`,
        elements: single.flatMap((port) => port.targets.map((address) => `${key(port)} . ${address}`)),
      },
    ],
    admitted: [`${TO_PORT} @relayed`, ...others.filter(hasRelay).map(match)],
    served: [`${TO_PORT} @served`, ...others.filter(isServed).map(match)],
    translations: [
      `meta l4proto { tcp, udp } ${TO_PORT} @direct ${publish} dnat ${ip} to ${TO_PORT} map @targets`,
      ...withOwnRule.map((port) => `${match(port)} ${publish} ${dnat(port)}`),
    ],
    reservations: [
      `${fromPort} @ports ${fromPort} . ${ip} saddr != @senders masquerade fully-random`,
      ...others.map((port) => reserveSourcePorts(port, ip)),
    ],
  };
}

/**
 * Returns the nft rule that keeps other containers from using a published port of the node as the source port
 * of their masqueraded connections. Otherwise, conntrack could mistake packets from that port's clients for
 * replies to such a container, and deliver them there.
 */
function reserveSourcePorts({ protocol, hostPort, count, targets }: ForwardedPort, ip: "ip" | "ip6"): string {
  const others = targets.length === 0 ? "" : `${ip} saddr != ${setOf(targets)} `;
  return `${protocol} sport ${range(hostPort, count)} ${others}masquerade fully-random`;
}

function match({ hosts, protocol, hostPort, count, except }: ForwardedPort): string {
  return [
    ...hosts === undefined ? [] : [`${hosts[0].includes(":") ? "ip6" : "ip"} daddr ${setOf(hosts)}`],
    `${protocol} dport ${range(hostPort, count)}`,
    ...except.length === 0 ? [] : [`${protocol} dport != ${setOf(except)}`],
  ].join(" ");
}

function dnat({ targets, protocol, hostPort, containerPort, count }: ForwardedPort): string {
  const turns = targets.map((address, index) => `${index} : ${address}`);
  const first = targets[0].includes(":") ? `[${targets[0]}]` : targets[0];
  const to = targets.length === 1 ? first : `numgen inc mod ${targets.length} map ${setOf(turns)}`;
  if (hostPort === containerPort) return `dnat to ${to}`;
  if (count === 1) return `dnat to ${to} : ${containerPort}`;
  const shifted = Array.from(
    { length: count },
    (_, index) => `${hostPort + index} : ${containerPort + index}`,
  );
  return `dnat to ${to} : ${protocol} dport map ${setOf(shifted)}`;
}

/** Matches a line of `conntrack -L`. Captures the destination and its port, the source of replies and its port, and the mark. */
const FLOW = /dst=(\S+) sport=\d+ dport=(\d+) .*?src=(\S+) dst=\S+ sport=(\d+) .*?mark=(\d+)/g;

/**
 * Returns filters for `conntrack -D` that match stale UDP flows: flows to a published port that do not lead
 * to a container which currently serves that port. A port range gets no filter per port, because each filter
 * needs a separate `conntrack` process. `own` are the node's addresses.
 */
function staleFlows(
  listing: string,
  { ports, own, subnet }: { ports: readonly ForwardedPort[]; own: ReadonlySet<string>; subnet: Subnet },
): Set<string> {
  const filters = new Set<string>();
  for (const [, host, number, replier, replyPort, mark] of listing.matchAll(FLOW)) {
    const port = ports.find(({ hosts, hostPort, count }) =>
      +number >= hostPort && +number < hostPort + count && (hosts?.includes(host) ?? true)
    );
    const only = port?.count === 1 ? ` --orig-port-dst ${number}` : "";
    if (+mark & PUBLISHED_BIT) {
      if (port?.targets.includes(replier) && +replyPort - port.containerPort === +number - port.hostPort) {
        continue;
      }
      filters.add(`--reply-src ${replier} --mark ${PUBLISHED_BIT}/${PUBLISHED_BIT}${only}`);
    } else if (port?.targets.length && own.has(host) && !(host === subnet.gateway && +number === 53)) {
      filters.add(`--orig-dst ${host} --reply-src ${host}${only}`);
    }
  }
  return filters;
}
