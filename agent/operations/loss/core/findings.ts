import { divergedFrom, divergedName } from "../../../../runtime/volumes/names.ts";
import type { Register } from "../../../storage/volumes/core/register.ts";
import { withoutVolumes } from "../../../../runtime/lib/wording/repeats.ts";
import { isMajority } from "../../../cluster/state/core/rank.ts";
import { isRefused } from "../../../cluster/state/core/tags.ts";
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
import { damagedBackups } from "./backup_damage.ts";
import { copiesAdvice } from "./copies_advice.ts";
import { type Finding, STATUSES } from "./finding.ts";
import { type Fate, OUTCOMES } from "./forecast.ts";
import { diskFindings, limitFindings } from "./limit_findings.ts";
import { networkFindings } from "./network_findings.ts";
import {
  backupCommand,
  backupTimes,
  durationText,
  isLiveVoter,
  liveMirrors,
  type NodeInfo,
  nodeName,
  reachIn,
  type Snapshot,
  someOf,
  type WorkloadInfo,
} from "./snapshot.ts";
import { adviseNodeLost } from "../../../spec/advice.ts";
import { conditionRemedy, conditionText } from "../../../cluster/state/core/liveness/conditions.ts";
import { UPGRADE_RESTIC } from "../../../storage/backups/restic_version.ts";

const STATUS_OF = { serves: "ok", returns: "ok", waits: "warning", lost: "critical" } as const;
const LABELS = { serves: "keep serving", returns: "return", waits: "stay down", lost: "lose their data" };
const RISKS = {
  serves: "keeps serving if any one node dies",
  returns: "returns automatically if its node dies",
  waits: "stays down if a node dies",
  lost: "loses data if its node dies",
};
/** Difference from the other nodes' clocks that is reported, milliseconds. Schedules, tokens and the times of backups use the clock. */
const MAX_CLOCK_OFFSET_MS = 2_000;
/** Number of intervals after which a backup is late. */
const LATE_INTERVALS = 2;

/** Returns what happens if a node dies, from the fates that this causes. */
export function nodeFinding(name: string, fates: readonly Fate[]): Finding {
  const line = { topic: "node", subject: name, isForecast: true };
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
    status: statusOf(worst),
    outcome,
    maxLossMs: maxLossOf(worst),
    text: `if it dies, these ${parts.join("; these ")}`,
    remedy: remedy === undefined ? "" : `${workload.name}: ${remedy}`,
    blamed: blamedFor(worst),
  };
}

/** Returns the worst that one node's death causes to each application, and to each workload of `spawn`. */
export function ownerFindings(snapshot: Snapshot, fates: readonly Fate[]): Finding[] {
  const fatesOf = Map.groupBy(fates, ({ workload }) => workload);
  return byOwner(snapshot).map((workloads) => {
    const line = ownerOf(workloads[0]);
    const down = downOf(snapshot, workloads);
    if (down !== undefined) return { ...line, ...down };
    const worst = worstOf(workloads.flatMap((workload) => fatesOf.get(workload) ?? []));
    const { outcome = "serves", remedy: own } = worst.at(0) ?? {};
    const remedy = [copiesAdvice(snapshot, workloads), own].filter(Boolean).join("; or ");
    const text = outcome === "serves" ? RISKS.serves : fateText(snapshot, worst);
    const summary = { text: fateSummary(worst), remedy };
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

/** Returns those of the {@linkcode ownerFindings} that are no forecast: of what no live node can run now. */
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

/** Reports the services of which no live node can run a replica. */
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
  const homes = down.flatMap(({ nodeId, folderNodeId, volumes }) =>
    nodeId ?? folderNodeId ?? volumes.map(({ register }) => register.holder)
  ).concat(down.flatMap((workload) => missingVoters(snapshot, workload)))
    .filter((id) => snapshot.nodes.get(id)?.life !== "live").map((id) => nodeName(snapshot, id));
  const [home] = homes;
  // A mirrored workload runs on without its agent.
  const verdict = down.every(({ state }) => state.mirrored && state.status === "running")
    ? "may be down"
    : "down now";
  const remedy = home === undefined
    ? `see "hypercore events"`
    : `bring ${home} back; if it does not return, ${adviseNodeLost(home)}`;
  return {
    status: "critical",
    outcome: "down",
    text: `${verdict}: ${someOf(down.map(shortName))}${
      home === undefined ? "" : `, without ${someOf(homes)}`
    }`,
    remedy,
    summary: { text: verdict === "down now" ? "it is down now" : "it may be down", remedy },
  };
}

/** Returns the ids of the nodes for lack of whose votes the lease of a workload's volume ends. */
export function missingVoters(snapshot: Snapshot, { volumes, state }: WorkloadInfo): string[] {
  return volumes.flatMap(({ register }) => {
    // It runs only while heartbeats renew its lease, for which it needs no other agent.
    if (isMirrored(register) && state.status === "running") return [];
    const away = register.voters.filter((voter) => !isLiveVoter(snapshot, voter));
    const hasLease = register.leaseMs === 0 || register.voters.length - away.length >= majorityOf(register);
    return hasLease ? [] : away.map(({ nodeId }) => nodeId);
  });
}

function fateText(snapshot: Snapshot, worst: readonly Fate[]): string {
  const [{ outcome, reason, lacksFiles }] = worst;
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
  if (lacksFiles) return `${cause}, ${who} may return without some files: ${why}`;
  if (reason !== undefined) return `${cause}, ${who} return${s} only if a download succeeds: ${reason}`;
  return `${cause}, ${who} return${s} automatically`;
}

/** Like {@linkcode fateText}, in words that are the same for all applications with this fate. */
function fateSummary(worst: readonly Fate[]): string {
  const { outcome = "serves", reason } = worst.at(0) ?? {};
  const loss = maxLossOf(worst) > 0 ? " (a restore loses the changes since its last backup)" : "";
  const why = reason === undefined
    ? ""
    : `${outcome === "returns" ? ", but" : ":"} ${withoutVolumes(reason)}`;
  return `it ${RISKS[outcome]}${loss}${why}`;
}

/** Returns the ids of the nodes that are blamed for each of these fates. */
function blamedFor([first, ...others]: readonly Fate[]): string[] {
  return first?.blamed?.filter((id) => others.every(({ blamed }) => blamed?.includes(id))) ?? [];
}

function lossText(fates: readonly Fate[]): string {
  const ms = maxLossOf(fates);
  return ms === 0 ? "" : ` (a restore loses at most ${durationText(ms)})`;
}

function maxLossOf(fates: readonly Fate[]): number {
  return fates.reduce((most, { maxLossMs = 0 }) => Math.max(most, maxLossMs), 0);
}

/** Returns the fates with the worst outcome, those with a reason first. */
function worstOf(fates: readonly Fate[]): Fate[] {
  const worst = OUTCOMES.findLast((outcome) => fates.some((fate) => fate.outcome === outcome));
  return fates.filter(({ outcome }) => outcome === worst)
    .sort((a, b) => Number(a.reason === undefined) - Number(b.reason === undefined));
}

function statusOf(worst: readonly Fate[]): Finding["status"] {
  const { outcome = "serves", reason } = worst.at(0) ?? {};
  return outcome === "returns" && reason !== undefined ? "warning" : STATUS_OF[outcome];
}

function shortName({ name, request: { replica } }: WorkloadInfo): string {
  return replica?.service ?? name;
}

/** Returns what needs an operator now, apart from the consequences of a node's death. */
export function problemsOf(snapshot: Snapshot): Finding[] {
  const live = [...snapshot.nodes.values()].filter(({ life }) => life === "live");
  return [
    ...majority(snapshot),
    ...snapshot.nodes.values().flatMap(conditionFindings),
    ...unreachableNodes(snapshot),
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
  ];
}

function majority({ headcount }: Snapshot): Finding[] {
  const { alive, known } = headcount;
  const survivesFailure = (members: number) => isMajority({ alive: alive - 1, known: members });
  const isEndangered = survivesFailure(alive) && !survivesFailure(known);
  const isLost = !isMajority(headcount);
  if (!isLost && !isEndangered) return [];
  const danger =
    "; the others still count, so one more failure ends the majority, and with it failovers and schedules";
  return [{
    status: isLost ? "critical" : "warning",
    topic: "majority",
    isForecast: !isLost,
    subject: "cluster",
    text: `only ${alive} of ${known} members can be reached from this node${isLost ? "" : danger}`,
    remedy: `bring the others back; for those that do not return, ${adviseNodeLost()}`,
  }];
}

function unreachableNodes({ nodes, volumes, workloads }: Snapshot): Finding[] {
  const held = Map.groupBy(volumes, ({ register }) => register.holder);
  const used = new Set(workloads.map(({ nodeId }) => nodeId));
  return [...nodes.values()].flatMap(({ id, name, life, conditions }): Finding[] => {
    // It is alive, and its condition has the better remedy.
    if (conditions?.includes("network")) return [];
    const names = held.get(id)?.map(({ register }) => register.name) ?? [];
    if (life === "live" || (life === "revoked" && names.length === 0 && !used.has(id))) return [];
    const state = {
      unreachable: "it is unreachable",
      left: "its agent is stopped",
      revoked: "it was revoked",
    };
    const remedy = `${life === "revoked" ? "" : "bring it back; if it does not return, "}${
      adviseNodeLost(name)
    }`;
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

function conditionFindings({ name: subject, conditions = [] }: NodeInfo): Finding[] {
  const text = conditionText(conditions);
  if (text === undefined) return [];
  return [{ status: "critical", topic: "condition", subject, text, remedy: conditionRemedy(conditions) }];
}

function ownProblems({ id, name: subject, tags, conditions, probe, probeFailure }: NodeInfo): Finding[] {
  if (isRefused({ tags })) {
    const text = "its agent speaks another protocol and is refused; applications do not change while it runs";
    const remedy = "stop that agent, and give all nodes the same version";
    return [{ status: "critical", topic: "version", subject, text, remedy }];
  }
  const found: Finding[] = [];
  if (probeFailure !== undefined) {
    const remedy = "see whether it runs, read its log, and open its cluster port for TCP";
    found.push({
      status: "warning",
      topic: "port",
      subject,
      text: `it does not answer: ${probeFailure}`,
      remedy,
      blamed: [id],
    });
  }
  if (probe === undefined) return found;
  if (probe.refusal !== "") {
    const remedy = `see "hypercore node info" on ${subject}`;
    const blamed = conditions?.some((each) => each !== "network") ? [id] : [];
    found.push({ status: "critical", topic: "runtime", subject, text: probe.refusal, remedy, blamed });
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
  for (const failure of new Set(probe.portFailures)) {
    const remedy = `the agent opens it within a minute once it is free on ${subject}`;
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

/** Compares with the median, because the clock of the asking node can be the wrong one. */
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
    remedy: 'upgrade the older ones with "hypercore upgrade --all"',
  }];
}

/** Reports the workloads of live nodes whose backups are late or fail. */
export function lateBackups({ nowMs, nodes, workloads, headcount, offsite }: Snapshot): Finding[] {
  // A single machine has only offsite backups.
  if (offsite !== undefined && headcount.known === 1) return [];
  return workloads.flatMap(({ name, nodeId = "", state, request, volumes }): Finding[] => {
    const { backup } = state.sourceRequest!;
    if (backup === undefined || volumes.length === 0 || nodes.get(nodeId)?.life !== "live") return [];
    const everyMs = (backup.everySeconds || DEFAULT_BACKUPS.everySeconds) * 1000;
    const ageMs = nowMs - Number(state.backupAtMs || state.createdAtMs);
    if (ageMs <= LATE_INTERVALS * everyMs && state.backupProblem === "") return [];
    const age = state.backupAtMs === 0n
      ? "it has no backup"
      : `its newest backup is ${durationText(ageMs)} old`;
    return [{
      status: "warning",
      topic: "backup",
      subject: name,
      text: `${age}, and one is due every ${durationText(everyMs)}${
        state.backupProblem && `: ${state.backupProblem}`
      }`,
      remedy: `remove the cause, and run "${backupCommand(request, volumes[0].register.name)}"`,
      summary: {
        text: backupSummary(state.backupProblem),
        remedy: `remove the cause, and run "hypercore backup APP" or "hypercore volume backup VOLUME"`,
      },
      blamed: [...nodes.values()].filter(({ name }) => state.backupProblem.includes(`"${name}"`)).map((
        { id },
      ) => id),
    }];
  });
}

/** Says that a backup is late or, with a `problem`, fails. The words are the same for all workloads and volumes with that cause. */
function backupSummary(problem: string): string {
  if (problem === "") return "it has no recent backup";
  return `it cannot be backed up: ${
    withoutVolumes(problem.replace(/^.*Cannot back up volume "[^"]+": /s, ""))
  }`;
}

/** Reports offsite backups that are late or fail. */
function lateOffsite({ nowMs, offsite }: Snapshot): Finding[] {
  if (offsite === undefined || (!offsite.isLate && offsite.problem === "")) return [];
  const { completeAtMs, everyMs, problem } = offsite;
  const age = completeAtMs === undefined
    ? "no offsite backup is complete"
    : `the newest complete offsite backup is ${durationText(nowMs - completeAtMs)} old`;
  return [{
    status: "warning",
    topic: "offsite",
    subject: "cluster",
    text: `${age}, and one is due every ${durationText(everyMs)}${problem && `: ${problem}`}`,
    remedy: `remove the cause, and run "hypercore backup offsite backup"`,
  }];
}

/** Returns the operator's choice if no new copy of a volume has replaced one that was set aside, and still takes its room. */
function roomDecision({ volumes, nodes }: Snapshot, register: Register): string | undefined {
  const copies = copiesOf(register);
  // Without any copy, it is a plain folder that awaits its conversion.
  if (copies.length === 0 || copies.length >= register.mirroring!.wanted) return undefined;
  // A long name is shortened.
  const origin = divergedFrom(divergedName(register.name, 0));
  const kept = volumes.map((each) => each.register).find(({ name, holder }) =>
    divergedFrom(name) === origin && nodes.get(holder)?.life === "live" &&
    !copies.some(({ nodeId }) => nodeId === holder)
  );
  if (kept === undefined) return undefined;
  // Nobody can check the data of a volume that is not mounted.
  const last = copies.length < minCopiesOf(register)
    ? `go on without it with "hypercore volume set ${register.name} --min-copies ${copies.length}"`
    : `check the data and delete the diverged copy with "hypercore volume remove ${kept.name}"`;
  return `a new copy needs room, so decide: free space on ${kept.holderName}, add a node, or ${last}`;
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
      const remedy = `look at its data, and run "hypercore volume acknowledge ${subject}"`;
      found.push({
        status: "warning",
        topic: "restore",
        subject,
        text: `it was restored to data that is ${durationText(snapshot.nowMs - restoredAtMs)} old now`,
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
    const decision = text === undefined ? undefined : roomDecision(snapshot, volume.register);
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
        remedy: decision ?? `if that persists, see "hypercore volume list"`,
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
    if (isLive && !used.has(volume) && !isSaved) {
      found.push({
        status: "warning",
        topic: "volume",
        isForecast: true,
        subject,
        text: `no workload uses it, and it is lost if ${nodeName(snapshot, holder)} dies`,
        remedy: `run "hypercore volume backup ${subject}", or delete it with its data`,
      });
    }
    return found;
  });
}
