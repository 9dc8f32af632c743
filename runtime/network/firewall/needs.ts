import { isIPv6 } from "node:net";
import { MIRROR_PORTS } from "../../mirror/requirements.ts";
import { INTERFACE_PREFIX, PORT_LOOP_PREFIX, TUNNEL_INTERFACE } from "../interface_names.ts";
import { ipv6Of } from "../ipv6/addresses.ts";
import { PROBE_PORT } from "../probe/probe_network.ts";
import type { Packet } from "./chains.ts";

/** What the workloads of a node need of its firewall, each with the words that complete "the firewall drops …". */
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

/** Where the visitors of a published port come from. A firewall can admit one kind and drop the other. */
export const VISITOR_NEEDS = {
  internet: "published, for visitors from the internet",
  lan: "published, for visitors from the LAN",
} as const;

/** What a port of a node is needed for. */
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

/** What determines the traffic of a node. All addresses are IP addresses. */
export interface Site {
  /** Addresses of the machine's interfaces. `cidr` is the address with the length of its network's prefix. */
  interfaces: readonly { name: string; address: string; cidr?: string }[];
  /** The address that the node announces; absent if it is not known yet. */
  host?: string;
  /** Gateway of its workloads, and an address that one of them could have; absent if not known yet. */
  gateway?: string;
  workload?: string;
  /** Whether its workloads have IPv6; if absent, they have it where the machine has. */
  hasIpv6?: boolean;
  /** Some other nodes, and some addresses in their subnets. */
  peers: readonly string[];
  remoteWorkloads: readonly string[];
  nameServers: readonly string[];
  /** Its ports for other nodes, which are assumed to have the same, and for clients. */
  ports: readonly (Ports & { need: keyof typeof PORT_NEEDS })[];
}

/** One end of a connection. */
interface End {
  /** Interfaces of the machine, one of which leads to it; none for the machine itself. */
  via?: readonly string[];
  /** Interfaces by which replies go to it, if those are others. */
  replyVia?: readonly string[];
  address?: string;
  /** Some real values, if it stands for many machines. */
  examples?: readonly End[];
}

/** A kind of connection that a node needs. `port` is 0 for all ports. */
export interface Connection extends Ports, Pick<Packet, "family" | "isPublished" | "originalPort"> {
  need: Need;
  client: End;
  server: End;
}

/** Interfaces that lead to no other machine: ours, and those of Docker, Podman and libvirt. */
const INNER = new RegExp(`^(lo$|${INTERFACE_PREFIX}|docker\\d|br-[\\da-f]{12}$|veth|podman\\d|virbr\\d)`);
const CLIENT_PORT = 50_000;
const ALL_PORTS = { protocol: "tcp", port: 0, lastPort: 0 }, DNS = { port: 53, lastPort: 53 };
const BETWEEN_PROBES = { port: PROBE_PORT, lastPort: PROBE_PORT };
/** The ports with which `check` probes the needs that concern all ports. */
const PROBES: Partial<Record<Need, Partial<Ports>>> = {
  services: BETWEEN_PROBES,
  remote: BETWEEN_PROBES,
  outside: { ...DNS, protocol: "udp" },
};

/** Returns the ports that a node needs for the other nodes. The tunnel has the number of the port for hops. */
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
  // A node that has not chosen its address yet prefers IPv4.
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
    // The probes of the paths.
    { ...echo, client: remote, server: gateway },
    { ...echo, client: gateway, server: remote },
    ...outward,
  ];
}

/** Returns the addresses at which other machines can reach this one. Removes the labels of aliases from the names. */
export function outerInterfaces(interfaces: Site["interfaces"]): Site["interfaces"] {
  return interfaces.map((each) => ({ ...each, name: each.name.replace(/:.*/, "") }))
    .filter(({ name, address }) => !INNER.test(name) && !address.startsWith("fe80:"));
}

/** Returns the connections with other machines over one IP version. `site` has only the interfaces that lead there. */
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
  // Many operators close IPv6 on purpose.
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

/** Returns the first packet of a connection and its reply, in each hook that they pass. */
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
    ...passing(server, { ...client, via: client.replyVia ?? client.via }, {
      state: "established",
      isReply: true,
      sport: port || undefined,
      dport: CLIENT_PORT,
    }),
    // Only the first packet of a connection to a published port passes the loop.
    ...client.replyVia === undefined ? [] : passing({ ...client, via: client.replyVia }, server, {
      state: "established",
      sport: CLIENT_PORT,
      dport: port || undefined,
    }).filter(({ hook }) => hook === "forward"),
  ]);
}

/** Returns a connection once for each example of its ends, as a probe would make it. */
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
