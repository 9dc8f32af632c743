import {
  type StoredEvent,
  type StoredIncident,
  Visibility,
} from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { type Coverage, leadMs, visibilityAt, worstBetween } from "./coverage.ts";
import { SAME_CLOCK_MS } from "./limits.ts";
import { isAboutNode, topicOf } from "./observation.ts";
import { ended } from "./outcomes.ts";

/** The coverages of this node's history and of another node's. Times are milliseconds since the epoch on this node's clock. */
export interface Comparison {
  mine: Coverage;
  theirs: Coverage;
  nowMs: number;
}

/** Maximum difference between the times at which two nodes record the same event, milliseconds. */
const SAME_EVENT_MS = 5_000;

/** Reports whether the other node has seen more of a moment than this one. */
export function isBetterCovered(
  atMs: number,
  { mine, theirs }: Pick<Comparison, "mine" | "theirs">,
): boolean {
  return visibilityAt(theirs, atMs) > visibilityAt(mine, atMs);
}

/** Reports whether this node's events of a moment may be repeated among those that fill its gaps. */
export function isNearGap(atMs: number, { mine, theirs }: Comparison): boolean {
  return [-SAME_EVENT_MS, 0, SAME_EVENT_MS].some((shiftMs) =>
    isBetterCovered(atMs + shiftMs, { mine, theirs })
  );
}

/**
 * Reports whether one of this node's events gives way to those of the other node, which has covered its time better. A node that was
 * cut off has taken all others for failed, but it knows best about itself, which is `self`.
 */
export function isSuperseded(
  { node, atMs }: StoredEvent,
  comparison: Comparison & { self: string },
): boolean {
  return node !== comparison.self && isBetterCovered(atMs, comparison);
}

/** Returns the events of the other node that fill this one's gaps. */
export function missingEvents(
  [mine, theirs]: [readonly StoredEvent[], readonly StoredEvent[]],
  comparison: Comparison & { self: string },
): StoredEvent[] {
  // Each node reports the notes that all derive under its own name.
  const keyOf = ({ kind, node, id, what }: StoredEvent) =>
    `${kind} ${kind === "note" ? "" : node} ${id} ${what}`;
  const known = Map.groupBy(mine.filter((event) => !isSuperseded(event, comparison)), keyOf);
  return theirs.filter((event) =>
    isBetterCovered(event.atMs, comparison) &&
    !known.get(keyOf(event))?.some(({ atMs }) => Math.abs(atMs - event.atMs) < SAME_EVENT_MS)
  );
}

/** Returns this node's incidents with those of another node. Of two accounts of one incident, the better informed one remains. */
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

/** Reports whether `own` is only what a node that was cut off has seen of an instance that the others have replaced. */
function isOfReplaced(own: StoredIncident, all: Iterable<StoredIncident>): boolean {
  const topic = topicOf({ ...own, kind: "node-down" });
  const absences = [...all].filter((each) => each.startedAtMs <= own.endedAtMs && topicOf(each) === topic);
  return absences.sort((a, b) => a.startedAtMs - b.startedAtMs).at(-1)?.outcome.startsWith("moved-") ?? false;
}

/** Recognizes an incident without its times, which differ between nodes once a clock has been set: a run is moved only once. */
function endsSameRun(a: StoredIncident, b: StoredIncident): boolean {
  return a.outcome.startsWith("moved-") && a.outcome === b.outcome &&
    Object.entries(a.replicas).some(([id, startedAtMs]) => startedAtMs > 0 && b.replicas[id] === startedAtMs);
}

function overlap(a: StoredIncident, b: StoredIncident): boolean {
  // Nodes see a short incident at slightly different times.
  const slackMs = isAboutNode(a) ? 0 : SAME_EVENT_MS;
  return a.startedAtMs <= (b.endedAtMs || Infinity) + slackMs &&
    b.startedAtMs <= (a.endedAtMs || Infinity) + slackMs;
}

function isBetter(
  [their, own]: [StoredIncident, StoredIncident],
  { mine, theirs, nowMs }: Comparison,
): boolean {
  if (their.visibility !== own.visibility) return their.visibility > own.visibility;
  // Both starts are only bounds, of which the closer one counts.
  if (own.visibility === Visibility.NONE && Math.abs(their.startedAtMs - own.startedAtMs) > SAME_CLOCK_MS) {
    return their.startedAtMs > own.startedAtMs === isAboutNode(own);
  }
  const fromMs = Math.min(their.startedAtMs, own.startedAtMs);
  return leadMs([theirs, mine], {
    fromMs,
    toMs: Math.max(their.endedAtMs || nowMs, own.endedAtMs || nowMs),
  }) > 0;
}

/** Returns an incident with the end that another account has, if its own node was away then. */
function withEndOf(incident: StoredIncident, other: StoredIncident): StoredIncident {
  const { endedAtMs, outcome, outcomeDetail } = other;
  // Without the margin, each exchange of the same account would shorten it by the delay of the call.
  const isEarlier = endedAtMs > incident.startedAtMs &&
    endedAtMs < (incident.endedAtMs || Infinity) - SAME_CLOCK_MS;
  if (!isAboutNode(incident) || !incident.hasGap || !isEarlier) return incident;
  const total = incident.outageMs +
    (incident.downSinceMs > 0 ? Math.max(0, endedAtMs - incident.downSinceMs) : 0);
  const outageMs = Math.min(total, endedAtMs - incident.startedAtMs);
  return ended({ ...incident, outageMs, downSinceMs: 0 }, { endedAtMs, outcome, outcomeDetail });
}

/** Returns an incident with its times on a clock that is `offsetMs` ahead. */
export function shifted(incident: StoredIncident, offsetMs: number): StoredIncident {
  const [startedAtMs, endedAtMs, downSinceMs] = [
    incident.startedAtMs,
    incident.endedAtMs,
    incident.downSinceMs,
  ]
    .map((atMs) => atMs && atMs + offsetMs);
  return { ...incident, startedAtMs, endedAtMs, downSinceMs };
}
