import { Visibility } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { MAX_PERIODS } from "./limits.ts";

/**
 * How well a history covers each time: periods in chronological order, each of which lasts until the next. Nothing is known of the
 * time before the first. Times are milliseconds since the epoch.
 */
export type Coverage = readonly { fromMs: number; visibility: Visibility }[];

export function visibilityAt(coverage: Coverage, atMs: number): Visibility {
  return coverage.findLast(({ fromMs }) => fromMs <= atMs)?.visibility ?? Visibility.NONE;
}

/** Returns the worst visibility between two times. */
export function worstBetween(coverage: Coverage, fromMs: number, toMs: number): Visibility {
  const later = coverage.filter((period) => period.fromMs > fromMs && period.fromMs < toMs);
  return Math.min(visibilityAt(coverage, fromMs), ...later.map(({ visibility }) => visibility));
}

/** Returns for how long between two times a coverage is better than another one, less the time for which it is worse. */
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

/** Returns a coverage in which everything from `fromMs` on has this visibility. */
export function continued(coverage: Coverage, fromMs: number, visibility: Visibility): Coverage {
  return normalized([...coverage.filter((period) => period.fromMs < fromMs), { fromMs, visibility }]);
}

/** Returns a coverage in which nothing from `fromMs` on counts as fully seen, so that a node which has seen it fills it in. */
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

/** Returns the better of two coverages for each time. */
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
  // The oldest periods count as covered, so that they are not fetched again and again.
  return [{ fromMs: changes[0].fromMs, visibility: Visibility.FULL }, ...changes.slice(1 - MAX_PERIODS)];
}
