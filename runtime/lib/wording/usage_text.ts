/**
 * Describes the gaps in usage, for `hypercore usage` and the dashboard. Also runs in browsers.
 *
 * @module
 */

import { someOf } from "./repeats.ts";

/** A time for which usage is unknown. See `UsageGap` in usage.proto. */
interface Gap {
  node: string;
  sinceMs: number;
  untilMs: number;
  reason: string;
  names: readonly string[];
}

/** Describes a gap. `formatTime` formats milliseconds since the epoch. */
export function gapText(
  { node, sinceMs, untilMs, reason, names }: Gap,
  formatTime: (ms: number) => string,
): string {
  const period = `from ${formatTime(sinceMs)} to ${formatTime(untilMs)}`;
  const place = node === "" ? "of the cluster" : `on node "${node}"`;
  const concerned = names.length === 0 ? "" : `. It concerns ${someOf(names)}`;
  return `Gap: the usage ${place} ${period} is missing: ${reason}${concerned}`;
}
