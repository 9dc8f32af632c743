import { isMajority } from "../../cluster/core/rank.ts";
import { DEFAULT_BACKUPS } from "../../spec/backup_plan.ts";
import type { Finding } from "./findings.ts";
import {
  backupCommand,
  backupTimes,
  durationText,
  type NodeFacts,
  nodeName,
  type Snapshot,
  someOf,
} from "./snapshot.ts";

/** Difference from the other nodes' clocks that is reported, milliseconds. Schedules, tokens and the times of backups use the clock. */
const MAX_CLOCK_OFFSET_MS = 2_000;
/** Fraction of a disk below which its free space is reported, unless twice its reserve is more. */
const LOW_DISK = 0.1;
/** Number of intervals after which a backup is late. */
const LATE_INTERVALS = 2;

/** Returns what needs an operator now, apart from the consequences of a node's death. */
export function problemsOf(snapshot: Snapshot): Finding[] {
  const live = [...snapshot.nodes.values()].filter(({ life }) => life === "live");
  return [
    ...majority(snapshot),
    ...unreachableNodes(snapshot),
    ...live.flatMap(ownProblems),
    ...clocks(live),
    ...versions(live),
    ...closedPorts(snapshot),
    ...lateBackups(snapshot),
    ...lateOffsite(snapshot),
    ...volumeProblems(snapshot),
    ...suspendedRecords(snapshot),
  ];
}

function majority({ headcount }: Snapshot): Finding[] {
  if (isMajority(headcount)) return [];
  return [{
    status: "critical",
    topic: "majority",
    subject: "cluster",
    text: `only ${headcount.alive} of ${headcount.known} members can be reached from this node`,
    remedy: `bring the others back; for those that do not return, run "hypercore node lost"`,
  }];
}

function unreachableNodes({ nodes, volumes, workloads }: Snapshot): Finding[] {
  const held = Map.groupBy(volumes, ({ register }) => register.holder);
  const used = new Set(workloads.map(({ nodeId }) => nodeId));
  return [...nodes.values()].flatMap(({ id, name, life }): Finding[] => {
    const names = held.get(id)?.map(({ register }) => register.name) ?? [];
    if (life === "live" || (life === "revoked" && names.length === 0 && !used.has(id))) return [];
    const state = {
      unreachable: "it is unreachable",
      left: "its agent is stopped",
      revoked: "it was revoked",
    };
    return [{
      status: names.length > 0 ? "critical" : "warning",
      topic: "unreachable",
      subject: name,
      text: state[life] + (names.length > 0 ? `, and has the volumes ${someOf(names)}` : ""),
      remedy: `${
        life === "revoked" ? "" : "bring it back; if it does not return, "
      }run "hypercore node lost ${name}"`,
    }];
  });
}

function ownProblems({ name: subject, probe, probeFailure }: NodeFacts): Finding[] {
  const found: Finding[] = [];
  if (probeFailure !== undefined) {
    const remedy = "see its log, and open its cluster port for TCP";
    found.push({
      status: "warning",
      topic: "port",
      subject,
      text: `it does not answer: ${probeFailure}`,
      remedy,
    });
  }
  if (probe === undefined) return found;
  if (probe.refusal !== "") {
    const remedy = `see "hypercore info" on ${subject}`;
    found.push({ status: "critical", topic: "runtime", subject, text: probe.refusal, remedy });
  }
  const free = Number(probe.diskFreeBytes) / Number(probe.diskTotalBytes);
  if (free < Math.max(LOW_DISK, 2 * probe.diskReserve)) {
    found.push({
      status: free < probe.diskReserve ? "critical" : "warning",
      topic: "disk",
      subject,
      text: `${Math.floor(free * 100)} % of its disk are free (${probe.diskFreeBytes >> 20n} MiB)`,
      remedy: "remove unused volumes and images, move workloads away, or enlarge the disk",
    });
  }
  return found;
}

/** Compares with the median, because the clock of the asking node can be the wrong one. */
function clocks(live: readonly NodeFacts[]): Finding[] {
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

function versions(live: readonly NodeFacts[]): Finding[] {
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
    remedy: "upgrade the older ones",
  }];
}

function closedPorts(snapshot: Snapshot): Finding[] {
  const tries = [...snapshot.nodes.values()].flatMap(({ id, name, probe, silentUdpPort }) => [
    ...(probe?.closedPorts ?? []).map(({ nodeId, port }) => ({
      nodeId,
      port: `TCP port ${port}`,
      from: name,
    })),
    ...probe && silentUdpPort ? [{ nodeId: id, port: `UDP port ${silentUdpPort}`, from: "this node" }] : [],
  ]);
  return Array.from(Map.groupBy(tries, ({ nodeId, port }) => `${nodeId} ${port}`).values(), (all) => ({
    status: "warning",
    topic: "port",
    subject: nodeName(snapshot, all[0].nodeId),
    text: `its ${all[0].port} cannot be reached from ${someOf(all.map(({ from }) => from))}`,
    remedy: "open it for all members in the firewall",
  }));
}

function lateBackups({ nowMs, nodes, workloads }: Snapshot): Finding[] {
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
    }];
  });
}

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
    remedy: `remove the cause, and run "hypercore offsite backup"`,
  }];
}

function suspendedRecords({ suspended = 0 }: Snapshot): Finding[] {
  if (suspended === 0) return [];
  return [{
    status: "warning",
    topic: "suspended",
    subject: "cluster",
    text: `records of revoked nodes, such as tokens, schedules and image names, are suspended: ${suspended}`,
    remedy: `run "hypercore members review", and confirm or discard them`,
  }];
}

function volumeProblems(snapshot: Snapshot): Finding[] {
  const used = new Set(snapshot.workloads.flatMap(({ volumes }) => volumes));
  return snapshot.volumes.flatMap((volume) => {
    const { name: subject, holder, restoredAtMs } = volume.register;
    const found: Finding[] = [];
    if (restoredAtMs > 0) {
      found.push({
        status: "warning",
        topic: "restore",
        subject,
        text: `it went back to a backup that is ${durationText(snapshot.nowMs - restoredAtMs)} old now`,
        remedy: `look at its data, and run "hypercore volume acknowledge ${subject}"`,
      });
    }
    const isLive = snapshot.nodes.get(holder)?.life === "live";
    const isSaved = volume.offsiteAtMs !== undefined || backupTimes(volume, new Set([holder])).length > 0;
    if (isLive && !used.has(volume) && !isSaved) {
      found.push({
        status: "warning",
        topic: "volume",
        subject,
        text: `no workload uses it, and it is lost if ${nodeName(snapshot, holder)} dies`,
        remedy: `run "hypercore volume backup ${subject}", or remove it`,
      });
    }
    return found;
  });
}
