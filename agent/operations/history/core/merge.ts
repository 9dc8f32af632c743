import {
  type StoredEvent,
  type StoredIncident,
  Visibility,
} from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { type Coverage, leadMs, visibilityAt, worstBetween } from "./coverage.ts";
import { SAME_CLOCK_MS } from "./limits.ts";
import { isAboutNode, topicOf } from "./observation.ts";
import { ended } from "./outcomes.ts";

/**
 * How completely the local node (`mine`) and another node (`theirs`) observed the cluster. Times are in
 * milliseconds since the Unix epoch, on the local clock.
 */
export interface Comparison {
  mine: Coverage;
  theirs: Coverage;
  nowMs: number;
}

/** Maximum difference between the times at which two nodes record the same event, in milliseconds. */
const SAME_EVENT_MS = 5_000;

/**
 * Returns whether another node's history (`theirs`) is more complete than this node's (`mine`) at the given
 * time, because that node could observe more of the cluster.
 */
export function isBetterCovered(
  atMs: number,
  { mine, theirs }: Pick<Comparison, "mine" | "theirs">,
): boolean {
  return visibilityAt(theirs, atMs) > visibilityAt(mine, atMs);
}

/**
 * Returns whether a time is in or near a gap of the local history. Local events at such a time may be
 * duplicated by the events that fill the gap.
 */
export function isNearGap(atMs: number, { mine, theirs }: Comparison): boolean {
  return [-SAME_EVENT_MS, 0, SAME_EVENT_MS].some((shiftMs) =>
    isBetterCovered(atMs + shiftMs, { mine, theirs })
  );
}

/**
 * Returns whether an event in the local history is to be replaced by another node's events, because that node
 * observed the cluster more completely at the time. For example, a node that was cut off has wrongly recorded
 * all other nodes as failed. Events about the local node itself (`self`) are always kept.
 */
export function isSuperseded(
  { node, atMs }: StoredEvent,
  comparison: Comparison & { self: string },
): boolean {
  return node !== comparison.self && isBetterCovered(atMs, comparison);
}

/** Returns the other node's events that fill gaps in the local history. */
export function missingEvents(
  [mine, theirs]: [readonly StoredEvent[], readonly StoredEvent[]],
  comparison: Comparison & { self: string },
): StoredEvent[] {
  // The key by which the same event is recognized in two nodes' histories. For events of the kind "note", it
  // leaves out the node, because each node derives such notes itself and records them under its own name.
  const keyOf = ({ kind, node, id, what }: StoredEvent) =>
    `${kind} ${kind === "note" ? "" : node} ${id} ${what}`;
  const known = Map.groupBy(mine.filter((event) => !isSuperseded(event, comparison)), keyOf);
  return theirs.filter((event) =>
    isBetterCovered(event.atMs, comparison) &&
    !known.get(keyOf(event))?.some(({ atMs }) => Math.abs(atMs - event.atMs) < SAME_EVENT_MS)
  );
}

/**
 * Merges the local incidents with another node's incidents. If both nodes recorded the same incident, the
 * better informed record is kept.
 */
export function mergeIncidents(
  [mine, theirs]: [readonly StoredIncident[], readonly StoredIncident[]],
  comparison: Comparison,
): StoredIncident[] {
  const { nowMs } = comparison;
  const byTopic = Map.groupBy(mine, topicOf);
  const worst = (coverage: Coverage, each: StoredIncident) =>
    worstBetween(coverage, each.startedAtMs, each.endedAtMs || nowMs);
  const merged = new Set(mine);
  const matched = new Set<StoredIncident>();
  for (const their of theirs) {
    const same = byTopic.get(topicOf(their))?.filter((own) => overlap(own, their)) ?? [];
    for (const own of same) matched.add(own);
    if (same.length === 0) {
      const seen = worst(comparison.mine, their);
      const isKnown = byTopic.get(topicOf(their))?.some((own) => endsSameRun(own, their));
      if (!isKnown && seen < Visibility.FULL && seen <= their.visibility) merged.add(their);
    } else if (same.every((own) => isBetter([their, own], comparison))) {
      for (const own of same) merged.delete(own);
      merged.add(withEndOf(their, same.at(-1)!));
    } else if (same.length === 1 && merged.delete(same[0])) merged.add(withEndOf(same[0], their));
  }
  for (const own of mine) {
    const isRefuted = own.visibility < Visibility.FULL && worst(comparison.theirs, own) === Visibility.FULL;
    if (!isRefuted || matched.has(own)) continue;
    if (isAboutNode(own) || isOfReplaced(own, merged)) merged.delete(own);
  }
  return [...merged].sort((a, b) => a.startedAtMs - b.startedAtMs);
}

/**
 * Returns whether the incident `own`, which this node recorded, concerns a workload instance that the rest of
 * the cluster had already replaced while this node was cut off.
 */
function isOfReplaced(own: StoredIncident, all: Iterable<StoredIncident>): boolean {
  const topic = topicOf({ ...own, kind: "node-down" });
  const absences = [...all].filter((each) => each.startedAtMs <= own.endedAtMs && topicOf(each) === topic);
  return absences.sort((a, b) => a.startedAtMs - b.startedAtMs).at(-1)?.outcome.startsWith("moved-") ?? false;
}

/**
 * Returns whether two incident records both end with a move of the same run of a container. A run can be
 * moved only once, so the records then describe the same incident. This works even if the nodes' clocks
 * disagree about the incident's times.
 */
function endsSameRun(a: StoredIncident, b: StoredIncident): boolean {
  return a.outcome.startsWith("moved-") && a.outcome === b.outcome &&
    Object.entries(a.replicas).some(([id, startedAtMs]) => startedAtMs > 0 && b.replicas[id] === startedAtMs);
}

function overlap(a: StoredIncident, b: StoredIncident): boolean {
  // Allow some tolerance when comparing the times at which two nodes recorded an incident, because nodes see
  // a short incident at slightly different times. There is no tolerance if the incident is about a node being
  // down.
  const slackMs = isAboutNode(a) ? 0 : SAME_EVENT_MS;
  return a.startedAtMs <= (b.endedAtMs || Infinity) + slackMs &&
    b.startedAtMs <= (a.endedAtMs || Infinity) + slackMs;
}

function isBetter(
  [their, own]: [StoredIncident, StoredIncident],
  { mine, theirs, nowMs }: Comparison,
): boolean {
  if (their.visibility !== own.visibility) return their.visibility > own.visibility;
  // Neither node saw the incident begin, so both start times are estimates. For a node's outage, they are the
  // earliest possible start, so prefer the later one. For other incidents, they are the latest possible
  // start, so prefer the earlier one.
  if (own.visibility === Visibility.NONE && Math.abs(their.startedAtMs - own.startedAtMs) > SAME_CLOCK_MS) {
    return their.startedAtMs > own.startedAtMs === isAboutNode(own);
  }
  const fromMs = Math.min(their.startedAtMs, own.startedAtMs);
  return leadMs([theirs, mine], {
    fromMs,
    toMs: Math.max(their.endedAtMs || nowMs, own.endedAtMs || nowMs),
  }) > 0;
}

/**
 * Returns `incident` with the end time and outcome from `other`, which is another node's record of the same
 * incident. This applies only if the node that recorded `incident` was down when the incident ended.
 */
function withEndOf(incident: StoredIncident, other: StoredIncident): StoredIncident {
  const { endedAtMs, outcome, outcomeDetail } = other;
  // Adopt the other node's end time only if it is earlier by a clear margin. Times from another node are
  // skewed by the latency of the call, so each exchange would otherwise shorten the incident a little more.
  const isEarlier = endedAtMs > incident.startedAtMs &&
    endedAtMs < (incident.endedAtMs || Infinity) - SAME_CLOCK_MS;
  if (!isAboutNode(incident) || !incident.hasGap || !isEarlier) return incident;
  const total = incident.outageMs +
    (incident.downSinceMs > 0 ? Math.max(0, endedAtMs - incident.downSinceMs) : 0);
  const outageMs = Math.min(total, endedAtMs - incident.startedAtMs);
  return ended({ ...incident, outageMs, downSinceMs: 0 }, { endedAtMs, outcome, outcomeDetail });
}

/** Returns an incident with its times converted to a clock that is `offsetMs` ahead. */
export function shifted(incident: StoredIncident, offsetMs: number): StoredIncident {
  const [startedAtMs, endedAtMs, downSinceMs] = [
    incident.startedAtMs,
    incident.endedAtMs,
    incident.downSinceMs,
  ]
    .map((atMs) => atMs && atMs + offsetMs);
  return { ...incident, startedAtMs, endedAtMs, downSinceMs };
}
