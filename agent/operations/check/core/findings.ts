import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { divergedFrom, divergedName } from "../../../../runtime/volumes/names.ts";
import type { Register } from "../../../storage/volumes/core/register.ts";
import { ageText } from "../../../../runtime/lib/wording/amounts.ts";
import { withoutVolumes } from "../../../../runtime/lib/wording/repeats.ts";
import { isMajority } from "../../../cluster/core/rank.ts";
import { isRefused } from "../../../cluster/core/tags.ts";
import { DEFAULT_BACKUPS } from "../../../spec/backup_plan.ts";
import {
  copiesOf,
  copyAlarm,
  divergence,
  isInFirstSync,
  isMirrored,
  minCopiesOf,
  mirrorProblem,
  mirrorState,
  mirrorWarnings,
} from "../../../storage/volumes/core/mirroring.ts";
import { majorityOf } from "../../../storage/volumes/core/register.ts";
import { adviseOnDiscarded } from "../../../storage/volumes/discarded_volumes.ts";
import { damagedBackups } from "./backup_damage.ts";
import { copiesAdvice } from "./copies_advice.ts";
import { type Finding, STATUSES } from "./finding.ts";
import { OUTCOMES, type PredictedOutcome } from "./forecast.ts";
import { diskFindings, limitFindings } from "./limit_findings.ts";
import { discardedNames, usedAmong } from "./lost_copies.ts";
import { networkFindings } from "./network_findings.ts";
import {
  backupCommand,
  backupTimes,
  durationText,
  isLiveVoter,
  isReplacedData,
  liveMirrors,
  type NodeInfo,
  nodeName,
  reachIn,
  type Snapshot,
  someOf,
  type WorkloadInfo,
} from "./snapshot.ts";
import { spareDecision, spareFindings } from "./spare_findings.ts";
import { adviseNodeLost } from "../../../spec/advice.ts";
import { conditionRemedy, conditionText } from "../../../cluster/core/liveness/conditions.ts";
import { UPGRADE_RESTIC } from "../../../storage/backups/restic_version.ts";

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
 * A node's clock is reported if it differs from the other nodes' clocks by more than this, in milliseconds.
 * Schedules, tokens and backup times depend on the clock.
 */
const MAX_CLOCK_OFFSET_MS = 2_000;
/** Number of backup intervals without a backup after which the backup counts as late. */
const LATE_INTERVALS = 2;

/**
 * Returns the finding that says what would happen if a node died, given the predicted outcomes for the
 * affected workloads.
 */
export function nodeFinding(name: string, predictions: readonly PredictedOutcome[]): Finding {
  const line = { topic: "node", subject: name, isForecast: true };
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

/** Orders findings by severity, the worst first, and then by topic and subject. */
export function compareFindings(a: Finding, b: Finding): number {
  return STATUSES.indexOf(b.status) - STATUSES.indexOf(a.status) || a.topic.localeCompare(b.topic) ||
    a.subject.localeCompare(b.subject);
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
    const text = `down now: ${someOf(down.map(shortName))}, because the data of volume ${lost} is lost`;
    return { status: "critical", outcome: "down", text, remedy: adviseOnDiscarded(lost) };
  }
  const homes = down.flatMap(({ nodeId, directoryNodeId, volumes }) =>
    nodeId ?? directoryNodeId ?? volumes.map(({ register }) => register.holder)
  ).concat(down.flatMap((workload) => missingVoters(snapshot, workload)))
    .filter((id) => snapshot.nodes.get(id)?.life !== "live").map((id) => nodeName(snapshot, id));
  const [home] = homes;
  // Say "may be down" if all these workloads have mirrored volumes and were last seen running. If only their
  // node's agent has failed, they are still running.
  const verdict = down.every(({ state }) => state.mirrored && state.status === "running")
    ? "may be down"
    : "down now";
  const remedy = home === undefined ? `look for the cause with "hypercore events"` : restartAdvice(home);
  return {
    status: "critical",
    outcome: "down",
    text: `${verdict}: ${someOf(down.map(shortName))}${
      home === undefined ? "" : `, waiting for ${someOf(homes)}`
    }`,
    remedy,
    summary: { text: verdict === "down now" ? "it is down now" : "it may be down", remedy },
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
  const { outcome = "serves", reason } = worst.at(0) ?? {};
  const loss = maxLossOf(worst) > 0 ? " (restoring a backup would lose the later writes)" : "";
  const why = reason === undefined
    ? ""
    : `${outcome === "returns" ? ", but" : ":"} ${withoutVolumes(reason)}`;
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

/**
 * Returns the problems that need an operator's attention now. Excludes the effects of a node's failure on
 * workloads.
 */
export function problemsOf(snapshot: Snapshot): Finding[] {
  const live = [...snapshot.nodes.values()].filter(({ life }) => life === "live");
  return [
    ...majority(snapshot),
    ...snapshot.nodes.values().flatMap(conditionFindings),
    ...unreachableNodes(snapshot),
    ...revokedNodes(snapshot),
    ...live.flatMap(ownProblems),
    ...diskFindings(snapshot),
    ...limitFindings(live),
    ...clocks(live),
    ...versions(live),
    ...networkFindings(snapshot),
    ...lateBackups(snapshot),
    ...damagedBackups(snapshot),
    ...lateOffsite(snapshot),
    ...volumeProblems(snapshot),
    ...spareFindings(snapshot),
  ];
}

function majority({ headcount, nodes }: Snapshot): Finding[] {
  const { alive, known } = headcount;
  const survivesFailure = (members: number) => isMajority({ alive: alive - 1, known: members });
  const isEndangered = survivesFailure(alive) && !survivesFailure(known);
  const isLost = !isMajority(headcount);
  if (!isLost && !isEndangered) return [];
  const reach = `this node reaches only ${alive} of ${known} nodes`;
  const unreachable = [...nodes.values()].filter(({ life }) => life === "unreachable");
  return [{
    status: isLost ? "critical" : "warning",
    topic: "majority",
    isForecast: !isLost,
    subject: "cluster",
    text: isLost
      ? `it has no majority: ${reach}, so failovers and scheduled jobs are paused`
      : `if another node dies, failovers and scheduled jobs would stop for lack of a majority: ${reach}`,
    remedy: `start or reconnect the other nodes. For each node that is gone for good, ${adviseNodeLost()}`,
    blamed: isLost ? [] : unreachable.map(({ id }) => id),
  }];
}

function unreachableNodes({ nodes, volumes, workloads }: Snapshot): Finding[] {
  const held = Map.groupBy(volumes, ({ register }) => register.holder);
  const used = new Set(workloads.map(({ nodeId }) => nodeId));
  return [...nodes.values()].flatMap(({ id, name, life, conditions }): Finding[] => {
    // Skip a node that is unreachable only because of a bad network link. It is alive, and a separate finding
    // about its link has a better remedy.
    if (conditions?.includes("network")) return [];
    const names = held.get(id)?.map(({ register }) => register.name) ?? [];
    if (life === "live" || (life === "revoked" && names.length === 0 && !used.has(id))) return [];
    const state = {
      unreachable: "it is unreachable",
      left: "its agent is stopped",
      revoked: "it was revoked",
    };
    const remedy = life === "revoked" ? adviseNodeLost(name) : restartAdvice(name);
    return [{
      status: names.length > 0 ? "critical" : "warning",
      topic: "unreachable",
      subject: name,
      text: state[life] + (names.length > 0 ? `, and has the volumes ${someOf(names)}` : ""),
      remedy,
      summary: { text: state[life], remedy },
      blamed: [id],
    }];
  });
}

function restartAdvice(node: string): string {
  return `start or reconnect ${node}. If ${node} is gone for good, ${adviseNodeLost(node)}`;
}

/**
 * Returns a note for each revoked node that no volume or workload still depends on, unless a new member has
 * taken the node's name.
 */
function revokedNodes({ nodes, volumes, workloads }: Snapshot): Finding[] {
  const needed = new Set([
    ...volumes.map(({ register }) => register.holder),
    ...workloads.map(({ nodeId }) => nodeId),
  ]);
  const namesakes = Map.groupBy(nodes.values(), ({ name }) => name);
  return [...namesakes].filter(([, same]) =>
    same.every(({ id, life }) => life === "revoked" && !needed.has(id))
  )
    .map(([subject]) => ({
      status: "ok",
      isNote: true,
      topic: "revoked",
      subject,
      text: "it was declared lost or removed, and is no longer a member",
      remedy: "",
    }));
}

function conditionFindings({ id, name: subject, conditions = [] }: NodeInfo): Finding[] {
  const text = conditionText(conditions);
  if (text === undefined) return [];
  return [{
    status: "critical",
    topic: "condition",
    subject,
    text,
    remedy: conditionRemedy(conditions),
    blamed: [id],
  }];
}

function ownProblems({ id, name: subject, tags, conditions, probe, probeFailure }: NodeInfo): Finding[] {
  if (isRefused({ tags })) {
    const text =
      "its agent has an incompatible version: no application can be deployed or changed while that agent runs";
    const remedy = "stop that agent, and give all nodes the same version";
    return [{ status: "critical", topic: "version", subject, text, remedy }];
  }
  const found: Finding[] = [];
  if (probeFailure !== undefined) {
    const remedy =
      `make sure that the agent on ${subject} is running, read its log, and open its cluster port for TCP`;
    found.push({
      status: "warning",
      topic: "port",
      subject,
      text: `it does not respond: ${probeFailure}`,
      remedy,
      blamed: [id],
    });
  }
  if (probe === undefined) return found;
  if (probe.refusal !== "") {
    const remedy = `see "hypercore node info" on ${subject}`;
    // Record this node as the cause of the problem, unless its only fault is a bad network link. A bad link
    // cannot be why the node refuses new workloads.
    const blamed = conditions?.join() === "network" ? [] : [id];
    const text = `it accepts no new workloads: ${probe.refusal.replace(/^Cannot [^:]+: /, "")}`;
    found.push({ status: "critical", topic: "runtime", subject, text, remedy, blamed });
  } else if (probe.trialFailure !== "") {
    found.push({ status: "critical", topic: "runtime", subject, text: probe.trialFailure, remedy: "" });
  }
  if (probe.oldRestic !== "") {
    const text = `its restic ${probe.oldRestic} is too old for backups`;
    found.push({ status: "warning", topic: "backup", subject, text, remedy: UPGRADE_RESTIC });
  }
  if (probe.copyDefect !== "") {
    const text = `its mirrored volumes are at risk: ${probe.copyDefect}`;
    const remedy = `install the packages that ${subject} had before its last upgrade, or a later Hypercore`;
    found.push({ status: "warning", topic: "programs", subject, text, remedy });
  }
  if (probe.removablePackages.length > 0) {
    const names = probe.removablePackages;
    const command = commandLine`apt-mark manual ${names}`;
    found.push({
      status: "warning",
      topic: "programs",
      subject,
      aspect: "packages",
      text: `its agent needs ${names.join(", ")}, which apt can remove together with Docker, or as unused`,
      remedy: `run "${command}" as root on ${subject}`,
    });
  }
  for (const failure of new Set(probe.portFailures)) {
    const remedy =
      `stop the program that uses this port on ${subject}; the agent then opens the port within a minute`;
    found.push({
      status: "warning",
      topic: "port",
      subject,
      aspect: failure.split(":")[0],
      text: `it cannot open host port ${failure}`,
      remedy,
    });
  }
  for (const { text, remedy } of probe.addressClashes) {
    found.push({ status: "warning", topic: "addresses", subject, text: `it ${text}`, remedy });
  }
  return found;
}

/**
 * Returns findings for nodes whose clocks are off. Compares with the median, because the clock of the
 * checking node may be the wrong one.
 */
function clocks(live: readonly NodeInfo[]): Finding[] {
  const offsets = live.flatMap(({ name, probe }) => probe ? { name, ms: probe.clockOffsetMs } : [])
    .sort((a, b) => a.ms - b.ms);
  const medianMs = offsets[offsets.length >> 1]?.ms;
  return offsets.filter(({ ms }) => Math.abs(ms - medianMs) > MAX_CLOCK_OFFSET_MS).map(({ name, ms }) => ({
    status: "warning",
    topic: "clock",
    subject: name,
    text: `its clock is ${durationText(Math.abs(ms - medianMs))} ${
      ms > medianMs ? "ahead of" : "behind"
    } the others`,
    remedy: `synchronize the clocks of all nodes, e.g. with "timedatectl set-ntp true"`,
  }));
}

function versions(live: readonly NodeInfo[]): Finding[] {
  const byVersion = Map.groupBy(live.filter(({ version }) => version !== ""), ({ version }) => version);
  if (byVersion.size < 2) return [];
  const parts = Array.from(
    byVersion,
    ([version, nodes]) => `${version} on ${someOf(nodes.map(({ name }) => name))}`,
  );
  const text = `the agents have different versions: ${parts.sort().join("; ")}`;
  return [{
    status: "warning",
    topic: "version",
    subject: "cluster",
    text,
    remedy: 'upgrade the older agents with "hypercore upgrade --all"',
  }];
}

/** Returns the health check's results for the workloads on live nodes whose backups are late or failing. */
export function lateBackups({ nowMs, nodes, workloads, headcount, offsite }: Snapshot): Finding[] {
  // A single-node cluster has no other node to store backups on. It has only offsite backups, which are
  // checked separately.
  if (offsite !== undefined && headcount.known === 1) return [];
  return workloads.flatMap(({ name, nodeId = "", state, request, volumes }): Finding[] => {
    const { backup } = state.sourceRequest!;
    if (backup === undefined || volumes.length === 0 || nodes.get(nodeId)?.life !== "live") return [];
    const everyMs = (backup.everySeconds || DEFAULT_BACKUPS.everySeconds) * 1000;
    const ageMs = nowMs - Number(state.backupAtMs || state.createdAtMs);
    if (ageMs <= LATE_INTERVALS * everyMs && state.backupProblem === "") return [];
    const age = state.backupAtMs === 0n
      ? "there is no backup yet"
      : `the last backup is ${ageText(ageMs)} old`;
    const lateness = `${age}, and one is due every ${durationText(everyMs)}`;
    const command = backupCommand(request, volumes[0].register.name);
    return [{
      status: "warning",
      topic: "backup",
      subject: name,
      text: backupText(lateness, { problem: state.backupProblem }),
      remedy: backupRemedy(`"${command}"`, state.backupProblem),
      summary: {
        text: backupSummary(state.backupProblem),
        remedy: backupRemedy(
          `"hypercore backup APP" or "hypercore volume backup VOLUME"`,
          state.backupProblem,
        ),
      },
      blamed: [...nodes.values()].filter(({ name }) => state.backupProblem.includes(`"${name}"`)).map((
        { id },
      ) => id),
    }];
  });
}

function backupText(lateness: string, { problem, where = "" }: { problem: string; where?: string }): string {
  return problem === ""
    ? `it has no recent backup${where}: ${lateness}`
    : `it cannot be backed up${where}: ${lateness}. The error is: ${problem}`;
}

function backupRemedy(command: string, problem: string): string {
  return problem === ""
    ? `run ${command}, which makes a backup now or shows why it cannot`
    : `correct the cause of that error, and then run ${command} to try again`;
}

/**
 * Returns a summary that says that a backup is late or, if there is a `problem`, is failing. The text is the
 * same for all workloads and volumes with the same cause.
 */
function backupSummary(problem: string): string {
  if (problem === "") return "it has no recent backup";
  return `it cannot be backed up: ${
    withoutVolumes(problem.replace(/^.*Cannot back up volume "[^"]+": /s, ""))
  }`;
}

/** Returns a finding if offsite backups are late or failing. */
function lateOffsite({ nowMs, offsite }: Snapshot): Finding[] {
  if (offsite === undefined || (!offsite.isLate && offsite.problem === "")) return [];
  const { completeAtMs, everyMs, problem } = offsite;
  const age = completeAtMs === undefined
    ? "no offsite backup is complete"
    : `the last complete offsite backup is ${ageText(nowMs - completeAtMs)} old`;
  return [{
    status: "warning",
    topic: "offsite",
    subject: "cluster",
    text: backupText(`${age}, and one is due every ${durationText(everyMs)}`, { problem, where: " offsite" }),
    remedy: backupRemedy(`"hypercore backup offsite backup"`, problem),
  }];
}

/**
 * Returns the operator's options if a volume cannot get another mirror because of a diverged copy. That is an
 * old copy of the volume, which was kept as a separate volume and fills the only suitable node. Returns
 * undefined in all other cases.
 */
function spaceDecision({ volumes, nodes }: Snapshot, register: Register): string | undefined {
  const copies = copiesOf(register);
  // No advice is needed if the volume has all its copies. A volume without any is a plain directory that has
  // not been converted to a mirrored volume yet.
  if (copies.length === 0 || copies.length >= register.mirroring!.wanted) return undefined;
  // A diverged copy (conflicting data that was set aside) has a name derived from the volume's name, which is
  // truncated if it is long. Compute the same truncated name, in order to find this volume's diverged copies.
  const origin = divergedFrom(divergedName(register.name, 0));
  const kept = volumes.map((each) => each.register).find(({ name, holder }) =>
    divergedFrom(name) === origin && nodes.get(holder)?.life === "live" &&
    !copies.some(({ nodeId }) => nodeId === holder)
  );
  if (kept === undefined) return undefined;
  // Choose the last of the remedies that the returned advice lists. Normally the user should check the
  // volume's data and delete the diverged copy. But a volume with fewer than its minimum number of copies is
  // not mounted and cannot be checked, so suggest lowering the minimum in that case.
  const last = copies.length < minCopiesOf(register)
    ? `continue with fewer copies by running "${commandLine`hypercore volume set ${register.name} --min-copies ${copies.length}`}"`
    : `check the data and delete the diverged copy with "${commandLine`hypercore volume remove ${kept.name}`}"`;
  return `a new copy needs free space, so choose: free up space on ${kept.holderName}, add a node, or ${last}`;
}

function volumeProblems(snapshot: Snapshot): Finding[] {
  const used = new Set(snapshot.workloads.flatMap(({ volumes }) => volumes));
  const reach = reachIn(snapshot);
  return snapshot.volumes.flatMap((volume): Finding[] => {
    const { name: subject, holder, restoredAtMs } = volume.register;
    const alarm = divergence(subject);
    if (alarm !== undefined) {
      return [{ status: "critical", topic: "copies", subject, aspect: "diverged", ...alarm }];
    }
    const found: Finding[] = [];
    if (restoredAtMs > 0) {
      const remedy =
        `find out which data is missing in the application, and enter it again if you can. Then run "${commandLine`hypercore volume acknowledge ${subject}`}" to clear this warning`;
      found.push({
        status: "warning",
        topic: "restore",
        subject,
        text: `it was restored to older data: a copy from ${ageText(snapshot.nowMs - restoredAtMs)} ago`,
        remedy,
        summary: { text: "it was restored to older data", remedy },
      });
    }
    const isLive = snapshot.nodes.get(holder)?.life === "live";
    const text = mirrorProblem(volume.register, reach);
    const tooFew = copyAlarm(volume.register, reach);
    const blamed = copiesOf(volume.register)
      .filter((copy) => mirrorState(copy, { register: volume.register, reach }) !== "in sync").map((
        { nodeId },
      ) => nodeId);
    const decision = text === undefined ? undefined : spaceDecision(snapshot, volume.register);
    if (text !== undefined && isInFirstSync(volume.register, reach)) {
      found.push({
        status: "warning",
        topic: "copies",
        isForecast: true,
        subject,
        text: `it is being copied to its first mirror, and cannot fail over until that is complete`,
        remedy: `wait; "hypercore volume list" shows the progress`,
      });
    } else if (tooFew !== undefined) {
      found.push({
        status: "critical",
        topic: "copies",
        subject,
        ...tooFew,
        remedy: decision ?? tooFew.remedy,
        blamed,
      });
    } else if (text !== undefined) {
      found.push({
        status: "warning",
        topic: "copies",
        subject,
        text,
        remedy: decision ?? spareDecision(snapshot, volume.register) ??
          `wait for the repair. If the warning stays, look for the reason in "hypercore volume list"`,
        blamed,
      });
    }
    for (const warning of mirrorWarnings(volume.register)) {
      const [text, ...advice] = warning.split("; ");
      const aspect = text.replace(/\d+/g, "N");
      found.push({ status: "warning", topic: "copies", subject, aspect, text, remedy: advice.join("; ") });
    }
    const isSaved = liveMirrors(snapshot, volume.register).length > 0 || volume.offsiteAtMs !== undefined ||
      backupTimes(volume, new Set([holder])).length > 0;
    const isAtRisk = isLive && !used.has(volume) && !isSaved;
    if (isAtRisk && isReplacedData(volume)) {
      found.push({
        status: "ok",
        topic: "volume",
        subject,
        text: "it was set aside, and no workload uses it",
        remedy:
          `once you no longer need its data, delete it with "${commandLine`hypercore volume remove ${subject}`}"`,
      });
    } else if (isAtRisk) {
      found.push({
        status: "warning",
        topic: "volume",
        isForecast: true,
        subject,
        text: `it has no backup, and would be lost if ${
          nodeName(snapshot, holder)
        } died; no workload uses it`,
        remedy:
          `run "${commandLine`hypercore volume backup ${subject}`}", or delete the volume and its data with "${commandLine`hypercore volume remove ${subject}`}"`,
      });
    }
    return found;
  });
}
