import type { ClusterEvent } from "../../../../proto/gen/hypercore/v1/cluster_event_pb.ts";
import type { Incident } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { formatClock, formatDay, formatDuration } from "../format.ts";

/**
 * Merges the stored events (oldest first) and the streamed events (newest first) into one list, newest first.
 * Streamed events that are older than the last stored event are dropped as duplicates. Events from the same
 * millisecond as the last stored event can appear twice.
 */
export function mergeEvents(
  stored: readonly ClusterEvent[],
  streamed: readonly ClusterEvent[],
): ClusterEvent[] {
  const lastMs = stored.at(-1)?.atMs ?? 0n;
  return [...streamed.filter(({ atMs }) => atMs >= lastMs), ...stored.toReversed()];
}

/** The incidents that one failure has caused in different applications. */
export interface Episode {
  /** Headline for this group of incidents, such as "n1 failed". */
  title: string;
  startedAtMs: number;
  /**
   * When the episode ended, in milliseconds since the epoch. Absent while any incident of the episode is
   * ongoing.
   */
  endedAtMs?: number;
  incidents: Incident[];
}

/**
 * Incidents on one node that begin within this many milliseconds of each other are attributed to the same
 * failure.
 */
const SAME_FAILURE_MS = 10_000;

/**
 * Groups incidents that were caused by the same failure of a node, a disk or a mirror into episodes. The
 * order is preserved.
 */
export function episodesOf(incidents: readonly Incident[]): Episode[] {
  const groups: Incident[][] = [];
  for (const incident of incidents) {
    const same = groups.find(([{ kind, node, startedAtMs }]) =>
      (kind in OF_NODE || kind === "stalled") && kind === incident.kind && node === incident.node &&
      Math.abs(Number(startedAtMs - incident.startedAtMs)) <= SAME_FAILURE_MS
    );
    if (same === undefined) groups.push([incident]);
    else same.push(incident);
  }
  return groups.map((incidents) => {
    const ends = incidents.map(({ endedAtMs }) => Number(endedAtMs));
    return {
      title: titleOf(incidents[0]),
      startedAtMs: Math.min(...incidents.map(({ startedAtMs }) => Number(startedAtMs))),
      endedAtMs: ends.includes(0) ? undefined : Math.max(...ends),
      incidents,
    };
  });
}

const OF_NODE: Partial<Record<Incident["kind"], (node: string) => string>> = {
  "node-down": (node) => `${node} failed`,
  "node-shutdown": (node) => `${node} was shut down`,
  "agent-stopped": (node) => `The agent of ${node} was stopped`,
};
const OF_APPLICATION: Partial<Record<Incident["kind"], string>> = {
  "out-of-memory": "Out of memory",
  crash: "Crash",
  unhealthy: "Failed health check",
  stalled: "Stalled",
  "failed-update": "Failed update",
};

function titleOf({ kind, node }: Incident): string {
  return OF_NODE[kind]?.(node) ?? OF_APPLICATION[kind] ?? kind;
}

/**
 * Formats the time span of an episode, such as "Yesterday 23:14:02 to 23:14:31" or "Today 03:10:00, going on
 * for 5 min".
 */
export function periodOf({ startedAtMs, endedAtMs }: Episode, nowMs: number): string {
  const day = formatDay(startedAtMs, nowMs);
  const start = `${day} ${formatClock(startedAtMs)}`;
  if (endedAtMs === undefined) return `${start}, going on for ${formatDuration(nowMs - startedAtMs)}`;
  const lastDay = formatDay(endedAtMs, nowMs);
  const end = `${lastDay} ${formatClock(endedAtMs)}`;
  if (end === start) return start;
  return `${start} to ${
    lastDay === day ? formatClock(endedAtMs) : end.replace(/^(Today|Yesterday)/, (word) => word.toLowerCase())
  }`;
}
