/** Findings about the members of the cluster, and about what each node reports of itself. */

import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { isMajority } from "../../../cluster/core/rank.ts";
import { isRefused } from "../../../cluster/core/tags.ts";
import { explained, type Finding } from "./finding.ts";
import { durationText, type NodeInfo, type Snapshot, someOf } from "./snapshot.ts";
import { adviseNodeLost } from "../../../spec/advice.ts";
import { conditionRemedy, conditionText } from "../../../cluster/core/liveness/conditions.ts";
import { UPGRADE_RESTIC } from "../../../storage/backups/restic_version.ts";

/**
 * A node's clock is reported if it differs from the other nodes' clocks by more than this, in milliseconds.
 * Schedules, tokens and backup times depend on the clock.
 */
const MAX_CLOCK_OFFSET_MS = 2_000;

export function majorityFindings({ headcount, nodes }: Snapshot): Finding[] {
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
    ...isLost
      ? explained("it has no majority", `${reach}, so failovers and scheduled jobs are paused`)
      : explained(
        "if another node dies, failovers and scheduled jobs would stop for lack of a majority",
        reach,
      ),
    remedy: `start or reconnect the other nodes. For each node that is gone for good, ${adviseNodeLost()}`,
    blamed: isLost ? [] : unreachable.map(({ id }) => id),
  }];
}

export function unreachableNodes({ nodes, volumes, workloads }: Snapshot): Finding[] {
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

export function restartAdvice(node: string): string {
  return `start or reconnect ${node}. If ${node} is gone for good, ${adviseNodeLost(node)}`;
}

/**
 * Returns a note for each revoked node that no volume or workload still depends on, unless a new member has
 * taken the node's name.
 */
export function revokedNodes({ nodes, volumes, workloads }: Snapshot): Finding[] {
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

export function conditionFindings({ id, name: subject, conditions = [] }: NodeInfo): Finding[] {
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

export function ownProblems(
  { id, name: subject, tags, conditions, probe, probeFailure }: NodeInfo,
): Finding[] {
  if (isRefused({ tags })) {
    const wording = explained(
      "its agent has an incompatible version",
      "no application can be deployed or changed while that agent runs",
    );
    const remedy = "stop that agent, and give all nodes the same version";
    return [{ status: "critical", topic: "version", subject, ...wording, remedy }];
  }
  const found: Finding[] = [];
  if (probeFailure !== undefined) {
    const remedy =
      `make sure that the agent on ${subject} is running, read its log, and open its cluster port for TCP`;
    found.push({
      status: "warning",
      topic: "port",
      subject,
      ...explained("it does not respond", probeFailure),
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
    const wording = explained("it accepts no new workloads", probe.refusalReason || probe.refusal);
    found.push({ status: "critical", topic: "runtime", subject, ...wording, remedy, blamed });
  } else if (probe.trialFailure !== "") {
    found.push({ status: "critical", topic: "runtime", subject, text: probe.trialFailure, remedy: "" });
  }
  if (probe.oldRestic !== "") {
    const text = `its restic ${probe.oldRestic} is too old for backups`;
    found.push({ status: "warning", topic: "backup", subject, text, remedy: UPGRADE_RESTIC });
  }
  if (probe.copyDefect !== "") {
    const problem = probe.refusesCopies
      ? "it cannot store mirrored volumes"
      : "its mirrored volumes are at risk";
    const wording = explained(problem, probe.copyDefect);
    const remedy = probe.refusesCopies
      ? `repair that on ${subject}; if it is to store no copies, give it the tag copies=no`
      : `install the packages that ${subject} had before its last upgrade, or a later Hypercore`;
    found.push({ status: "warning", topic: "programs", subject, ...wording, remedy });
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
  for (
    const [failure, port] of new Map(probe.portFailures.map((each, at) => [each, probe.failedPorts.at(at)]))
  ) {
    const remedy =
      `stop the program that uses this port on ${subject}; the agent then opens the port within a minute`;
    found.push({
      status: "warning",
      topic: "port",
      subject,
      aspect: port ?? failure,
      claim: port && `it cannot open host port ${port}`,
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
export function clockFindings(live: readonly NodeInfo[]): Finding[] {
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

export function versionFindings(live: readonly NodeInfo[]): Finding[] {
  // A node of 0.4.0 or 0.5.0 that was down during the upgrade of the others. Nothing keeps its agent from joining them.
  const outdated = live.filter(({ version }) => /^0\.[45]\./.test(version));
  if (outdated.length > 0) return outdated.map(outdatedFinding);
  const byVersion = Map.groupBy(live.filter(({ version }) => version !== ""), ({ version }) => version);
  if (byVersion.size < 2) return [];
  const parts = Array.from(
    byVersion,
    ([version, nodes]) => `${version} on ${someOf(nodes.map(({ name }) => name))}`,
  );
  return [{
    status: "warning",
    topic: "version",
    subject: "cluster",
    ...explained("the agents have different versions", parts.sort().join("; ")),
    remedy: 'upgrade the older agents with "hypercore upgrade --all"',
  }];
}

function outdatedFinding({ name: subject, version }: NodeInfo): Finding {
  return {
    status: "critical",
    topic: "version",
    subject,
    text: `it runs release ${version}, which does not work with the release of the other nodes`,
    remedy: `stop all agents of ${version}, run "hypercore upgrade" on their nodes, and start them again`,
  };
}
