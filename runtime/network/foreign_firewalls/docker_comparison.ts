/**
 * Compares the traffic that a firewall lets through for a Docker container with the traffic that it will let
 * through for the workload that replaces the container.
 */

import { INTERFACE_PREFIX } from "../interface_names.ts";
import { type Block, blocksOfClient, blocksOfForwarding, type Firewall } from "./blocks.ts";
import { type Packet, predictedOutcomeIn } from "./chains.ts";
import { type Connection, packetsOf, type Ports, type Site } from "./needs.ts";
import { partsOf } from "./public_access.ts";
import { visitOf, type Visitor, visitorsOf } from "./visitors.ts";

/** Stands for the bridge of a Compose project that is not running. */
const SAMPLE_BRIDGE = "br-000000000000";

/** A running container's attachment to one of Docker's networks. */
export interface DockerLink {
  /** Name of the network's bridge interface on the host. */
  bridge: string;
  /** IPv4 address of the container. */
  address: string;
}

/**
 * Published ports that some external clients cannot reach today, but could reach after the migration from
 * Docker. The firewall blocks these clients only with rules that apply to packets which Docker forwards.
 */
export interface OpenedPort extends Ports {
  origin: Visitor["origin"];
}

/** Ports that are published both before and after a migration from Docker. */
interface MigratedPorts extends Ports {
  /** The host address on which the ports are published. If absent, they are published on all addresses. */
  hostAddress?: string;
  /** The container's port to which the first of these ports is forwarded. */
  containerPort: number;
  /**
   * Where the Docker container is attached. Absent if it is not running. Docker has then no rules for the
   * ports, so only those in DOCKER-USER are evaluated.
   */
  link?: DockerLink;
}

/**
 * Predicts how a migration from Docker changes which external clients can reach published ports. `workload`
 * is an IPv4 address that a workload could have.
 *
 * In the result, `closed` has the firewall chains that will drop clients who reach the Docker container
 * today. `opened` has the clients who are dropped today, but may reach the workload.
 *
 * The difference arises because packets to a Docker container pass only the netfilter hook `forward`, with
 * chains such as DOCKER-USER, while packets to a workload pass the hook `input` first. Whether they then also
 * pass DOCKER-USER depends on which program last inserted rules. So a port that only such a chain closes
 * counts as opened.
 */
export function comparePublishedPort(
  ports: MigratedPorts,
  { firewall, interfaces, workload }: {
    firewall: Firewall;
    interfaces: Site["interfaces"];
    /** Absent if the workload runs on another machine, where this firewall does not apply. */
    workload?: string;
  },
): { closed: Block[]; opened: OpenedPort[] } {
  const { protocol, port, lastPort, hostAddress, containerPort } = ports;
  const served = interfaces.filter(({ address }) => address === (hostAddress ?? address));
  const closed: Block[] = [];
  const opened: OpenedPort[] = [];
  for (const visitor of visitorsOf(served, firewall.uplinks)) {
    const visit = visitOf(visitor, ports);
    const blocks = workload === undefined ? [] : blocksOfClient(visit, firewall);
    if (!partsOf(ports).some((part) => isClosedInDocker(part, { visitor, firewall }))) {
      if (workload === undefined) continue;
      closed.push(
        ...blocks,
        ...blocksOfForwarding(visit, { firewall, workload: { address: workload, port: containerPort } }),
      );
    } else if (blocks.length === 0) opened.push({ protocol, port, lastPort, origin: visitor.origin });
  }
  return { closed, opened };
}

/**
 * Compares access to a port of a program on the host before and after a migration from Docker. Returns
 * whether the Docker container can connect to the port, and the firewall chains that would drop the same
 * connection from the IPv4 address `workload`. `link` is absent if the container is not running; it is then
 * assumed to be able to connect.
 */
export function compareHostPort(
  { protocol, port, address }: { protocol: string; port: number; address?: string },
  { firewall, link, workload }: { firewall: Firewall; link?: DockerLink; workload: string },
): { isOpenInDocker: boolean; blocks: Block[] } {
  const blocksFrom = (client: Connection["client"]) =>
    blocksOfClient(
      {
        need: "host",
        family: "ip",
        protocol,
        port,
        lastPort: port,
        isPublished: false,
        client,
        server: { address },
      },
      firewall,
    );
  return {
    isOpenInDocker: link === undefined ||
      blocksFrom({ via: [link.bridge], address: link.address }).length === 0,
    blocks: blocksFrom({ via: [`${INTERFACE_PREFIX}v0`], address: workload }),
  };
}

function isClosedInDocker(
  ports: MigratedPorts,
  { visitor, firewall }: { visitor: Visitor; firewall: Firewall },
): boolean {
  const { link, containerPort, port } = ports;
  const [{ packet: arriving }] = packetsOf(visitOf(visitor, ports));
  const forwarded: Packet = {
    ...arriving,
    oif: [link?.bridge ?? SAMPLE_BRIDGE],
    daddr: link?.address,
    dport: containerPort,
    originalPort: port,
    isLocal: false,
  };
  if (link === undefined) {
    return firewall.chains.filter(({ hook }) => hook === "forward").some((chain) =>
      !predictedOutcomeIn({ ...chain, name: "DOCKER-USER", dropsByPolicy: false }, forwarded).mayPass
    );
  }
  const packets: Partial<Record<string, Packet>> = { prerouting: arriving, forward: forwarded };
  return firewall.chains.some((chain) => {
    const packet = packets[chain.hook];
    return packet !== undefined && !predictedOutcomeIn(chain, packet).mayPass;
  });
}
