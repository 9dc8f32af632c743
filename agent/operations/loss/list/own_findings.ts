import type { Finding } from "../core/finding.ts";
import type { Outage, Owner } from "../core/outage.ts";
import { withOutage } from "./outage_findings.ts";

/** The part of a cluster that a reader may see, or has asked for. */
export interface Interest {
  covers(owner: Owner): boolean;
  /** Whether it includes the unreachable nodes that affect none of its workloads. */
  hasAllNodes: boolean;
}

/** Topics whose subject is an application, and that tell no more than `hypercore apps`. */
const OF_APPLICATIONS = ["application", "replicas", "rollout"];

/**
 * Returns the findings about what `interest` covers, and about unreachable nodes, worded as if there were no other workloads. Each other
 * topic is left out, so that a new one reaches no token with a scope by accident.
 */
export function ownFindings(
  findings: readonly Finding[],
  { outage, interest }: { outage: Outage; interest: Interest },
): Finding[] {
  const workloads = outage.workloads.filter(({ application, name }) =>
    interest.covers({
      topic: application === undefined ? "workload" : "application",
      subject: application ?? name,
    })
  );
  const volumes = outage.volumes.filter(({ owner }) => owner !== undefined && interest.covers(owner));
  const used = new Set([...workloads, ...volumes].map(({ nodeId }) => nodeId));
  const nodes = outage.nodes.filter(({ id }) => interest.hasAllNodes || used.has(id));
  const causes = new Set(nodes.map(({ name }) => `unreachable ${name}`));
  const short = new Set(volumes.map(({ volume }) => volume));
  const own = findings.filter(({ topic, subject, aspect }) => {
    if (OF_APPLICATIONS.includes(topic)) return interest.covers({ topic: "application", subject });
    if (topic === "workload") return interest.covers({ topic, subject });
    if (topic === "copies") return aspect === undefined && short.has(subject);
    return causes.has(`${topic} ${subject}`);
  }).map((each) => causes.has(each.cause ?? "") ? each : { ...each, cause: undefined });
  return withOutage(own, { ...outage, nodes, workloads, volumes });
}
