/**
 * Compares the network connections that work in Docker with those that will work after a migration. Changes
 * nothing. published_ports.ts checks incoming connections. host_ports.ts checks connections from the services
 * to this machine, using evidence from mentions.ts. externals.ts rejects external networks and volumes whose
 * settings would be lost.
 */

import { DEFAULT_SUBNET } from "../../../../../agent/cluster/subnets/core/ranges.ts";
import { subnetsInUse } from "../../../../../agent/cluster/subnets/own_subnet.ts";
import { belongsToNode } from "../../../../../agent/spec/host/system_paths.ts";
import { exclusivePorts, hostPortsText } from "../../../../../agent/spec/ports.ts";
import type { Service } from "../../../../../proto/gen/hypercore/v1/app_pb.ts";
import { NodeService } from "../../../../../proto/gen/hypercore/v1/node_pb.ts";
import { reasonOf } from "../../../../../runtime/lib/errors.ts";
import { ipv4Number, ipv4Text } from "../../../../../runtime/lib/ipv4.ts";
import {
  adviceFor,
  clusterPorts,
  type Firewall,
  readFirewall,
} from "../../../../../runtime/network/foreign_firewalls/mod.ts";
import { type MachinePorts, readMachinePorts } from "../../../../../runtime/network/probe/machine_ports.ts";
import { realPath } from "../../../../compose/external_access.ts";
import { CommandError } from "../../../../exit.ts";
import { formatLines, printable } from "../../../../output/mod.ts";
import { versionInfo } from "../../../../version.ts";
import type { Deployment } from "../../../apps/deployment/deployment.ts";
import { rootAccess } from "../../../apps/deployment/root.ts";
import type { Paragraph } from "../../../apps/deployment/question.ts";
import { containersOf } from "../choices.ts";
import type { DockerContainer, DockerNetwork, DockerState } from "../../../apps/docker_engine/engine.ts";
import { isLocalApi } from "../mod.ts";
import type { MigrationContext, MigrationPlan } from "../plan.ts";
import { type DockerProject, labelOf, nameOf } from "../../../apps/docker_engine/project.ts";
import {
  type Client,
  type HostLosses,
  hostLosses,
  hostLossLines,
  type HostPort,
  type Use,
} from "./host_ports.ts";
import { mentionsAt, mentionsIn, settingsOf } from "./mentions.ts";
import {
  forwardingsOf,
  linkOf,
  openingProblem,
  type VisitorChanges,
  visitorChanges,
  visitorLines,
} from "./published_ports.ts";

/** Offset of the first workload address in a node's subnet, after the network address and the gateway. */
const FIRST_WORKLOAD = 2;
const NO_FIREWALL: Firewall = { chains: [], nftablesConf: "" };

/**
 * Context of a command that migrates projects from Docker, including the state that the command found in
 * Docker.
 */
interface Migration extends Deployment {
  /** All Docker projects that the migration stops. */
  all: readonly DockerProject[];
  docker: DockerState;
  networks: readonly DockerNetwork[];
}

/**
 * Finds the network connections that would work differently after a migration from Docker. Returns them as a
 * paragraph for the confirmation prompt, and as an object for the `--json` result. Adds the ports that must
 * stay closed to each plan's `takeOver`, and throws {@linkcode CommandError} if a port cannot stay closed.
 */
export async function planReachability(
  plans: readonly MigrationContext[],
  migration: Migration,
): Promise<{ paragraph: Paragraph; json: object }> {
  const containers = migration.all.flatMap(({ containers }) => containers);
  const isLocal = isLocalApi(migration);
  const unread: string[] = [];
  const unknown = <T>(what: string, value: T) => (error: unknown) => {
    unread.push(`! ${what} could not be compared with Docker: ${reasonOf(error)}`);
    return value;
  };
  const machine = await readMachinePorts(new Set(containers.flatMap(addressesOf)))
    .catch(
      unknown("the connections to this machine", { addresses: [], listeners: [], flows: [] } as MachinePorts),
    );
  const services = plans.flatMap(({ move }) => activeServices(move));
  const firewall = await readFirewall().catch((error) => {
    if (!services.some(hasUndeclaredPort)) return unknown("the firewall", NO_FIREWALL)(error);
    throw new CommandError(
      `${migration.action}: a published port could become open, because the firewall's rules for Docker are unknown ` +
        `(${printable(reasonOf(error))}); run the command as root`,
      1,
      { cause: error },
    );
  });
  // If the user lacks permission to read the node's subnet, use the default subnet. That is harmless: the
  // subnet is needed only to evaluate firewall rules, which this user cannot read either.
  const { subnet } = await subnetsInUse({ dataDir: migration.options.dataDir }).catch(() => ({
    subnet: DEFAULT_SUBNET,
  }));
  const workload = ipv4Text(ipv4Number(subnet.split("/")[0]) + FIRST_WORKLOAD);
  const clients = [];
  for (const { move } of plans) {
    for (const service of activeServices(move).filter(hasOwnNetwork)) {
      clients.push(await clientOf(service, { move, machine }));
    }
  }
  const losses = hostLosses(clients, {
    // List the ports on this machine only if the workloads will run here. If they run on another machine,
    // they connect to this one like any remote client, so the rules for local workloads do not apply.
    ports: isLocal ? await remainingPorts(machine, migration) : [],
    allowedPorts: rootAccess(migration)?.allowedPorts() ?? [],
    vanishingAddresses: migration.networks
      .filter((network) => !isLocal || migration.all.some(({ name }) => name === labelOf(network, "project")))
      .flatMap(({ IPAM }) => IPAM.Config ?? []).flatMap(({ Gateway }) => Gateway ?? []),
    firewall: isLocal ? firewall : NO_FIREWALL,
    workload,
  });
  const visitors = visitorChanges(services, {
    containers,
    firewall,
    workload: isLocal ? workload : undefined,
    interfaces: machine.addresses,
  });
  const problem = openingProblem(visitors);
  if (problem !== undefined) throw new CommandError(`${migration.action}: ${problem}`);
  if (visitors.kept.length > 0) await requireSameVersion(migration);
  for (const { move } of plans) {
    const own = visitors.kept.filter(({ service }) => move.application.services.includes(service));
    move.takeOver.closedPorts = [...new Set(own.map(({ hostPorts }) => hostPorts))];
  }
  const lines = [...unread, ...visitorLines(visitors), ...hostLossLines(losses)];
  return {
    paragraph: {
      text: formatLines(lines),
      needsConsent: lines.some((line) => line.startsWith("!")),
      isOnce: true,
    },
    json: lines.length > 0 ? { reachability: reachabilityJson(visitors, losses) } : {},
  };
}

/** Throws if the agent may be too old to know which ports it must keep closed. */
async function requireSameVersion({ api, action }: Migration): Promise<void> {
  const agent = await api.client(NodeService).info({}).catch(api.failure(action));
  const { version } = versionInfo();
  if (agent.version === version) return;
  throw new CommandError(printable(
    `${action}: to keep ports closed, the agent needs this command's version ${version}, but it has ${agent.version}; first upgrade the older one`,
  ));
}

function reachabilityJson(
  { closed, kept, opened }: VisitorChanges,
  { disallowed, blocks, unused, vanishing }: HostLosses,
) {
  return {
    closedToVisitors: closed.map(({ protocol, port, lastPort, need }) => ({
      protocol,
      port,
      lastPort,
      origin: need,
    })),
    keptClosed: kept.map(({ protocol, port, lastPort }) => ({ protocol, port, lastPort })),
    openedToVisitors: opened,
    usedHostPorts: disallowed.map(({ service, port: { port }, place }) => ({ service, port, place })),
    otherHostPorts: unused.map(({ port }) => port),
    lostAddresses: vanishing.map(({ service, host, place }) => ({ service, address: host, place })),
    firewallCommands: adviceFor([...closed, ...blocks]).flatMap(({ commands }) => commands),
  };
}

function activeServices({ application }: MigrationPlan): Service[] {
  return application.services.filter(({ isDisabled }) => !isDisabled);
}

/** Whether a service has a port that other machines may reach, and that is not declared public. */
function hasUndeclaredPort({ template }: Service): boolean {
  return exclusivePorts(template).some((ports) => !template.publicPorts.includes(hostPortsText(ports)));
}

/** Whether the firewall rules for workloads will apply to a service's connections to this machine. */
function hasOwnNetwork({ template }: Service): boolean {
  return !["host", "none"].includes(template.networkMode) && !template.internal;
}

function addressesOf({ NetworkSettings }: DockerContainer): string[] {
  return Object.values(NetworkSettings?.Networks ?? {}).flatMap(({ IPAddress }) => IPAddress || []);
}

/**
 * Collects evidence that a service connects to this machine, from its settings, its files and the kernel's
 * connection table.
 */
async function clientOf(
  service: Service,
  { move, machine }: { move: MigrationPlan; machine: MachinePorts },
): Promise<Client> {
  const { extraHosts, mounts } = service.template;
  const containers = containersOf(service, move.project);
  const addresses = machine.addresses.map(({ address }) => address);
  const aliases = extraHosts.map((entry) => entry.split("="))
    .flatMap(([name, address]) => address === "host-gateway" || addresses.includes(address) ? name : []);
  const hosts = [...addresses, ...aliases];
  const uses: Use[] = mentionsIn(settingsOf(service), hosts).map((mention) => ({
    ...mention,
    isDeliberate: true,
  }));
  const paths = [
    ...containers.flatMap(({ Mounts }) => Mounts).map(({ Source }) => Source),
    ...mounts.flatMap(({ type, source }) => type === "bind" ? source : []),
  ].filter((path) => path !== "" && !belongsToNode(path));
  const volumes = move.copies.filter((copy) => copy.service === service).map(({ source }) =>
    source.Mountpoint
  );
  for (const path of new Set([...paths, ...volumes].map(realPath))) {
    uses.push(...(await mentionsAt(path, hosts)).map((mention) => ({ ...mention, isDeliberate: false })));
  }
  const sources = containers.flatMap(addressesOf);
  for (const { destination, port } of machine.flows.filter(({ source }) => sources.includes(source))) {
    uses.push({ host: destination, ports: [port], isExact: true, isDeliberate: true });
  }
  const [link] = containers.flatMap((container) => linkOf(container, machine.addresses) ?? []);
  return { name: `${move.application.name}/${service.name}`, link, uses };
}

/**
 * Returns the listening ports of other programs, and of the containers that stay in Docker. Excludes the
 * ports that the cluster itself serves, because workloads reach published ports without `node allow`.
 */
async function remainingPorts(
  { listeners }: MachinePorts,
  { all, docker, api, action }: Migration,
): Promise<HostPort[]> {
  const { gossipAddress } = await api.client(NodeService).info({}).catch(api.failure(action));
  const gossip = Number(gossipAddress.split(":").at(-1));
  const agent = listeners.find(({ port }) => port === gossip)?.program;
  const isOfNode = ({ port, program }: MachinePorts["listeners"][number]) =>
    (agent !== undefined && program === agent) ||
    clusterPorts({ gossip }).some((range) => range.port <= port && port <= range.lastPort);
  const stopping = all.flatMap(({ containers }) => containers);
  const forwardings = forwardingsOf(docker.containers);
  return listeners.filter((listener) => !isOfNode(listener)).flatMap(
    ({ protocol, port, address, program = "" }) => {
      const { container } =
        forwardings.find((each) => each.protocol === protocol && each.hostPort === port) ?? {};
      if (container === undefined) return { protocol, port, address, owner: program, isForwarded: false };
      const owner = `Docker's container ${nameOf(container)}`;
      return stopping.includes(container) ? [] : { protocol, port, address, owner, isForwarded: true };
    },
  );
}
