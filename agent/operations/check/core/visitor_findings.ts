import { isLoopback } from "../../../../runtime/lib/hosts.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { isPrivateAddress, SNAT_ADDRESS } from "../../../../runtime/access/private_address.ts";
import { isRoutable } from "../../../cluster/core/instances.ts";
import { holderAmong } from "../../../network/ingress/core/election.ts";
import { candidatesFor, COMMAND, subjectsOf } from "../../../network/ingress/core/published.ts";
import { isInGroup } from "../../../scheduling/moves/core/home_groups.ts";
import { isPortable } from "../../../spec/directories.ts";
import { type HostPorts, hostPortsOf, hostPortsText } from "../../../spec/ports.ts";
import { checkoutCommand } from "../../../spec/advice.ts";
import { ingressNodes } from "./ingress_findings.ts";
import type { Finding } from "./finding.ts";
import { ownerOf } from "./owner_findings.ts";
import { type NodeInfo, type Snapshot, someOf, type WorkloadInfo } from "./snapshot.ts";

const EFFECT = `all clients from the internet appear as ${SNAT_ADDRESS}`;

type Cluster = Pick<Snapshot, "nodes" | "workloads" | "homes">;

/**
 * A way for outside traffic to enter the cluster, and the node that currently receives that traffic. It is a
 * floating IP address, or the operator's ingress command ({@linkcode COMMAND}).
 */
interface Ingress {
  address: string;
  node: NodeInfo;
}

/**
 * A service or a standalone workload, together with the cluster state that is needed to check its published
 * ports.
 */
interface ServiceContext {
  name: string;
  /** The nodes on which the service runs. */
  hosts: readonly NodeInfo[];
  /** One of the service's replicas. */
  workload: WorkloadInfo;
  cluster: Cluster;
  live: readonly NodeInfo[];
  ways: readonly Ingress[];
}

/**
 * The part of a health check finding that describes one published port at which a service cannot see its
 * clients' addresses. `text` is appended to a prefix such as "at port 80, ".
 */
type Loss = Pick<Finding, "status" | "text" | "remedy" | "isForecast">;

/**
 * Returns findings for the published ports at which a service cannot see the real addresses of clients. The
 * finding is a warning if clients are known to arrive at an affected node. Otherwise it is only a note,
 * because it is unknown which nodes clients use. Also warns about ports that only one machine can open.
 */
export function visitorFindings(cluster: Cluster): Finding[] {
  const { nodes, workloads } = cluster;
  const live = [...nodes.values()].filter(({ life }) => life === "live");
  const entries = ingressNodes(live);
  const ways = subjectsOf(entries).flatMap((address) => {
    const holder = holderAmong(candidatesFor(address, entries));
    return holder === undefined ? [] : { address, node: nodes.get(holder.id)! };
  });
  const running = workloads.filter(({ nodeId = "", state }) =>
    nodes.get(nodeId)?.life === "live" && isRoutable(state)
  );
  return [...Map.groupBy(running, serviceName)].flatMap(([name, replicas]) => {
    const hosts = [...new Set(replicas.map(({ nodeId }) => nodes.get(nodeId!)!))];
    const { publish, ownPorts } = replicas[0].request;
    const scene = { name, hosts, workload: replicas[0], cluster, live, ways };
    const losses = [
      ...publish.filter(({ hostAddress }) => !isLoopback(hostAddress)).flatMap((given) => {
        const port = hostPortsOf(given);
        return [...given.proxyProtocol ? [] : lossesAt(port, scene), ...machineLosses(port, scene)]
          .map((loss) => ({ ...loss, port: hostPortsText(port) }));
      }),
      ...ownPorts.map((port) => ({
        ...remark(
          `${name} sees the HTTP proxy's private address, and the client's address in X-Forwarded-For`,
        ),
        port: `${port}`,
      })),
    ];
    return Array.from(Map.groupBy(losses, ({ text }) => text), ([text, group]): Finding => ({
      status: group[0].status,
      topic: "visitors",
      aspect: name,
      isForecast: group[0].isForecast,
      subject: ownerOf(replicas[0]).subject,
      text: `at port ${group.map(({ port }) => port).join(", ")}, ${text}`,
      remedy: group[0].remedy,
    }));
  });
}

function lossesAt(port: HostPorts, scene: ServiceContext): Loss[] {
  const { name, hosts, live } = scene;
  const ways = ingressesOf(port, scene);
  const hostNames = someOf(hosts.map((node) => node.name));
  const losses = ways.filter(({ node }) => !hosts.includes(node)).map(({ address, node }): Loss => ({
    status: "warning",
    text: `the service does not see the addresses of its clients, because ${node.name} ${
      address === COMMAND ? "runs the entry command" : `has ${address}`
    } and ${name} runs on ${hostNames}: ${EFFECT}`,
    remedy: `if that lasts, ${
      placementAdvice(scene, node)
    }, or publish the port on 127.0.0.1 if only the nodes need it`,
  }));
  const mayUseAnyNode = port.hostAddress === undefined && ways.every(({ address }) => address === COMMAND);
  if (losses.length === 0 && mayUseAnyNode && hosts.length < live.length) {
    losses.push(
      remark(
        `the service sees the addresses of clients only if they connect to ${hostNames}; on other nodes, ${EFFECT}`,
      ),
    );
  }
  return [...losses, ...ipv6Losses(port, { ...scene, ways })];
}

/**
 * Returns the home node to which a workload moves back after a failover, and the application that has this
 * home node. `isTied` says whether the workload, or one that must run together with it, cannot leave that
 * node.
 */
function homeOf({ request }: WorkloadInfo, { nodes, homes = [], workloads }: Cluster) {
  for (const { application, nodeId, isLost, groups, project } of homes) {
    const group = groups.find((each) => isInGroup(request, each));
    const node = nodes.get(nodeId);
    if (isLost || group === undefined || node === undefined) continue;
    const isTied = workloads.some((each) => isInGroup(each.request, group) && !isPortable(each.request));
    return { node, application, project, isTied };
  }
}

/**
 * Returns advice on how to get a service onto the node at which its clients arrive. Never advises a move away
 * from the home node, because that would disable failback and leave a managed directory without its files.
 */
function placementAdvice({ name, hosts, workload, cluster }: ServiceContext, target: NodeInfo): string {
  const home = homeOf(workload, cluster);
  const moveTo = (node: NodeInfo) => `run "${commandLine`hypercore move ${name} --to ${node.name}`}"`;
  if (home === undefined || home.node === target) return moveTo(target);
  if (!hosts.includes(home.node)) return `${moveTo(home.node)} once that node, its home node, is healthy`;
  return home.isTied
    ? `send its clients to ${home.node.name}, which it cannot leave`
    : `make ${target.name} its home node with ${
      checkoutCommand(home.application, home.project)
    } as root there`;
}

/**
 * Returns a result for the health check if the nodes that run a service must relay its IPv6 clients over
 * IPv4, which hides the clients' addresses.
 */
function ipv6Losses(port: HostPorts, { name, hosts, ways }: ServiceContext): Loss[] {
  const numbers = hostPortsText({ ...port, hostAddress: undefined });
  const relaying = hosts.filter(({ probe }) => probe?.ipv4OnlyPorts.includes(numbers));
  const text =
    `the service does not see the addresses of IPv6 clients, because ${name} is reached by IPv4: ${EFFECT}`;
  if (ways.some(({ address, node }) => address.includes(":") && relaying.includes(node))) {
    return [{ status: "warning", text, remedy: "let its server listen on [::] too" }];
  }
  const addresses = relaying.flatMap(({ probe }) => probe!.addresses);
  return addresses.some((address) => address.includes(":") && !isPrivateAddress(address))
    ? [remark(text)]
    : [];
}

/** Returns a warning if a port is published on an address that no other node would take over. */
function machineLosses({ hostAddress }: HostPorts, { name, live, ways }: ServiceContext): Loss[] {
  if (hostAddress === undefined || live.length === 1) return [];
  const node = soleOwner(hostAddress, live);
  if (node === undefined || ways.some(({ address }) => address === hostAddress)) return [];
  return [{
    status: "warning",
    isForecast: true,
    text: `${name} would be unreachable if ${node.name} died, because only that machine has this address`,
    remedy: "publish the port on a --floating-address, or without an address if all networks may reach it",
  }];
}

/**
 * Returns the node that has an address, if there is exactly one. Several machines can have the same address,
 * each on its own bridge.
 */
function soleOwner(address: string, live: readonly NodeInfo[]): NodeInfo | undefined {
  const owners = live.filter(({ probe }) => probe?.addresses.includes(address));
  return owners.length === 1 ? owners[0] : undefined;
}

/**
 * Returns the known ingresses of a published port, that is, the floating IP addresses or the operator's
 * ingress command through which clients reach it. Each includes the node to which it currently leads.
 */
function ingressesOf({ hostAddress }: HostPorts, { live, ways }: ServiceContext): readonly Ingress[] {
  if (hostAddress === undefined) return ways;
  const node = ways.find(({ address }) => address === hostAddress)?.node ?? soleOwner(hostAddress, live);
  return node === undefined ? [] : [{ address: hostAddress, node }];
}

function remark(text: string): Loss {
  return { status: "ok", text, remedy: "" };
}

function serviceName({ name, request: { replica } }: WorkloadInfo): string {
  return replica ? `${replica.application}/${replica.service}` : name;
}
