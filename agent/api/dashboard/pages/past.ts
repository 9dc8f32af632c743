import type { ClusterEvent } from "../../../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { Incident } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { formatClock, formatDay, formatDuration } from "../format.ts";

/**
 * Returns the stored events (oldest first) and the streamed ones (newest first) as one list, newest first. The store has everything
 * up to its last event. Events of that same millisecond can appear twice.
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
  /** Such as "n1 failed". */
  title: string;
  startedAtMs: number;
  /** Absent while one of the incidents is going on. */
  endedAtMs?: number;
  incidents: Incident[];
}

/** Time within which the incidents of one failure of a node begin, milliseconds. */
const SAME_FAILURE_MS = 10_000;

/** Joins the incidents that the same failure of a node, its disk or its mirrors has caused. Keeps their order. */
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

const OF_NODE: Readonly<Record<string, (node: string) => string>> = {
  "node-down": (node) => `${node} failed`,
  "node-shutdown": (node) => `${node} was shut down`,
  "agent-stopped": (node) => `The agent of ${node} was stopped`,
};
const OF_APPLICATION: Readonly<Record<string, string>> = {
  "out-of-memory": "Out of memory",
  crash: "Crash",
  unhealthy: "Failed health check",
  stalled: "Stalled",
  "failed-update": "Failed update",
};

function titleOf({ kind, node }: Incident): string {
  return OF_NODE[kind]?.(node) ?? OF_APPLICATION[kind] ?? kind;
}

/** Formats when an episode was, such as "Yesterday 23:14:02 to 23:14:31" or "Today 03:10:00, going on for 5 min". */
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
