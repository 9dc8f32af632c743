/**
 * Adds the details of an {@linkcode Outage} to the findings that it causes: how many services a node's death
 * affects, and where each of them will run.
 *
 * @module
 */
import { withoutVolumes } from "../../../../runtime/lib/wording/repeats.ts";
import { adviseNodeLost } from "../../../spec/advice.ts";
import type { Finding } from "../core/finding.ts";
import type { DownNode, Outage, OutageEffect } from "../core/outage.ts";
import { someOf } from "../core/snapshot.ts";

/**
 * The possible effects of a node's outage on a service, worst first. Each entry has the effect's id, followed
 * by its wording for one service and for several.
 */
const OUTCOMES = [
  ["waits", "service is waiting for it", "services are waiting for it"],
  ["switches", "service is failing over", "services are failing over"],
  ["serves", "service keeps serving", "services keep serving"],
] as const;

/**
 * Extends the findings of the health check with a forecast of what happens next in an outage. A finding about
 * an unreachable node is rewritten to contain only information from `outage`.
 */
export function withOutage(findings: readonly Finding[], outage: Outage): Finding[] {
  const byOwner = Map.groupBy(outage.workloads, ({ application, name, outcome }) => {
    if (application === undefined) return `workload ${name}`;
    return `${outcome === "serves" ? "replicas" : "application"} ${application}`;
  });
  return findings.map((finding) => {
    const { topic, subject, isForecast } = finding;
    const node = topic === "unreachable" && outage.nodes.find(({ name }) => name === subject);
    if (node) return ofNode(finding, { node, outage });
    const outlooks = byOwner.get(`${topic} ${subject}`);
    return outlooks === undefined || isForecast ? finding : ofOwner(finding, outlooks);
  });
}

function ofNode(finding: Finding, { node, outage }: { node: DownNode; outage: Outage }): Finding {
  const services = servicesOf(outage.workloads.filter(({ nodeId }) => nodeId === node.id));
  const counts = OUTCOMES.flatMap(([outcome, one, several]) => {
    const { length } = services.filter((each) => each.outcome === outcome);
    return length === 0 ? [] : `${length} ${length === 1 ? one : several}`;
  });
  const failure = outage.lacksMajority ? "it cannot be reached from this node" : "it is down";
  const state = node.isStopped ? "its agent is stopped" : failure;
  const held = outage.volumes.filter(({ nodeId, isHeld }) => nodeId === node.id && isHeld);
  const data = held.length === 0
    ? ""
    : `; it was the primary node of the volumes ${someOf(held.map(({ volume }) => volume))}`;
  const remedyOf = (worst?: OutageEffect) =>
    `${adviceOf(node, { ...outage, worst })}. If ${node.name} is gone for good, ${adviseNodeLost(node.name)}`;
  return {
    ...finding,
    status: held.length > 0 ? "critical" : "warning",
    claim: state,
    text: `${state}${counts.length === 0 ? "" : `: ${counts.join(", ")}`}${data}`,
    remedy: remedyOf(services.at(0)),
    summary: { text: state, remedy: remedyOf() },
  };
}

function adviceOf(
  { name, isStopped }: DownNode,
  { lacksMajority, worst }: { lacksMajority: boolean; worst?: OutageEffect },
): string {
  if (isStopped) {
    return `start the agent on ${name}. Containers may still be running there, but nothing restarts or moves them`;
  }
  if (lacksMajority) {
    return `run "hypercore check" on another node, because this node may be the one that is cut off. Otherwise start or reconnect ${name}`;
  }
  if (worst?.outcome === "waits") {
    return `start or reconnect ${name}, because the waiting services cannot run without it`;
  }
  return worst?.outcome === "switches"
    ? `wait for the failover, which is automatic. Then start or reconnect ${name}`
    : `start or reconnect ${name}`;
}

/**
 * Extends a reported problem of an application or workload with what will happen next, such as a failover.
 * Replaces the original text if an unreachable node fully explains the problem.
 */
function ofOwner(finding: Finding, outlooks: readonly OutageEffect[]): Finding {
  const alike = Map.groupBy(servicesOf(outlooks), ({ text, volumes }) => withoutVolumes(text, volumes));
  const next = Array.from(
    alike,
    ([shared, like]) =>
      like.length === 1
        ? `${like[0].application === undefined ? "it" : like[0].name} is ${like[0].text}`
        : `each of ${someOf(like.map(({ name }) => name))} is ${shared}`,
  ).join("; ");
  if (!finding.cause?.startsWith("unreachable ")) return { ...finding, text: `${finding.text}; ${next}` };
  const doubt = finding.mayServe ? "it may be down; " : "";
  const who = finding.topic === "workload" ? "it" : "it has a service that";
  const text = `${who} is ${[...alike.keys()].join("; or ")}`;
  const summary = { text, remedy: (finding.summary ?? finding).remedy };
  return { ...finding, claim: undefined, text: doubt + next, summary };
}

/**
 * Returns one entry per service, taken from its worst-affected replica. The worst-affected services come
 * first.
 */
function servicesOf(outlooks: readonly OutageEffect[]): OutageEffect[] {
  const ordered = OUTCOMES.flatMap(([outcome]) => outlooks.filter((each) => each.outcome === outcome));
  const byService = Map.groupBy(ordered, ({ application, name }) => `${application}/${name}`);
  return Array.from(byService.values(), ([worst]) => worst);
}
