/** Findings about what the failure of a node does, or would do, to applications and workloads. */

import { withoutVolumes } from "../../../../runtime/lib/wording/repeats.ts";
import { isMirrored } from "../../../storage/volumes/core/mirroring.ts";
import { majorityOf } from "../../../storage/volumes/core/register.ts";
import { adviseOnDiscarded } from "../../../storage/volumes/discarded_volumes.ts";
import { copiesAdvice } from "./copies_advice.ts";
import { explained, type Finding } from "./finding.ts";
import { OUTCOMES, type PredictedOutcome } from "./forecast.ts";
import { discardedNames, usedAmong } from "./lost_copies.ts";
import { durationText, isLiveVoter, nodeName, type Snapshot, someOf, type WorkloadInfo } from "./snapshot.ts";
import { restartAdvice } from "./node_findings.ts";

const STATUS_OF = { serves: "ok", returns: "ok", waits: "warning", lost: "critical" } as const;
const LABELS = {
  serves: "would keep serving",
  returns: "would restart automatically",
  waits: "would stay down",
  lost: "would lose their data",
};
const RISKS = {
  serves: "would keep serving if any one node died",
  returns: "would restart automatically if its node died",
  waits: "would stay down if a node died",
  lost: "would lose data if its node died",
};

/**
 * Returns the finding that says what would happen if a node died, given the predicted outcomes for the
 * affected workloads.
 */
export function nodeFinding(name: string, predictions: readonly PredictedOutcome[]): Finding {
  const line = { topic: "node", subject: name, isForecast: true } as const;
  if (predictions.length === 0) {
    return {
      ...line,
      status: "ok",
      outcome: "serves",
      text: "if it dies, no workload would be affected",
      remedy: "",
    };
  }
  const parts = OUTCOMES.toReversed().flatMap((outcome) => {
    const having = predictions.filter((predicted) => predicted.outcome === outcome);
    if (having.length === 0) return [];
    return `${LABELS[outcome]}: ${someOf(having.map(({ workload }) => workload.name))}${lossText(having)}`;
  });
  const worst = worstOf(predictions);
  const [{ outcome, remedy, workload }] = worst;
  return {
    ...line,
    status: statusOf(worst),
    outcome,
    maxLossMs: maxLossOf(worst),
    text: `if it dies, these ${parts.join("; these ")}`,
    remedy: remedy === undefined ? "" : `for ${workload.name}, ${remedy}`,
    blamed: blamedFor(worst),
  };
}

/**
 * Returns a finding for each application and standalone workload, with the worst outcome that a single node's
 * failure would cause.
 */
export function ownerFindings(snapshot: Snapshot, predictions: readonly PredictedOutcome[]): Finding[] {
  const predictedOutcomesOf = Map.groupBy(predictions, ({ workload }) => workload);
  return byOwner(snapshot).map((workloads) => {
    const line = ownerOf(workloads[0]);
    const down = downOf(snapshot, workloads);
    if (down !== undefined) return { ...line, ...down };
    const worst = worstOf(workloads.flatMap((workload) => predictedOutcomesOf.get(workload) ?? []));
    const { outcome = "serves", remedy: own } = worst.at(0) ?? {};
    const remedy = [copiesAdvice(snapshot, workloads), own].filter(Boolean).join("; or ");
    const text = outcome === "serves" ? RISKS.serves : outcomeText(snapshot, worst);
    const summary = { text: outcomeSummary(worst), remedy };
    const blamed = blamedFor(worst);
    return {
      ...line,
      status: statusOf(worst),
      outcome,
      maxLossMs: maxLossOf(worst),
      text,
      remedy,
      summary,
      blamed,
      isForecast: true,
    };
  });
}

/**
 * Returns findings for the applications and workloads that no live node can run now. These are those
 * {@linkcode ownerFindings} that describe the present, and not what a future failure would cause.
 */
export function strandedFindings(snapshot: Snapshot): Finding[] {
  return byOwner(snapshot).flatMap((workloads) => {
    const down = downOf(snapshot, workloads);
    return down === undefined ? [] : { ...ownerOf(workloads[0]), ...down };
  });
}

function byOwner({ workloads }: Snapshot): WorkloadInfo[][] {
  return [...Map.groupBy(workloads, (workload) => Object.values(ownerOf(workload)).join("/")).values()];
}

/** Returns the application of a workload, or the workload itself if it has none. */
export function ownerOf({ name, request: { replica } }: WorkloadInfo): Pick<Finding, "topic" | "subject"> {
  return replica
    ? { topic: "application", subject: replica.application }
    : { topic: "workload", subject: name };
}

/**
 * Returns a finding about the services that have no replica that can run on a live node; undefined if there
 * are none.
 */
function downOf(
  snapshot: Snapshot,
  workloads: readonly WorkloadInfo[],
): Omit<Finding, "topic" | "subject"> | undefined {
  const isUp = (workload: WorkloadInfo) =>
    snapshot.nodes.get(workload.nodeId ?? "")?.life === "live" &&
    missingVoters(snapshot, workload).length === 0;
  const up = new Set(workloads.filter(isUp).map(shortName));
  const down = workloads.filter((workload) => !up.has(shortName(workload)));
  if (down.length === 0) return undefined;
  const [lost] = down.flatMap((workload) => usedAmong(discardedNames(snapshot), workload));
  if (lost !== undefined) {
    const wording = explained(
      "down now",
      `${someOf(down.map(shortName))}, because the data of volume ${lost} is lost`,
    );
    return { status: "critical", outcome: "down", ...wording, remedy: adviseOnDiscarded(lost) };
  }
  const homes = down.flatMap(({ nodeId, directoryNodeId, volumes }) =>
    nodeId ?? directoryNodeId ?? volumes.map(({ register }) => register.holder)
  ).concat(down.flatMap((workload) => missingVoters(snapshot, workload)))
    .filter((id) => snapshot.nodes.get(id)?.life !== "live").map((id) => nodeName(snapshot, id));
  const [home] = homes;
  // Say "may be down" if all these workloads have mirrored volumes and were last seen running. If only their
  // node's agent has failed, they are still running.
  const mayServe = down.every(({ state }) => state.mirrored && state.status === "running");
  const verdict = mayServe ? "may be down" : "down now";
  const remedy = home === undefined ? `look for the cause with "hypercore events"` : restartAdvice(home);
  return {
    status: "critical",
    outcome: "down",
    ...explained(
      verdict,
      someOf(down.map(shortName)) + (home === undefined ? "" : `, waiting for ${someOf(homes)}`),
    ),
    remedy,
    summary: { text: mayServe ? "it may be down" : "it is down now", remedy },
    mayServe,
  };
}

/**
 * Returns the ids of the unreachable nodes that a workload's volume needs for a majority. Without that
 * majority, the volume's lease cannot be renewed, and the workload cannot run.
 */
export function missingVoters(snapshot: Snapshot, { volumes, state }: WorkloadInfo): string[] {
  return volumes.flatMap(({ register }) => {
    // A running workload with a mirrored volume can continue without a majority of the nodes. Its lease on
    // the volume is renewed as long as the mirrors acknowledge its heartbeat writes.
    if (isMirrored(register) && state.status === "running") return [];
    const away = register.voters.filter((voter) => !isLiveVoter(snapshot, voter));
    const hasLease = register.leaseMs === 0 || register.voters.length - away.length >= majorityOf(register);
    return hasLease ? [] : away.map(({ nodeId }) => nodeId);
  });
}

function outcomeText(snapshot: Snapshot, worst: readonly PredictedOutcome[]): string {
  const [{ outcome, reason, lacksFiles }] = worst;
  // The message gives only one reason, so name only the workloads to which that reason applies.
  const named = worst.filter((predicted) => predicted.reason === reason);
  const nodes = new Set(named.map(({ nodeId }) => nodeName(snapshot, nodeId)));
  const services = new Set(named.map(({ workload }) => shortName(workload)));
  const who = someOf(services);
  const cause = `if ${nodes.size === 1 ? "" : "one of "}${someOf(nodes)} dies`;
  const others = worst.map(({ workload }) => shortName(workload)).filter((name) => !services.has(name));
  const why = `${reason}${others.length === 0 ? "" : `; also at risk: ${someOf(others)}`}`;
  if (outcome === "lost") return `${cause}, ${who} would lose data: ${why}`;
  if (outcome === "waits") return `${cause}, ${who} would stay down${lossText(named)}: ${why}`;
  if (lacksFiles) return `${cause}, ${who} might restart without some files: ${why}`;
  if (reason !== undefined) return `${cause}, ${who} would restart only if a download succeeds: ${reason}`;
  return `${cause}, ${who} would restart automatically`;
}

/**
 * Describes what would happen to an application if a node failed. Unlike {@linkcode outcomeText}, the text
 * contains no names, so that it is the same for all applications with this predicted outcome.
 */
function outcomeSummary(worst: readonly PredictedOutcome[]): string {
  const { outcome = "serves", reason, workload } = worst.at(0) ?? {};
  const volumes = workload?.volumes.map(({ register }) => register.name) ?? [];
  const loss = maxLossOf(worst) > 0 ? " (restoring a backup would lose the later writes)" : "";
  const why = reason === undefined
    ? ""
    : `${outcome === "returns" ? ", but" : ":"} ${withoutVolumes(reason, volumes)}`;
  return `it ${RISKS[outcome]}${loss}${why}`;
}

/**
 * Returns the ids of the nodes that appear as a cause (`blamed`) in every one of these predicted outcomes.
 */
function blamedFor([first, ...others]: readonly PredictedOutcome[]): string[] {
  return first?.blamed?.filter((id) => others.every(({ blamed }) => blamed?.includes(id))) ?? [];
}

function lossText(predictions: readonly PredictedOutcome[]): string {
  const ms = maxLossOf(predictions);
  return ms === 0 ? "" : ` (restoring a backup loses at most ${durationText(ms)} of writes)`;
}

function maxLossOf(predictions: readonly PredictedOutcome[]): number {
  return predictions.reduce((most, { maxLossMs = 0 }) => Math.max(most, maxLossMs), 0);
}

/** Returns the predictions with the worst outcome. Predictions with a reason come first. */
function worstOf(predictions: readonly PredictedOutcome[]): PredictedOutcome[] {
  const worst = OUTCOMES.findLast((outcome) =>
    predictions.some((predicted) => predicted.outcome === outcome)
  );
  return predictions.filter(({ outcome }) => outcome === worst)
    .sort((a, b) => Number(a.reason === undefined) - Number(b.reason === undefined));
}

function statusOf(worst: readonly PredictedOutcome[]): Finding["status"] {
  const { outcome = "serves", reason } = worst.at(0) ?? {};
  return outcome === "returns" && reason !== undefined ? "warning" : STATUS_OF[outcome];
}

function shortName({ name, request: { replica } }: WorkloadInfo): string {
  return replica?.service ?? name;
}
