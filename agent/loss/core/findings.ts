import type { Finding as FindingMessage } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { majorityOf } from "../../volumes/core/register.ts";
import { type Fate, OUTCOMES } from "./forecast.ts";
import {
  durationText,
  isLiveVoter,
  nodeName,
  type Snapshot,
  someOf,
  type WorkloadFacts,
} from "./snapshot.ts";

/** Statuses of findings, the least severe first. */
export const STATUSES = ["ok", "warning", "critical"] as const;

/** A line of `hypercore check`; see the message `Finding`. */
export interface Finding extends Pick<FindingMessage, "topic" | "subject" | "text" | "remedy"> {
  status: typeof STATUSES[number];
  outcome?: Fate["outcome"] | "down";
  maxLossMs?: number;
}

const STATUS_OF = { serves: "ok", returns: "ok", waits: "warning", lost: "critical" } as const;
const LABELS = { serves: "keep serving", returns: "return", waits: "stay down", lost: "lose their data" };

/** Returns what happens if a node dies, from the fates that this causes. */
export function nodeFinding(name: string, fates: readonly Fate[]): Finding {
  const line = { topic: "node", subject: name };
  if (fates.length === 0) {
    return {
      ...line,
      status: "ok",
      outcome: "serves",
      text: "if it dies, no workload is affected",
      remedy: "",
    };
  }
  const parts = OUTCOMES.toReversed().flatMap((outcome) => {
    const having = fates.filter((fate) => fate.outcome === outcome);
    if (having.length === 0) return [];
    return `${LABELS[outcome]}: ${someOf(having.map(({ workload }) => workload.name))}${lossText(having)}`;
  });
  const worst = worstOf(fates);
  const [{ outcome, remedy, workload }] = worst;
  return {
    ...line,
    status: STATUS_OF[outcome],
    outcome,
    maxLossMs: maxLossOf(worst),
    text: `if it dies, these ${parts.join("; these ")}`,
    remedy: remedy === undefined ? "" : `${workload.name}: ${remedy}`,
  };
}

/** Returns the worst that one node's death causes to each application, and to each workload of `spawn`. */
export function ownerFindings(snapshot: Snapshot, fates: readonly Fate[]): Finding[] {
  const fatesOf = Map.groupBy(fates, ({ workload }) => workload);
  const byOwner = Map.groupBy(snapshot.workloads, (workload) => Object.values(ownerOf(workload)).join("/"));
  return Array.from(byOwner.values(), (workloads) => {
    const line = ownerOf(workloads[0]);
    const down = downOf(snapshot, workloads);
    if (down !== undefined) return { ...line, ...down };
    const worst = worstOf(workloads.flatMap((workload) => fatesOf.get(workload) ?? []));
    const { outcome = "serves", remedy = "" } = worst.at(0) ?? {};
    const text = outcome === "serves" ? "keeps serving if any one node dies" : fateText(snapshot, worst);
    return { ...line, status: STATUS_OF[outcome], outcome, maxLossMs: maxLossOf(worst), text, remedy };
  });
}

/** Orders findings by severity, the worst first, and then by topic and subject. */
export function compareFindings(a: Finding, b: Finding): number {
  return STATUSES.indexOf(b.status) - STATUSES.indexOf(a.status) || a.topic.localeCompare(b.topic) ||
    a.subject.localeCompare(b.subject);
}

/** Returns the application of a workload, or the workload itself if it has none. */
export function ownerOf({ name, request: { replica } }: WorkloadFacts): Pick<Finding, "topic" | "subject"> {
  return replica
    ? { topic: "application", subject: replica.application }
    : { topic: "workload", subject: name };
}

/** Reports the services of which no live node can run a replica. */
function downOf(
  snapshot: Snapshot,
  workloads: readonly WorkloadFacts[],
): Omit<Finding, "topic" | "subject"> | undefined {
  const isUp = (workload: WorkloadFacts) =>
    snapshot.nodes.get(workload.nodeId ?? "")?.life === "live" &&
    missingVoters(snapshot, workload).length === 0;
  const up = new Set(workloads.filter(isUp).map(shortName));
  const down = workloads.filter((workload) => !up.has(shortName(workload)));
  if (down.length === 0) return undefined;
  const homes = down.flatMap(({ nodeId, folderNodeId, volumes }) =>
    nodeId ?? folderNodeId ?? volumes.map(({ register }) => register.holder)
  ).concat(down.flatMap((workload) => missingVoters(snapshot, workload)))
    .filter((id) => snapshot.nodes.get(id)?.life !== "live").map((id) => nodeName(snapshot, id));
  const [home] = homes;
  return {
    status: "critical",
    outcome: "down",
    text: `down now: ${someOf(down.map(shortName))}${home === undefined ? "" : `, without ${someOf(homes)}`}`,
    remedy: home === undefined
      ? `see "hypercore events"`
      : `bring ${home} back; if it does not return, run "hypercore node lost ${home}"`,
  };
}

/** Returns the ids of the nodes for lack of whose votes the lease of a workload's volume ends. */
function missingVoters(snapshot: Snapshot, { volumes }: WorkloadFacts): string[] {
  return volumes.flatMap(({ register }) => {
    const away = register.voters.filter((voter) => !isLiveVoter(snapshot, voter));
    const hasLease = register.leaseMs === 0 || register.voters.length - away.length >= majorityOf(register);
    return hasLease ? [] : away.map(({ nodeId }) => nodeId);
  });
}

function fateText(snapshot: Snapshot, worst: readonly Fate[]): string {
  const [{ outcome, reason }] = worst;
  // The line gives one reason, which must be true for all that it names.
  const named = worst.filter((fate) => fate.reason === reason);
  const nodes = new Set(named.map(({ nodeId }) => nodeName(snapshot, nodeId)));
  const services = new Set(named.map(({ workload }) => shortName(workload)));
  const [who, s] = [someOf(services), services.size === 1 ? "s" : ""];
  const cause = `if ${nodes.size === 1 ? "" : "one of "}${someOf(nodes)} dies`;
  const others = worst.map(({ workload }) => shortName(workload)).filter((name) => !services.has(name));
  const why = `${reason}${others.length === 0 ? "" : `; also at risk: ${someOf(others)}`}`;
  if (outcome === "lost") return `${cause}, ${who} lose${s} data: ${why}`;
  if (outcome === "waits") return `${cause}, ${who} stay${s} down${lossText(named)}: ${why}`;
  const afterMs = named.reduce((most, { afterMs = 0 }) => Math.max(most, afterMs), 0);
  const after = afterMs === 0 ? "" : ` after ${durationText(afterMs)}`;
  return `${cause}, ${who} return${s} automatically${after}${lossText(named)}`;
}

function lossText(fates: readonly Fate[]): string {
  const ms = maxLossOf(fates);
  return ms === 0 ? "" : ` (a restore loses at most ${durationText(ms)})`;
}

function maxLossOf(fates: readonly Fate[]): number {
  return fates.reduce((most, { maxLossMs = 0 }) => Math.max(most, maxLossMs), 0);
}

function worstOf(fates: readonly Fate[]): Fate[] {
  const worst = OUTCOMES.findLast((outcome) => fates.some((fate) => fate.outcome === outcome));
  return fates.filter(({ outcome }) => outcome === worst);
}

function shortName({ name, request: { replica } }: WorkloadFacts): string {
  return replica?.service ?? name;
}
