/** Determines for which clients a migration from Docker closes or opens the published ports. Does no I/O. */

import {
  exclusivePorts,
  hostPortsText,
  type PublishedMapping,
  tcpPort,
} from "../../../../../agent/spec/ports.ts";
import { httpPortsOf } from "../../../../../agent/spec/routing.ts";
import type { Service } from "../../../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  adviceFor,
  type Block,
  comparePublishedPort,
  type DockerLink,
  type Firewall,
  type OpenedPort,
  type Site,
} from "../../../../../runtime/network/foreign_firewalls/mod.ts";
import type { DockerContainer } from "../../../apps/docker_engine/engine.ts";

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
  /** Ports that rules for Docker close to the internet, and that the cluster keeps closed. */
  kept: (OpenedPort & { service: Service; hostPorts: string })[];
  /** Ports that rules for Docker close, and that the Compose files declare public. */
  opened: OpenedPort[];
  /** Ports that rules for Docker close, and that the cluster cannot close: shared ones, or for the LAN. */
  unkeepable: OpenedPort[];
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
 * IPv4 address of a workload, and is absent if the services will run on other machines.
 */
export function visitorChanges(
  services: readonly Service[],
  { containers, ...machine }: {
    workload?: string;
    containers: readonly DockerContainer[];
    firewall: Firewall;
    interfaces: Site["interfaces"];
  },
): VisitorChanges {
  const forwardings = forwardingsOf(containers);
  const changes: VisitorChanges = { closed: [], kept: [], opened: [], unkeepable: [] };
  for (const service of services) {
    const template = service.template;
    // The cluster's proxy shares the ports 80 and 443 among all services. Count them as this project's ports
    // only if Docker published them for this project, for example for a Traefik container.
    const shared = Object.keys(httpPortsOf(template)).map(Number)
      .filter((port) => !template.ownPorts.includes(port))
      .flatMap((port) =>
        forwardings.find(({ hostPort, protocol }) => hostPort === port && protocol === "tcp") ?? []
      )
      .map(({ hostPort, containerPort }): PublishedMapping => ({ ...tcpPort(hostPort), containerPort }));
    for (const ports of [...exclusivePorts(template), ...shared]) {
      const { protocol, hostPort: port, count } = ports;
      const forwarding = forwardings.find((each) => each.protocol === protocol && each.hostPort === port);
      const link = forwarding && linkOf(forwarding.container, machine.interfaces);
      const { closed, opened } = comparePublishedPort(
        { ...ports, port, lastPort: port + count - 1, link },
        machine,
      );
      const hostPorts = hostPortsText(ports);
      changes.closed.push(...closed);
      for (const each of opened) {
        if (template.publicPorts.includes(hostPorts)) changes.opened.push(each);
        else if (each.origin === "lan" || shared.includes(ports)) changes.unkeepable.push(each);
        else changes.kept.push({ ...each, service, hostPorts });
      }
    }
  }
  return changes;
}

/**
 * Returns the plan's lines about published ports that close or open. Lines that begin with `!` need consent.
 */
export function visitorLines({ closed, kept, opened }: VisitorChanges): string[] {
  const closedPorts = closed.map((block) => ({ ...block, origin: block.need as OpenedPort["origin"] }));
  return [
    ...sentences(closedPorts, "will be closed").map((text) => `! ${text}`),
    ...adviceFor(closed).flatMap(({ where, rest, commands }) => [
      `  Workloads are subject to ${where}, which Docker's published ports bypass.`,
      `  To keep them open, first run this as root${rest && `, and ${rest}`}:`,
      ...commands.map((command) => `    ${command}`),
    ]),
    ...sentences(kept, "stays closed").map((text) => `! ${text}, on all nodes and without exceptions`),
    ...kept.length === 0 ? [] : [
      "  The firewall drops these visitors with rules for Docker, such as in DOCKER-USER. To admit some public addresses, first put such rules into the input chain.",
    ],
    ...sentences(opened, "is declared public, and may become open").map((text) => `! ${text}`),
  ];
}

/** Returns why a migration must be rejected because it would open a port; undefined if it would not. */
export function openingProblem({ unkeepable }: VisitorChanges): string | undefined {
  if (unkeepable.length === 0) return undefined;
  return `${sentences(unkeepable, "would become open").join(", and ")}. ` +
    "The firewall drops these visitors only with rules for Docker, such as in DOCKER-USER, which do not reliably apply to workloads. " +
    'First drop them in the input chain, publish the port only on loopback ("127.0.0.1:8080:80"), or remove those rules';
}

function sentences(changes: readonly OpenedPort[], state: string): string[] {
  return Array.from(Map.groupBy(changes, portsText), ([ports, group]) => {
    const origins = new Set(group.map(({ origin }) => ORIGINS[origin]));
    return `${ports} ${state} to visitors from ${[...origins].join(" and ")}`;
  });
}

/** Returns a text such as `TCP port 80`. */
export function portsText({ protocol, port, lastPort }: Omit<OpenedPort, "origin">): string {
  return `${protocol.toUpperCase()} ${lastPort > port ? `ports ${port}-${lastPort}` : `port ${port}`}`;
}
