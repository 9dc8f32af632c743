/** What `hypercore check` says about the ports that owners have closed to public addresses. */

import { Closure, type PortAccess } from "../../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import type { Block } from "../../../../../runtime/network/foreign_firewalls/blocks.ts";
import { closureOf, DOCKER, mustClose } from "../../../../network/ports/access/decision.ts";
import { exclusivePorts, type HostPorts, hostPortsText, overlap } from "../../../../spec/ports.ts";
import type { Finding } from "../finding.ts";
import { type NodeInfo, type Snapshot, someOf, type WorkloadInfo } from "../snapshot.ts";

/** How long `check` warns of a port that the upgrade has closed, unless `up` confirms it, in milliseconds. */
export const UPGRADE_WARNING_MS = 30 * 86_400_000;

type Cluster = Pick<Snapshot, "nowMs" | "nodes" | "workloads" | "portAccess">;
/** Traffic that a firewall drops, or that a probe has lost. */
type Traffic = Pick<Block, "need" | "protocol" | "port">;

/** Host ports that one service or standalone workload uses exclusively. */
interface UsedPorts {
  ports: HostPorts;
  access?: PortAccess;
  workload: WorkloadInfo;
  /** The service's nodes whose firewalls now drop visitors from the internet. */
  closing: readonly NodeInfo[];
}

/**
 * Returns a function that reports whether a node drops traffic to a published port because the owner wants
 * that. `check` does not advise to open such a port.
 */
export function intendedDrops(cluster: Cluster): (node: NodeInfo, traffic: Traffic) => boolean {
  const used = usedPorts(cluster);
  const read = [...cluster.nodes.values()].filter(({ blocks }) => blocks !== undefined);
  return (node, { need, protocol, port }) => {
    if (!["published", "internet", "lan"].includes(need)) return false;
    return used.some(({ ports, access, closing }) => {
      if (!overlap(ports, { protocol: protocol as HostPorts["protocol"], hostPort: port, count: 1 })) {
        return false;
      }
      // A backend may close a public port, as long as visitors get in through some node.
      if (access?.isPublic) {
        return dropsVisitors(node, ports) && read.some((each) => !dropsVisitors(each, ports));
      }
      return closing.length > 0 || access !== undefined && closureOf(access) === Closure.ALL;
    });
  };
}

/** Returns a finding for each port that is closed to public addresses, or that only its service's node closes. */
export function closedPortFindings(cluster: Cluster): Finding[] {
  return usedPorts(cluster).flatMap((used) => {
    const { name, request: { replica } } = used.workload;
    const state = stateOf(used, cluster);
    if (state === undefined) return [];
    return {
      ...state,
      topic: "closed",
      subject: replica?.application ?? name,
      aspect: hostPortsText(used.ports),
    };
  });
}

function stateOf(
  { ports, access, workload: { request: { replica } }, closing }: UsedPorts,
  { nodes, nowMs }: Cluster,
): Pick<Finding, "status" | "text" | "remedy" | "isNote"> | undefined {
  if (access?.isPublic) return undefined;
  const port = `port ${hostPortsText(ports)}${replica ? ` of ${replica.service}` : ""}`;
  const deploy = replica ? 'run "hypercore up"' : "spawn the workload again";
  const declare = replica
    ? `set "x-hypercore: {public: true}" in the port's long syntax, and ${deploy}`
    : `${deploy} with --public`;
  const members = [...nodes.values()].filter(({ life }) => life !== "revoked");
  const closure = access === undefined ? Closure.NONE : closureOf(access);
  if (closing.length > 0 && closure !== Closure.ALL) {
    const others = members.length > 1 ? ", but other nodes may still serve it" : "";
    return {
      status: "warning",
      text: `the firewall of ${namesOf(closing)} closes ${port} to the internet${others}`,
      remedy: `to keep it closed on all nodes, ${deploy}; if visitors come through other nodes, ${declare}`,
    };
  }
  if (access === undefined || closure === Closure.NONE) return undefined;
  const clients = closure === Closure.IPV6 ? "public IPv6 addresses" : "public addresses";
  const closers = members.filter(({ id }) => !mustClose(access, id));
  const former = DOCKER in access.closedBy ? "the firewall's rules for Docker" : "a former node's firewall";
  const cause = `${closers.length > 0 ? `the firewall of ${namesOf(closers)}` : former} closed it`;
  const text = `${port} is closed to ${clients} on all nodes, because ${cause}`;
  const others = members.filter(({ id }) => mustClose(access, id));
  if (access.upgradedAtMs > 0 && nowMs < access.upgradedAtMs + UPGRADE_WARNING_MS && others.length > 0) {
    return {
      status: "warning",
      text: `${text}; before the upgrade, visitors could reach it through ${namesOf(others)}`,
      remedy: `if visitors need it, ${declare}; otherwise ${deploy} to confirm that it is closed`,
    };
  }
  // A single node behaves as its firewall says, but the owner may not know that the firewall applies.
  const change = closers.length > 0
    ? `after a change of that firewall, ${deploy}`
    : `if visitors need it, ${declare}`;
  return { status: "ok", isNote: closure === Closure.ALL, text: `${text}; ${change}`, remedy: "" };
}

function usedPorts({ nodes, workloads, portAccess = [] }: Cluster): UsedPorts[] {
  const records = new Map(portAccess.map((access) => [access.hostPorts, access]));
  const users = workloads.flatMap((workload) =>
    exclusivePorts(workload.request).map((ports) => ({ ports, workload }))
  );
  return Array.from(Map.groupBy(users, ({ ports }) => hostPortsText(ports)), ([text, group]) => {
    const [{ ports, workload }] = group;
    const hosts = new Set(group.flatMap(({ workload: { nodeId = "" } }) => nodes.get(nodeId) ?? []));
    const closing = [...hosts].filter((node) => dropsVisitors(node, ports));
    return { ports, workload, access: records.get(text), closing };
  });
}

function dropsVisitors({ blocks = [] }: NodeInfo, { protocol, hostPort }: HostPorts): boolean {
  return blocks.some((block) =>
    block.protocol === protocol && block.port === hostPort &&
    (block.need === "internet" || block.need === "published" && block.certainty === "all")
  );
}

function namesOf(nodes: readonly NodeInfo[]): string {
  return someOf(nodes.map(({ name }) => name));
}
