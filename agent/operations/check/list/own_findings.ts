import type { Finding } from "../core/finding.ts";
import type { Outage, Owner } from "../core/outage.ts";
import { withOutage } from "./outage_findings.ts";

/**
 * Selects which applications, workloads and nodes appear in a health report: those that the API client may
 * see, or has asked about.
 */
export interface ReportFilter {
  covers(owner: Owner): boolean;
  /** Whether to include unreachable nodes that affect none of the selected workloads. */
  hasAllNodes: boolean;
}

/**
 * Topics of the health check's results that are about one application, and that reveal no more than
 * `hypercore apps` does.
 */
const OF_APPLICATIONS: readonly Finding["topic"][] = ["application", "replicas", "rollout"];

/**
 * Returns the part of the cluster's health report that a token with a limited scope may see: the problems of
 * the applications and workloads that `interest` selects, and of unreachable nodes. They are worded as if no
 * other workloads existed. All other topics are left out, so that a newly added topic cannot leak to such a
 * token by accident.
 */
export function ownFindings(
  findings: readonly Finding[],
  { outage, interest }: { outage: Outage; interest: ReportFilter },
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
