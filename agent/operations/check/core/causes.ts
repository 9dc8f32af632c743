/**
 * Identifies the findings that are only effects of a node's failure, so that the output can group them below
 * that failure.
 *
 * @module
 */
import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { copiesOf, minCopiesOf } from "../../../storage/volumes/core/mirroring.ts";
import type { Finding } from "./finding.ts";
import { missingVoters, ownerOf } from "./owner_findings.ts";
import { homeOf } from "./outage.ts";
import type { Snapshot, WorkloadInfo } from "./snapshot.ts";

/**
 * Topics of the check results that report a node's failure: a faulty component of the node, or the whole node
 * being unreachable. The more specific topic comes first.
 */
export const FAILURES = ["condition", "unreachable"];

/**
 * Returns a cluster's findings, with `cause` set on each finding that is the effect of a node's failure. A
 * finding that a failed node explains only in part gets no cause.
 */
export function withCauses(
  findings: readonly Finding[],
  { snapshot, applications }: { snapshot: Snapshot; applications: readonly AppState[] },
): Finding[] {
  const keys = new Set(findings.map(({ topic, subject }) => `${topic} ${subject}`));
  const failures = new Map(
    snapshot.nodes.values().flatMap(({ id, name }) => {
      const key = FAILURES.map((topic) => `${topic} ${name}`).find((each) => keys.has(each));
      return key === undefined ? [] : [[id, key] as const];
    }),
  );
  const fullDisks = fullDisksOf(findings, snapshot);
  if (failures.size + fullDisks.size === 0) return [...findings];
  const services = new Map(applications.map(({ name, services }) => [name, services]));
  const byOwner = Map.groupBy(snapshot.workloads, (each) => Object.values(ownerOf(each)).join(" "));
  const causesOfOutage = ({ topic, subject }: Finding) => {
    const own = byOwner.get(`${topic} ${subject}`) ?? [];
    const down = topic === "workload" ? [own] : (services.get(subject) ?? [])
      .filter(({ ready, replicas, stopped }) => ready === 0 && stopped < replicas)
      .map(({ workloadIds }) => own.filter(({ state }) => workloadIds.includes(state.id)));
    const causes = down.flatMap((replicas) =>
      replicas.length === 0
        ? undefined
        : replicas.map((each) => neededNodes(each, { snapshot, failures }).find((id) => failures.has(id)))
    );
    return causes.includes(undefined) ? [] : causes as string[];
  };
  const causesOfShortage = ({ subject }: Finding) => {
    const missing = (services.get(subject) ?? []).filter(({ ready }) => ready > 0).map((service) => {
      const ids = (byOwner.get(`application ${subject}`) ?? [])
        .filter(({ state }) => service.workloadIds.includes(state.id))
        .flatMap((each) => neededNodes(each, { snapshot, failures }).find((id) => failures.has(id)) ?? []);
      return { ids, isExplained: service.ready + service.stopped + ids.length >= service.replicas };
    });
    return missing.every(({ isExplained }) => isExplained) ? missing.flatMap(({ ids }) => ids) : [];
  };
  return findings.map((finding) => {
    const { topic, subject, outcome, status } = finding;
    const blamed = topic === "replicas" ? causesOfShortage(finding) : finding.blamed ?? [];
    const ids = status === "ok" ? [] : outcome === "down" ? causesOfOutage(finding) : blamed;
    const cause = ids.map((id) => fullDisks.get(id) ?? failures.get(id)).find((key) => key !== undefined);
    return cause === undefined || cause === `${topic} ${subject}` ? finding : { ...finding, cause };
  });
}

/**
 * Finds the live nodes whose only problem is a full disk. Maps each node's id to the topic and subject of the
 * check result that reports the full disk. The node's own fault report "disk" does not count as a further
 * problem, because a full disk causes it.
 */
function fullDisksOf(findings: readonly Finding[], { nodes }: Snapshot): Map<string, string> {
  const full = findings.filter(({ topic, status }) =>
    isOneOf(topic, ["disk", "inodes"]) && status === "critical"
  );
  const topics = new Map(full.map(({ topic, subject }) => [subject, topic]));
  return new Map(
    nodes.values()
      .filter(({ name, life, conditions = [] }) =>
        life === "live" && topics.has(name) && conditions.every((each) => each === "disk")
      )
      .map(({ id, name }) => [id, `${topics.get(name)} ${name}`]),
  );
}

/** Returns the ids of the nodes that a workload currently needs in order to serve. */
function neededNodes(
  workload: WorkloadInfo,
  { snapshot, failures }: { snapshot: Snapshot; failures: ReadonlyMap<string, string> },
): string[] {
  const mirrors = workload.volumes.flatMap(({ register }) => {
    const copies = copiesOf(register);
    const left = copies.filter((each) => each.isInSync && !failures.has(each.nodeId));
    // Whether the workload is blocked by a failed mirror. Its writes wait until that mirror is removed from
    // the volume's copies.
    const isWaiting = workload.state.stall !== undefined || left.length < minCopiesOf(register);
    return isWaiting ? copies.map(({ nodeId }) => nodeId) : [];
  });
  return [homeOf(workload), workload.formerNodeId, ...missingVoters(snapshot, workload), ...mirrors]
    .filter((id) => id !== undefined);
}
