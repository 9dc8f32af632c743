/**
 * Describes the gaps in usage, for `hypercore usage` and the dashboard. Also runs in browsers.
 *
 * @module
 */

/** A time for which the usage on a node is unknown. */
interface Gap {
  node: string;
  sinceMs: number;
  untilMs: number;
  reason: string;
}

/** Describes a gap. `formatTime` formats milliseconds since the epoch. */
export function gapText({ node, sinceMs, untilMs, reason }: Gap, formatTime: (ms: number) => string): string {
  const period = `from ${formatTime(sinceMs)} to ${formatTime(untilMs)}`;
  return `Gap: the usage on node "${node}" ${period} is missing: ${reason}`;
}
