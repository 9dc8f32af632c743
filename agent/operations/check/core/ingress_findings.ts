import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { FITNESS, holderAmong } from "../../../network/ingress/core/election.ts";
import {
  candidatesFor,
  COMMAND,
  type IngressNode,
  parseIngress,
  subjectsOf,
} from "../../../network/ingress/core/published.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import type { Finding } from "./finding.ts";
import { type NodeInfo, type Snapshot, someOf } from "./snapshot.ts";

const ROUTER_PROBLEMS = {
  none: {
    reason: "this LAN has no default route, so clients behind the router would get no answer",
    remedy: "restore the default route there",
  },
  silent: {
    reason: "the router does not answer",
    remedy: "repair the router or the link to it, or correct the default route",
  },
};

/** The addresses in a domain's A and AAAA records. */
export interface DomainAddresses {
  domain: string;
  ipv4: readonly string[];
  ipv6: readonly string[];
}

/**
 * Returns findings about how outside traffic reaches the cluster. They cover each floating IP address, the
 * operator's command that redirects traffic after a failover (the ingress command), and the domains that
 * depend on a single machine.
 */
export function ingressFindings(
  { nodes }: Pick<Snapshot, "nodes">,
  domains: readonly DomainAddresses[],
): Finding[] {
  const members = [...nodes.values()].filter(({ life }) => life !== "revoked");
  const entries = ingressNodes(members);
  // Consider only the floating addresses and ingress commands that live nodes have configured. One that only
  // unreachable nodes have may be obsolete.
  const subjects = subjectsOf(entries.filter(({ isLive }) => isLive));
  const isAlone = members.length === 1;
  return [
    ...subjects.map((subject) => electionFinding(subject, { entries, isAlone })),
    ...subjects.flatMap((subject) => reachFindings(subject, { entries, nodes })),
    ...isAlone ? [] : domains.flatMap((domain) => domainFindings(domain, { members, entries })),
  ];
}

/** Returns the nodes that have a floating address or an ingress command. */
export function ingressNodes(members: readonly NodeInfo[]): IngressNode[] {
  return members.flatMap(({ id, name, life, tags }): IngressNode | [] => {
    const published = parseIngress(tags[TAG.entry]);
    return published === undefined ? [] : { ...published, id, name, isSelf: false, isLive: life === "live" };
  });
}

function electionFinding(
  subject: string,
  { entries, isAlone }: { entries: IngressNode[]; isAlone: boolean },
): Finding {
  const all = candidatesFor(subject, entries);
  const live = all.filter(({ isLive }) => isLive);
  const holder = holderAmong(live);
  const isCommand = subject === COMMAND;
  const does = isCommand ? "runs" : "holds";
  const flag = isCommand ? ["--entry-command", "FILE"] : ["--floating-address", subject];
  const line = { topic: "entry", subject } as const;
  const state = `${holder?.name ?? "no node"} ${does} it`;
  const failing = live.filter(({ problem }) => problem !== undefined);
  const keeper = all.find(({ id }) => live.some(({ keptBy }) => keptBy === id));
  if (holder === undefined && keeper !== undefined) {
    return { ...line, status: "ok", text: `${keeper.name} keeps it while its agent restarts`, remedy: "" };
  }
  if (failing.length > 0 || holder === undefined) {
    const reasons = Array.from(
      Map.groupBy(failing, ({ problem }) => problem),
      ([problem, nodes]) => `; on ${someOf(nodes.map(({ name }) => name))}, ${problem}`,
    );
    return {
      ...line,
      status: holder === undefined || holder.problem !== undefined ? "critical" : "warning",
      text: state + reasons.slice(0, 3).join(""),
      remedy: failing.length === 0
        ? "start the nodes that are down, because a node takes over only while it reaches a majority"
        : `correct ${isCommand ? "the program or its credentials" : "the cause"}; the agents keep trying`,
    };
  }
  const standby = live.filter((each) => each !== holder && each.fitness > FITNESS.unfit).map(({ name }) =>
    name
  );
  if (standby.length > 0) {
    return { ...line, status: "ok", text: `${state}; ${someOf(standby)} can take over`, remedy: "" };
  }
  if (isAlone) return { ...line, status: "ok", text: state, remedy: "" };
  const absent = all.filter((each) => each !== holder).map(({ name }) => name);
  return {
    ...line,
    status: "warning",
    isForecast: true,
    text: `${state}, and no other node can take over`,
    remedy: absent.length > 0
      ? `start or repair ${someOf(absent)}`
      : `run "${commandLine`hypercore install ${flag}`}" on the other nodes`,
  };
}

/** Returns a warning for each reason why nodes could not serve all clients of a floating address. */
function reachFindings(
  subject: string,
  { entries, nodes }: Pick<Snapshot, "nodes"> & { entries: IngressNode[] },
): Finding[] {
  const able = candidatesFor(subject, entries).filter(({ isLive, fitness }) =>
    isLive && fitness > FITNESS.unfit
  );
  const hasRouter = able.some(({ router }) => router === undefined);
  const problems = able.flatMap(({ name, router, unreached = [] }) => {
    if (router === "silent" || (router === "none" && hasRouter)) return { name, ...ROUTER_PROBLEMS[router] };
    // Ignore nodes that have failed, because the health check reports them separately.
    const missed = unreached.flatMap((id) => nodes.get(id) ?? []).filter(({ life }) => life === "live");
    if (missed.length === 0) return [];
    const reason = `clients would not reach the workloads of ${
      someOf(missed.map(({ name }) => name).sort())
    }`;
    return { name, reason, remedy: "repair the network between these nodes" };
  });
  return Array.from(Map.groupBy(problems, ({ reason }) => reason), ([reason, group]): Finding => ({
    topic: "entry",
    subject,
    status: "warning",
    aspect: "reach",
    text: `on ${someOf(group.map(({ name }) => name))}, ${reason}`,
    remedy: group[0].remedy,
  }));
}

function domainFindings(
  { domain, ipv4, ipv6 }: DomainAddresses,
  { members, entries }: { members: readonly NodeInfo[]; entries: readonly IngressNode[] },
): Finding[] {
  const runner = holderAmong(candidatesFor(COMMAND, entries));
  const floating = subjectsOf(entries);
  const line = { topic: "domain", subject: domain, isForecast: true } as const;
  for (const addresses of [ipv4, ipv6]) {
    const owners = addresses.map((address) =>
      members.filter(({ probe }) => probe?.addresses.includes(address))
    );
    const [only, ...more] = new Set(owners.flat());
    if (only === undefined || more.length > 0 || owners.some(({ length }) => length === 0)) continue;
    // Do not warn if the domain points to a floating address, which is checked separately. Do not warn either
    // if it points to the node that runs the ingress command, because that command updates the DNS records on
    // failover.
    if (addresses.some((address) => floating.includes(address)) || only.id === runner?.id) continue;
    const sameVersion = floating.filter((each) =>
      each !== COMMAND && each.includes(":") === (addresses === ipv6)
    );
    return [{
      ...line,
      status: "warning",
      text: `it resolves only to ${only.name} (${
        addresses.join(", ")
      }), so clients could not reach it if that machine died`,
      remedy: sameVersion.length > 0
        ? `point it at the floating address ${sameVersion[0]}`
        : "point it at a --floating-address or a load balancer, or let an --entry-command change its records",
    }];
  }
  return [];
}
