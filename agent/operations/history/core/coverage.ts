import { Visibility } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { MAX_PERIODS } from "./limits.ts";

/**
 * How completely a node observed the cluster over time. The periods are in chronological order, and each
 * lasts until the next one starts. Nothing is known about the time before the first period. Times are in
 * milliseconds since the Unix epoch.
 */
export type Coverage = readonly { fromMs: number; visibility: Visibility }[];

export function visibilityAt(coverage: Coverage, atMs: number): Visibility {
  return coverage.findLast(({ fromMs }) => fromMs <= atMs)?.visibility ?? Visibility.NONE;
}

/** Returns how much of the cluster a node could observe at the worst moment between two times. */
export function worstBetween(coverage: Coverage, fromMs: number, toMs: number): Visibility {
  const later = coverage.filter((period) => period.fromMs > fromMs && period.fromMs < toMs);
  return Math.min(visibilityAt(coverage, fromMs), ...later.map(({ visibility }) => visibility));
}

/**
 * Compares how completely two nodes, `a` and `b`, observed the cluster within a time range. Returns the time
 * for which `a` saw more than `b`, minus the time for which it saw less, in milliseconds.
 */
export function leadMs(
  [a, b]: [Coverage, Coverage],
  { fromMs, toMs }: { fromMs: number; toMs: number },
): number {
  const times = [fromMs, ...changesOf(a, b).filter((atMs) => atMs > fromMs && atMs < toMs), toMs];
  return times.slice(0, -1).reduce(
    (sum, atMs, i) => sum + Math.sign(visibilityAt(a, atMs) - visibilityAt(b, atMs)) * (times[i + 1] - atMs),
    0,
  );
}

/**
 * `coverage` lists how much of the cluster a node could see in each period. Returns a copy of that list in
 * which all time from `fromMs` on has the given `visibility`.
 */
export function continued(coverage: Coverage, fromMs: number, visibility: Visibility): Coverage {
  return normalized([...coverage.filter((period) => period.fromMs < fromMs), { fromMs, visibility }]);
}

/**
 * Returns a copy of `coverage`, which lists how much of the cluster this node could see in each period. In
 * the copy, the node saw at most a minority from `fromMs` on. That marks this part of the node's incident
 * history as possibly incomplete, so it is fetched from another node.
 */
export function doubted(coverage: Coverage, fromMs: number): Coverage {
  const later = [
    { fromMs, visibility: visibilityAt(coverage, fromMs) },
    ...coverage.filter((period) => period.fromMs > fromMs),
  ];
  return normalized([
    ...coverage.filter((period) => period.fromMs < fromMs),
    ...later.map((period) => ({ ...period, visibility: Math.min(period.visibility, Visibility.MINORITY) })),
  ]);
}

/**
 * Merges two nodes' lists of how completely they observed the cluster over time, taking the better visibility
 * at each point in time.
 */
export function bestOf(a: Coverage, b: Coverage): Coverage {
  return normalized(
    changesOf(a, b).map((fromMs) => ({
      fromMs,
      visibility: Math.max(visibilityAt(a, fromMs), visibilityAt(b, fromMs)),
    })),
  );
}

function changesOf(a: Coverage, b: Coverage): number[] {
  return [...new Set([...a, ...b].map(({ fromMs }) => fromMs))].sort((x, y) => x - y);
}

function normalized(periods: Coverage): Coverage {
  const changes = periods.filter(({ visibility }, i) =>
    visibility !== (periods[i - 1]?.visibility ?? Visibility.NONE)
  );
  if (changes.length <= MAX_PERIODS) return changes;
  // The list of periods that says how completely this node observed the cluster is too long, so merge the
  // oldest periods into one. Mark that one as fully observed, or this node would keep fetching its history
  // from other nodes.
  return [{ fromMs: changes[0].fromMs, visibility: Visibility.FULL }, ...changes.slice(1 - MAX_PERIODS)];
}
