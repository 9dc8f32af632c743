/**
 * Determines which connections from the services to this machine a migration from Docker would break. Does no
 * I/O.
 */

import { allowCommand } from "../../../../../agent/node/root_access.ts";
import {
  adviceFor,
  type Block,
  compareHostPort,
  type DockerLink,
  type Firewall,
} from "../../../../../runtime/network/foreign_firewalls/mod.ts";
import { portsText } from "./published_ports.ts";

/** Maximum number of ports that the plan lists for which no use was found. `--json` lists all of them. */
const MAX_LISTED_PORTS = 20;

/** A port of this machine that will still be served after the migration. */
export interface HostPort {
  protocol: string;
  port: number;
  /** The only address on which the port is open. If absent, the port is open on all addresses. */
  address?: string;
  /** The program or container that listens on the port; empty if unknown. */
  owner: string;
  /** Whether Docker forwards the port to a container. Such connections do not pass the firewall's input chain. */
  isForwarded: boolean;
}

/** Evidence that a service connects to this machine. */
export interface Use {
  /** The address or name to which the service connects. */
  host: string;
  /** The ports to which the service may connect; empty if unknown. */
  ports: readonly number[];
  /** Whether the ports to which the service connects (`ports`) are known for certain, rather than guessed. */
  isExact: boolean;
  /**
   * The service's setting or file in which the destination host was found. Absent if the connection was found
   * in the kernel's connection table.
   */
  place?: string;
  /**
   * Whether the service clearly intends to connect to this machine, as when an environment variable names the
   * machine. A mention in a file is weaker evidence, because the file may be a log that merely lists a
   * client.
   */
  isDeliberate: boolean;
}

/** A service that may connect to this machine, and that will run in its own network namespace. */
export interface Client {
  /** The service's name, as `APPLICATION/SERVICE`. */
  name: string;
  /** The bridge and address of the service's container in Docker. Absent if no container is running. */
  link?: DockerLink;
  uses: readonly Use[];
}

/** The ports, addresses and firewall of this machine, as they will be after the migration from Docker. */
export interface Machine {
  ports: readonly HostPort[];
  /** The ports that `node allow` has opened to workloads. */
  allowedPorts: readonly number[];
  /**
   * Addresses of this machine that the services can reach now, but that will no longer exist, such as
   * Docker's network gateways.
   */
  vanishingAddresses: readonly string[];
  firewall: Firewall;
  /** An IPv4 address that a workload of this node could have. */
  workload: string;
}

/** A connection from a Compose service to a port on the host machine. */
interface Connection {
  service: string;
  port: HostPort;
  place?: string;
}

/** What the services will no longer be able to reach on this machine after the migration. */
export interface HostLosses {
  /**
   * Connections from the services to this machine that will work after the migration only if the user opens
   * their ports with `node allow`.
   */
  disallowed: Connection[];
  /**
   * The firewall chains that would drop the services' connections to this machine, even after the user opens
   * the ports with `node allow`.
   */
  blocks: Block[];
  /** TCP ports that will become unreachable, but that no service appears to use. */
  unused: HostPort[];
  /** Service settings that contain an address of this machine, but no port on which anything listens. */
  unclear: (Use & { service: string })[];
  /** Service settings that contain an address which will no longer exist after the migration. */
  vanishing: (Use & { service: string })[];
}

/**
 * Compares what the services can reach on this machine in Docker with what they will reach after the
 * migration.
 */
export function hostLosses(clients: readonly Client[], machine: Machine): HostLosses {
  const { firewall, workload, allowedPorts, vanishingAddresses } = machine;
  const reachable = clients.flatMap(({ name: service, link, uses }) =>
    machine.ports.flatMap((port) => {
      const { isOpenInDocker, blocks } = port.isForwarded
        ? { isOpenInDocker: true, blocks: [] }
        : compareHostPort(port, { firewall, link, workload });
      const use = uses.find(({ ports }) => ports.includes(port.port));
      return isOpenInDocker ? { service, port, blocks, use } : [];
    })
  );
  const used = reachable.filter(({ use }) => use !== undefined);
  const isDisallowed = ({ port }: { port: HostPort }) => !allowedPorts.includes(port.port);
  const unused = reachable.filter(isDisallowed).map(({ port }) => port)
    .filter(({ protocol, port }) => protocol === "tcp" && !used.some((each) => each.port.port === port));
  const uses = clients.flatMap(({ name, uses }) => uses.map((use) => ({ ...use, service: name })));
  const isServed = ({ ports }: Use) => machine.ports.some(({ port }) => ports.includes(port));
  const isUnclear = ({ service, host, isDeliberate, isExact }: typeof uses[number]) =>
    isDeliberate && !isExact &&
    !uses.some((use) => use.service === service && use.host === host && isServed(use));
  return {
    disallowed: distinct(used.filter(isDisallowed), ({ service, port }) => `${service} ${port.port}`)
      .map(({ service, port, use }) => ({ service, port, place: use!.place })),
    blocks: used.flatMap(({ blocks }) => blocks),
    unused: distinct(unused, ({ port }) => port).sort((a, b) => a.port - b.port),
    unclear: unused.length === 0 ? [] : uses.filter(isUnclear),
    vanishing: distinct(
      uses.filter((use) => vanishingAddresses.includes(use.host) && (use.isDeliberate || isServed(use))),
      ({ service, host }) => `${service} ${host}`,
    ),
  };
}

/**
 * Returns the plan's lines about lost connections to this machine. Lines that begin with `!` need consent.
 */
export function hostLossLines({ disallowed, blocks, unused, unclear, vanishing }: HostLosses): string[] {
  const entries = [...new Set(disallowed.map(({ port }) => port.port))].sort((a, b) => a - b).map((port) =>
    `port:${port}`
  );
  const listed = unused.slice(0, MAX_LISTED_PORTS).map(ownedPortText);
  if (unused.length > listed.length) listed.push(`${unused.length - listed.length} more`);
  return [
    ...disallowed.map(({ service, port, place }) =>
      `! ${service} will no longer reach this machine's port ${ownedPortText(port)}; ${evidenceText(place)}`
    ),
    ...entries.length === 0 ? [] : [
      "  To keep these connections, first open the ports to all workloads of this node:",
      `    ${allowCommand(...entries)}`,
    ],
    ...firewallLines(blocks),
    ...vanishing.flatMap(({ service, host, place }) => [
      `! ${service} will no longer reach ${host}, which is an address of one of Docker's networks; ${
        evidenceText(place)
      }`,
      "  To keep the connection, first change that address to this machine's address in the LAN.",
    ]),
    ...unclear.map(({ service, host, place }) =>
      `! ${service} may need one of the following ports, because ${place} refers to this machine as ${host}`
    ),
    ...unused.length === 0 ? [] : [
      `The services will no longer reach these ports of this machine: ${listed.join(", ")}.`,
      `  ${
        unclear.length === 0 ? "No use of them was found. " : ""
      }To keep one, run: sudo hypercore node allow port:NUMBER`,
    ],
  ];
}

/**
 * Returns lines that name each firewall chain, the connections that it will drop, and the commands that allow
 * them.
 */
function firewallLines(blocks: readonly Block[]): string[] {
  return adviceFor(blocks).flatMap(({ blocks, where, rest, commands }) => [
    `! ${where} will drop the services' connections to this machine's ${
      [...new Set(blocks.map(portsText))].join(", ")
    }`,
    `  To keep these connections, first run this as root${rest && `, and ${rest}`}:`,
    ...commands.map((command) => `    ${command}`),
  ]);
}

function ownedPortText({ port, owner }: HostPort): string {
  return owner === "" ? `${port}` : `${port} (${owner})`;
}

function evidenceText(place: string | undefined): string {
  return place === undefined ? "the service has just connected there" : `see ${place}`;
}

/** Keeps the first item of each key. */
function distinct<T>(items: readonly T[], keyOf: (item: T) => unknown): T[] {
  return Array.from(Map.groupBy(items, keyOf).values(), ([first]) => first);
}
