/** Determines for which clients a migration from Docker closes or opens the published ports. Does no I/O. */

import { hostPortsOf, tcpPort } from "../../../../../agent/spec/ports.ts";
import type { Service } from "../../../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  adviceFor,
  type Block,
  comparePublishedPort,
  type DockerLink,
  type Firewall,
  type OpenedPort,
  type Site,
} from "../../../../../runtime/network/firewall/mod.ts";
import type { DockerContainer } from "../../docker/engine.ts";

const ORIGINS = { internet: "the internet", lan: "the LAN" };

/** A host port that Docker forwards to a running container. */
export interface Forwarding {
  container: DockerContainer;
  protocol: string;
  hostPort: number;
  containerPort: number;
}

/** The published ports that a migration closes or opens to outside clients. */
export interface VisitorChanges {
  closed: Block[];
  opened: OpenedPort[];
}

/** Returns the ports that Docker has published for these containers. */
export function forwardingsOf(containers: readonly DockerContainer[]): Forwarding[] {
  return containers.flatMap((container) =>
    Object.entries(container.NetworkSettings?.Ports ?? {}).flatMap(([key, bindings]) => {
      const [port, protocol] = key.split("/");
      return (bindings ?? []).map(({ HostPort }) => (
        { container, protocol, hostPort: Number(HostPort), containerPort: Number(port) }
      ));
    })
  );
}

/**
 * Returns a running container's bridge and address in its first network that has a gateway on this machine,
 * or undefined if there is none.
 */
export function linkOf(
  { NetworkSettings }: DockerContainer,
  interfaces: Site["interfaces"],
): DockerLink | undefined {
  for (const { Gateway, IPAddress } of Object.values(NetworkSettings?.Networks ?? {})) {
    const bridge = interfaces.find(({ address }) => address === Gateway);
    if (bridge !== undefined && IPAddress) return { bridge: bridge.name, address: IPAddress };
  }
}

/**
 * Finds out how a migration changes which outside clients can reach the published ports. Compares the
 * firewall's treatment of the Docker `containers` with that of the migrated services. `workload` is a sample
 * IPv4 address of a workload.
 */
export function visitorChanges(
  services: readonly Service[],
  { containers, ...machine }: {
    workload: string;
    containers: readonly DockerContainer[];
    firewall: Firewall;
    interfaces: Site["interfaces"];
  },
): VisitorChanges {
  const forwardings = forwardingsOf(containers);
  const all = services.flatMap(({ template }) => {
    const { publish, ports, ownPorts } = template!;
    // The cluster's proxy shares the ports 80 and 443 among all services. Count them as this project's ports
    // only if Docker published them for this project, for example for a Traefik container.
    const proxied = Object.keys(ports).map(Number)
      .filter((port) => ownPorts.includes(port) || forwardings.some(({ hostPort }) => hostPort === port));
    return [...publish.map(hostPortsOf), ...proxied.map((port) => tcpPort(port))];
  });
  const changes = all.map(({ protocol, hostPort: port, count, hostAddress }) => {
    const forwarding = forwardings.find((each) => each.protocol === protocol && each.hostPort === port);
    const link = forwarding && linkOf(forwarding.container, machine.interfaces);
    const target = link && { ...link, port: forwarding.containerPort };
    return comparePublishedPort({ protocol, port, lastPort: port + count - 1, hostAddress, target }, machine);
  });
  return { closed: changes.flatMap(({ closed }) => closed), opened: changes.flatMap(({ opened }) => opened) };
}

/**
 * Returns the plan's lines about published ports that close or open. Lines that begin with `!` need consent.
 */
export function visitorLines({ closed, opened }: VisitorChanges): string[] {
  const sentences = (changes: readonly OpenedPort[], state: string) =>
    Array.from(Map.groupBy(changes, portsText), ([ports, group]) => {
      const origins = new Set(group.map(({ origin }) => ORIGINS[origin]));
      return `! ${ports} ${state} to visitors from ${[...origins].join(" and ")}`;
    });
  const closedPorts = closed.map((block) => ({ ...block, origin: block.need as OpenedPort["origin"] }));
  return [
    ...sentences(closedPorts, "will be closed"),
    ...adviceFor(closed).flatMap(({ where, rest, commands }) => [
      `  Workloads are subject to ${where}, which Docker's published ports bypass.`,
      `  To keep them open, first run this as root${rest && `, and ${rest}`}:`,
      ...commands.map((command) => `    ${command}`),
    ]),
    ...sentences(opened, "may become open"),
    ...opened.length === 0 ? [] : [
      "  The firewall drops these visitors only among forwarded packets, such as in DOCKER-USER. Such rules do not reliably apply to workloads.",
      '  To keep them out, first drop them in the input chain too, or publish the port only on loopback ("127.0.0.1:8080:80").',
    ],
  ];
}

/** Returns a text such as `TCP port 80`. */
export function portsText({ protocol, port, lastPort }: Omit<OpenedPort, "origin">): string {
  return `${protocol.toUpperCase()} ${lastPort > port ? `ports ${port}-${lastPort}` : `port ${port}`}`;
}
