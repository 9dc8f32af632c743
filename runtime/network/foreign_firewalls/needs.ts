import { isIPv6 } from "node:net";
import { MIRROR_PORTS } from "../../mirror/requirements.ts";
import { INTERFACE_PREFIX, PORT_LOOP_PREFIX, TUNNEL_INTERFACE } from "../interface_names.ts";
import { ipv6Of } from "../ipv6/addresses.ts";
import { PROBE_PORT } from "../probe/probe_network.ts";
import type { Packet } from "./chains.ts";

/**
 * The kinds of workload traffic that a node's firewall must allow. Each value completes the sentence "the
 * firewall drops …".
 */
export const WORKLOAD_NEEDS = {
  names: "the DNS queries of workloads",
  services: "connections between workloads",
  remote: "connections with the workloads of other nodes",
  outside: "connections of workloads to the outside",
  host: "connections of workloads to the machine's own ports",
  proxy: "the agent's connections to workloads",
  forwarding: "the forwarding of published ports",
  resolver: "the node's DNS queries",
} as const;

/**
 * Where the external clients of a published port can come from: the internet or the local network. A firewall
 * can admit one kind and drop the other.
 */
export const VISITOR_NEEDS = {
  internet: "published, for visitors from the internet",
  lan: "published, for visitors from the LAN",
} as const;

/** The purposes for which a node needs an open port, with their descriptions. */
export const PORT_NEEDS = {
  gossip: "gossip",
  hop: "forwarded requests",
  tunnel: "the tunnel",
  mirrors: "mirrored volumes",
  published: "published",
  ...VISITOR_NEEDS,
} as const;

export type Need = keyof typeof WORKLOAD_NEEDS | keyof typeof PORT_NEEDS;

/** The ports from `port` to `lastPort`. */
export interface Ports {
  protocol: string;
  port: number;
  lastPort: number;
}

/** The addresses and ports that determine which traffic a node needs. All addresses are IP addresses. */
export interface Site {
  /** Addresses of the machine's interfaces. `cidr` is the address with the length of its network's prefix. */
  interfaces: readonly { name: string; address: string; cidr?: string }[];
  /** The IP address that the node announces to the other nodes; absent if it is not known yet. */
  host?: string;
  /**
   * Gateway address of the node's workloads. `workload` is an address that a workload could have. Both are
   * absent if not known yet.
   */
  gateway?: string;
  workload?: string;
  /** Whether the node's workloads have IPv6. If absent, they are assumed to have it if the machine does. */
  hasIpv6?: boolean;
  /** Sample addresses of other nodes. `remoteWorkloads` has sample addresses in those nodes' subnets. */
  peers: readonly string[];
  remoteWorkloads: readonly string[];
  nameServers: readonly string[];
  /**
   * The ports on which this node listens for other nodes and for clients. Other nodes are assumed to use the
   * same ports.
   */
  ports: readonly (Ports & { need: keyof typeof PORT_NEEDS })[];
}

/** The client or the server of a connection that is checked against the firewall rules. */
interface End {
  /**
   * The network interfaces of this machine through which this end of the connection may be reached. Absent if
   * the end is this machine itself.
   */
  via?: readonly string[];
  /**
   * Interfaces through which replies go to this end of the connection. Set only if they differ from `via`,
   * the interfaces through which its first packet arrives.
   */
  replyVia?: readonly string[];
  address?: string;
  /**
   * Sample machines with their actual addresses. Set if this end of the connection stands for many machines,
   * such as all other nodes.
   */
  examples?: readonly End[];
}

/** A kind of connection that a node needs. `port` is 0 for all ports. */
export interface Connection extends Ports, Pick<Packet, "family" | "isPublished" | "originalPort"> {
  need: Need;
  client: End;
  server: End;
}

/**
 * Matches interfaces that lead to no other machine: loopback, and the interfaces of Hypercore, Docker, Podman
 * and libvirt.
 */
const INNER = new RegExp(`^(lo$|${INTERFACE_PREFIX}|docker\\d|br-[\\da-f]{12}$|veth|podman\\d|virbr\\d)`);
const CLIENT_PORT = 50_000;
const ALL_PORTS = { protocol: "tcp", port: 0, lastPort: 0 }, DNS = { port: 53, lastPort: 53 };
const BETWEEN_PROBES = { port: PROBE_PORT, lastPort: PROBE_PORT };
/**
 * For the kinds of traffic that a firewall must allow on all ports: the specific port that `hypercore check`
 * tests.
 */
const PROBES: Partial<Record<Need, Partial<Ports>>> = {
  services: BETWEEN_PROBES,
  remote: BETWEEN_PROBES,
  outside: { ...DNS, protocol: "udp" },
};

/**
 * Returns the ports that a node must open for the other nodes. The tunnel uses the same port number as the
 * requests between proxies (`hop`), but with UDP.
 */
export function clusterPorts({ gossip, hop = gossip + 1 }: { gossip: number; hop?: number }): Site["ports"] {
  return [
    { need: "gossip", protocol: "tcp", port: gossip, lastPort: gossip },
    { need: "gossip", protocol: "udp", port: gossip, lastPort: gossip },
    { need: "hop", protocol: "tcp", port: hop, lastPort: hop },
    { need: "tunnel", protocol: "udp", port: hop, lastPort: hop },
    { need: "mirrors", protocol: "tcp", port: MIRROR_PORTS.first, lastPort: MIRROR_PORTS.last },
  ];
}

/** Returns the connections that the firewall of a node must let through. */
export function connectionsOf(site: Site): Connection[] {
  const interfaces = outerInterfaces(site.interfaces);
  // The node's address in the cluster. If the node has not chosen one yet, assume that it will prefer an IPv4
  // address.
  const host = site.host ?? (interfaces.find(({ address }) => !isIPv6(address)) ? "0.0.0.0" : "::");
  const outward = (["ip", "ip6"] as const).flatMap((family) => {
    const own = interfaces.filter(({ address }) => familyOf(address) === family);
    return own.length === 0 ? [] : outwardConnections({ ...site, host, interfaces: own }, family);
  });
  const workload = { via: [`${INTERFACE_PREFIX}v0`], address: site.workload };
  const gateway = { address: site.gateway };
  const remote = { via: [TUNNEL_INTERFACE], examples: site.remoteWorkloads.map((address) => ({ address })) };
  const base = { ...ALL_PORTS, family: "ip", isPublished: false } as const;
  const echo = { ...base, need: "tunnel", protocol: "icmp" } as const;
  const inward: Connection[] = [
    { ...base, ...DNS, need: "names", protocol: "udp", client: workload, server: gateway },
    { ...base, ...DNS, need: "names", client: workload, server: gateway },
    { ...base, need: "services", client: workload, server: workload },
    { ...base, need: "proxy", client: gateway, server: workload },
  ];
  if (!site.ports.some(({ need }) => need === "tunnel")) return [...inward, ...outward];
  return [
    ...inward,
    { ...base, need: "remote", client: workload, server: remote },
    { ...base, need: "remote", client: remote, server: workload },
    // The pings with which other nodes test whether they reach this node through the WireGuard tunnel.
    { ...echo, client: remote, server: gateway },
    { ...echo, client: gateway, server: remote },
    ...outward,
  ];
}

/**
 * Returns the addresses at which other machines can reach this one. Removes alias labels such as `:1` from
 * the interface names.
 */
export function outerInterfaces(interfaces: Site["interfaces"]): Site["interfaces"] {
  return interfaces.map((each) => ({ ...each, name: each.name.replace(/:.*/, "") }))
    .filter(({ name, address }) => !INNER.test(name) && !address.startsWith("fe80:"));
}

/**
 * Returns the connections between this node and other machines that the firewall must allow, for one IP
 * version. `site` must list only the network interfaces that lead to other machines.
 */
function outwardConnections(site: Site & { host: string }, family: Packet["family"]): Connection[] {
  const ofFamily = (addresses: readonly string[]) =>
    addresses.filter((address) => familyOf(address) === family);
  const via = [...new Set(site.interfaces.map(({ name }) => name))];
  const own = site.interfaces.find(({ address }) => address === site.host);
  const peers = ofFamily(site.peers).map((address) => ({ address, via: own ? [own.name] : via }));
  const servers = ofFamily(site.nameServers).map((address) => ({ address }));
  const address = site.workload && (family === "ip" ? site.workload : ipv6Of(site.workload));
  const workload = { via: [`${INTERFACE_PREFIX}v0`], address };
  const base = { ...ALL_PORTS, family, isPublished: false };
  const far = { via, examples: peers };
  const node = { examples: own && [{ address: own.address }] };
  const connections: Connection[] = [];
  if (family === "ip" || site.hasIpv6 !== false) {
    connections.push({
      ...base,
      need: "outside",
      client: workload,
      server: { via, examples: [...servers, ...peers] },
    });
  }
  if (servers.length > 0) {
    const server = { via, examples: servers };
    connections.push({ ...base, ...DNS, need: "resolver", protocol: "udp", client: node, server });
  }
  // Require IPv6 ports only if the cluster uses IPv6, because many operators block IPv6 on purpose.
  const isOfCluster = familyOf(site.host) === family;
  for (
    const ports of site.ports.filter(({ need }) => isOfCluster || need === "published" && family === "ip")
  ) {
    connections.push({ ...base, ...ports, client: far, server: node });
    if (ports.need !== "published") connections.push({ ...base, ...ports, client: node, server: far });
  }
  if (family === "ip" && site.ports.some(({ need }) => need === "published")) {
    const loop = {
      via: [`${PORT_LOOP_PREFIX}0b`],
      replyVia: via,
      examples: peers.map(({ address }) => ({ address })),
    };
    connections.push({ ...base, need: "forwarding", isPublished: true, client: loop, server: workload });
  }
  return connections;
}

/** Returns the first packet of a connection and its reply, once for each netfilter hook that they pass. */
export function packetsOf(connection: Connection): { hook: string; packet: Packet }[] {
  const { family, isPublished, originalPort, client, server } = connection;
  const protocol = connection.protocol as Packet["protocol"];
  const passing = (from: End, to: End, fields: Pick<Packet, "state" | "isReply" | "sport" | "dport">) => {
    const [iif, oif] = [from.via ?? [""], to.via ?? [""]];
    const isLocal = to.via === undefined;
    const [saddr, daddr] = [from.address, to.address];
    const packet = {
      family,
      protocol,
      isPublished,
      originalPort,
      isLocal,
      iif,
      oif,
      saddr,
      daddr,
      ...fields,
    };
    if (from.via === undefined) return [{ hook: "output", packet }, { hook: "postrouting", packet }];
    const hooks = isLocal ? ["input"] : ["forward", "postrouting"];
    return [
      { hook: "prerouting", packet: { ...packet, oif: [""] } },
      ...hooks.map((hook) => ({ hook, packet })),
    ];
  };
  return [...new Set([connection.port, connection.lastPort])].flatMap((port) => [
    ...passing(client, server, { state: "new", sport: CLIENT_PORT, dport: port || undefined }),
    ...passing(
      server,
      { ...client, via: client.replyVia ?? client.via },
      { state: "established", isReply: true, sport: port || undefined, dport: CLIENT_PORT },
    ),
    // For a connection to a published port, simulate a later packet from the client as well as the first one,
    // because they can match different firewall rules. The first packet is detoured through a veth pair, and
    // so arrives on that interface. Later packets are forwarded directly from the client's interface.
    ...client.replyVia === undefined ? [] : passing({ ...client, via: client.replyVia }, server, {
      state: "established",
      sport: CLIENT_PORT,
      dport: port || undefined,
    }).filter(({ hook }) => hook === "forward"),
  ]);
}

/**
 * Returns one concrete connection for each combination of sample clients and servers, with the ports that a
 * probe would use.
 */
export function examplesOf(connection: Connection): Connection[] {
  const [clients, servers] = [connection.client, connection.server].map((end) =>
    end.examples?.length ? end.examples.map((example) => ({ ...end, ...example })) : [end]
  );
  const probe = PROBES[connection.need];
  return clients.flatMap((client) => servers.map((server) => ({ ...connection, ...probe, client, server })));
}

function familyOf(address: string): Packet["family"] {
  return isIPv6(address) ? "ip6" : "ip";
}
