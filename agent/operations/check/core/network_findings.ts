/**
 * What `hypercore check` says about the network: the probes that have failed, and the firewalls that explain them.
 *
 * @module
 */
import { adviceFor } from "../../../../runtime/network/foreign_firewalls/advice.ts";
import type { Block } from "../../../../runtime/network/foreign_firewalls/blocks.ts";
import { isForVisitors } from "../../../../runtime/network/foreign_firewalls/visitors.ts";
import { MIRROR_PORTS } from "../../../../runtime/mirror/requirements.ts";
import { NAME_SERVER_PORT } from "../../../../runtime/lib/hosts.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import { explained, type Finding } from "./finding.ts";
import { intendedDrops } from "./ports/closed_ports.ts";
import { type NodeInfo, nodeName, type Snapshot, someOf } from "./snapshot.ts";

/**
 * The kinds of network traffic without which services go down. A failed probe of one of these kinds is
 * reported as critical.
 */
const CRITICAL = ["names", "services", "remote", "proxy", "forwarding", "tunnel"];
/** Number of ports that every node probes on its peers. */
const PORTS_PER_PEER = 3;
const OTHER_FILTERS = `look for other programs that filter or route its packets, and see its agent's log`;
/**
 * First part of the remedy for a published port that a firewall blocks. It tells users how to silence the
 * finding if the block is intended: ports that are published on a single address are not checked against the
 * firewall.
 */
const IF_INTENDED = 'if that is intended, publish the port on one address ("ADDRESS:8080:80"); otherwise ';

/**
 * A network probe that got no response. `from` is the node that sent it, and `to` the node that it was sent
 * to. They are the same node if the probe tested that node's own network, or its access to the outside.
 */
export interface Failure {
  need: string;
  from: NodeInfo;
  to: NodeInfo;
  protocol: string;
  port: number;
  hosts?: readonly string[];
}

/** A firewall rule that blocks needed traffic, together with the node that has the rule. */
type Cause = readonly [NodeInfo, Block];

/**
 * Returns the check results about the network, which have the topics `port`, `tunnel`, `network` and
 * `firewall`.
 */
export function networkFindings(snapshot: Snapshot): Finding[] {
  const nodes = [...snapshot.nodes.values()];
  const isIntended = intendedDrops(snapshot);
  const all = failuresOf(snapshot).filter((failure) => !isIntended(failure.to, failure));
  const causes = new Map(all.map((failure) => [failure, causesOf(failure)]));
  const dead = deadNodes(all);
  const failures = all.filter((failure) =>
    !dead.has(failure.to) || causes.get(failure)!.some(([, { certainty }]) => certainty !== "possible")
  );
  const blamed = new Set(failures.flatMap((failure) => causes.get(failure)!.map(([, block]) => block)));
  const alike = Map.groupBy(failures, (failure) => {
    const { need, from, to, protocol, port } = failure;
    if (need === "tunnel" || need === "remote") return `${need} ${from.id} ${port}`;
    return need === "names" || need === "mirrors"
      ? `${need} ${to.id}`
      : `${need} ${to.id} ${protocol} ${port}`;
  });
  return [
    ...nodes.flatMap((node) =>
      firewallFindings(
        node,
        (block) =>
          !isIntended(node, block) && (blamed.has(block) || isForVisitors(block) ||
            block.certainty === "all" && !isRefuted(block, node, nodes)),
      )
    ),
    ...alike.values().map((group) => failureFinding(group, group.flatMap((failure) => causes.get(failure)!))),
    ...nodes.flatMap((node) => tunnelFindings(snapshot, node)),
    ...nodes.flatMap(omissions),
  ];
}

/** Returns a finding if a node that responds could not send some of its network probes. */
function omissions({ name: subject, probe, packets }: NodeInfo): Finding[] {
  const line = { topic: "network", subject } as const;
  if (probe !== undefined && packets?.failure !== undefined) {
    return [{
      ...line,
      status: "warning",
      ...explained("its network could not be tested", packets.failure),
      remedy: "find out whether the node is overloaded, and run the check again",
    }];
  }
  const text = `its container network was not tested: ${packets?.omission}`;
  return packets?.omission ? [{ ...line, status: "ok", text, remedy: "" }] : [];
}

/** Returns a finding for each of a node's firewalls that blocks traffic for which `matters` is true. */
export function firewallFindings(
  { name, blocks = [] }: NodeInfo,
  matters: (block: Block) => boolean,
): Finding[] {
  return adviceFor(blocks.filter(matters)).map(({ blocks, where, what, rest, commands }) => ({
    status: blocks.some(({ need }) => CRITICAL.includes(need)) ? "critical" : "warning",
    topic: "firewall",
    subject: name,
    text: `${where} ${
      blocks.every(({ certainty }) => certainty === "possible") ? "may drop" : "drops"
    } ${what}`,
    remedy: `${blocks.every(isForVisitors) ? IF_INTENDED : ""}run these commands as root on ${name}${
      rest && `, and ${rest}`
    }`,
    commands,
  }));
}

/** Returns the failed network connectivity probes of all nodes. */
export function failuresOf({ nodes }: Pick<Snapshot, "nodes">): Failure[] {
  return [...nodes.values()].flatMap((from) => {
    const { closedPorts = [], closedUdpPorts = [], tunnelPaths = [], tunnelFailure } = from.probe ?? {};
    const lines = [
      ...closedPorts.map((closed) => {
        const isHop = `${closed.port}` === nodes.get(closed.nodeId)?.tags[TAG.hopPort];
        return { ...closed, need: isHop ? "hop" : "gossip", protocol: "tcp" };
      }),
      ...closedUdpPorts.map((closed) => ({ ...closed, need: "gossip", protocol: "udp" })),
      ...tunnelPaths.filter(({ nodeId, status }) =>
        status === "silent" && !tunnelFailure && !nodes.get(nodeId)?.probe?.tunnelFailure
      ).map((path) => ({ ...path, need: "tunnel", protocol: "udp" })),
      ...from.packets?.results.filter(({ hasPassed }) => !hasPassed) ?? [],
    ];
    return lines.flatMap((line) => {
      const to = line.nodeId === "" ? from : nodes.get(line.nodeId);
      return to?.life === "live" ? { ...line, from, to } : [];
    });
  });
}

/**
 * Returns the nodes that responded to none of the network probes. They are probably dead, which gossip takes
 * some seconds to notice.
 */
function deadNodes(failures: readonly Failure[]): Set<NodeInfo> {
  const byNode = Map.groupBy(
    failures.filter(({ need }) => need === "gossip" || need === "hop"),
    ({ to }) => to,
  );
  const closed = (node: NodeInfo) =>
    new Set(byNode.get(node)?.map(({ protocol, port }) => protocol + port)).size;
  return new Set(
    failures.map(({ to }) => to).filter((node) =>
      node.probeFailure !== undefined && [0, PORTS_PER_PEER].includes(closed(node))
    ),
  );
}

/**
 * Returns the firewall rules that explain a failed probe. These are the rules that definitely block its
 * traffic or, if there are none, the rules that may block it.
 */
function causesOf({ need, from, to, protocol, port }: Failure): Cause[] {
  const fits = (block: Block) =>
    block.need === need
      ? block.port === 0 ||
        block.protocol === protocol && (!block.isServer && from !== to && need !== "mirrors" ||
          block.port <= port && port <= block.lastPort)
      : need === "published" && block.need === "forwarding" ||
        need === "forwarding" && block.need === "services";
  const of = (node: NodeInfo, isServer?: boolean) =>
    (node.blocks ?? []).filter((block) => fits(block) && block.isServer === (isServer ?? block.isServer))
      .map((block): Cause => [node, block]);
  // For a tunnel, consider the blocking firewall rules in both directions on both nodes, because a tunnel
  // needs both directions.
  const all = from === to || need === "tunnel"
    ? [...of(from), ...of(to)]
    : [...of(from, false), ...of(to, true)];
  const sure = all.filter(([, { certainty }]) => certainty !== "possible");
  return sure.length > 0 ? sure : all;
}

/**
 * Returns whether a suspected firewall block is a false alarm, because test packets of the same kind got
 * through.
 */
function isRefuted(
  { need, protocol, port, isServer, family }: Block,
  node: NodeInfo,
  nodes: readonly NodeInfo[],
): boolean {
  // A successful network probe cannot show that the firewall lets IPv6 through, because the probes use only
  // IPv4.
  if (family === "ip6") return false;
  const senders = isServer ? nodes.filter((each) => each !== node) : [node];
  return senders.some(({ packets }) =>
    packets?.results.some((result) =>
      result.hasPassed && result.need === need && result.protocol === protocol && need !== "outside" &&
      (!isServer || result.nodeId === node.id) && (need !== "published" || result.port === port)
    )
  );
}

/** Returns the health check's result for a group of similar failed probes. */
function failureFinding(group: readonly Failure[], causes: readonly Cause[]): Finding {
  const [{ need, from, to, protocol }] = group;
  const { topic, text, remedy } = symptomOf(group);
  const named = `apply the fix for the firewall of ${someOf(causes.map(([{ name }]) => name))}`;
  const isSure = causes.some(([, { certainty }]) => certainty !== "possible");
  return {
    status: CRITICAL.includes(need) ? "critical" : "warning",
    topic,
    subject: (need === "tunnel" || need === "remote" ? from : to).name,
    aspect: `${need} ${protocol}`,
    text,
    remedy: isSure ? named : causes.length > 0 ? `${named}; if that does not help, ${remedy}` : remedy,
  };
}

/**
 * Describes a group of failed network probes. The remedy is the one to suggest if no node's firewall explains
 * the failure.
 */
function symptomOf(group: readonly Failure[]): Pick<Finding, "topic" | "text" | "remedy"> {
  const [{ need, protocol, port, hosts = [] }] = group;
  const [senders, receivers] = (["from", "to"] as const).map((end) =>
    someOf(group.map((each) => each[end].name))
  );
  const inside = (text: string, remedy = OTHER_FILTERS) => ({ topic: "network" as const, text, remedy });
  const ports = need === "mirrors"
    ? `TCP ports ${MIRROR_PORTS.first}-${MIRROR_PORTS.last}`
    : `${protocol.toUpperCase()} port ${port}`;
  const remedy = betweenRemedy(group, ports);
  switch (need) {
    case "names":
      return inside(
        "its name server does not answer workloads",
        `see its agent's log, and what else uses port ${NAME_SERVER_PORT}`,
      );
    case "services":
      return inside("its workloads cannot reach each other");
    case "forwarding":
      return inside(`its workloads cannot reach the published ${ports}`);
    case "remote":
      return inside(`the tunnel works, but its workloads cannot reach those of ${receivers}`);
    case "outside":
      return inside(
        `it reaches the name server ${someOf(hosts)}, but its workloads do not reach the outside`,
      );
    case "resolver":
      return inside(
        `its workloads cannot resolve outside names: the name server ${someOf(hosts)} does not answer`,
        "allow UDP and TCP port 53 to it in the provider's firewall, or correct /etc/resolv.conf or --dns",
      );
    case "tunnel":
      return {
        topic: "tunnel",
        ...explained(`its workloads cannot reach those of ${receivers}`, `no answer on ${ports}`),
        remedy,
      };
    default:
      return {
        topic: "port",
        text: `its ${need === "published" ? "published " : ""}${ports} cannot be reached from ${senders}`,
        remedy,
      };
  }
}

function betweenRemedy(group: readonly Failure[], ports: string): string {
  const unread = group.flatMap(({ from, to }) => [from, to]).filter(({ blocks }) => blocks === undefined);
  if (unread.length === 0) {
    return `no firewall on the nodes drops these packets, so something between the nodes does: open ${ports} for all members in the provider's firewall`;
  }
  return `open ${ports} for all members in the provider's firewall and in that of ${
    someOf(unread.map(({ name }) => name))
  }, which could not be read from here; "hypercore check" there names the chain`;
}

/**
 * Returns the health check's results about a node's tunnels to other nodes, one for each distinct probe
 * result. Tunnels without any response are reported elsewhere.
 */
function tunnelFindings(snapshot: Snapshot, { name, probe }: NodeInfo): Finding[] {
  const line = { topic: "tunnel", subject: name } as const;
  if (probe?.tunnelFailure) {
    const remedy = "correct the cause; the agent keeps trying";
    return [{ ...line, status: "critical", text: probe.tunnelFailure, remedy }];
  }
  const paths = (probe?.tunnelPaths ?? []).filter(({ nodeId, status }) =>
    status !== "unknown" && status !== "silent" && !snapshot.nodes.get(nodeId)?.probe?.tunnelFailure
  );
  const alike = Map.groupBy(paths, ({ status, mtu, reason }) => `${status} ${mtu || reason}`);
  return Array.from(alike.values(), (all): Finding => {
    const [{ status, kind, mtu, reason }] = all;
    const names = someOf(all.map(({ nodeId }) => nodeName(snapshot, nodeId)));
    if (status === "up") {
      return { ...line, status: "ok", text: `its tunnel works: ${kind} to ${names}, MTU ${mtu}`, remedy: "" };
    }
    return {
      ...line,
      status: "critical",
      ...explained(`its workloads cannot reach those of ${names}`, reason),
      remedy: "give all nodes the same --tunnel, and each its own address and subnet",
    };
  });
}
