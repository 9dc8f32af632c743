import { AUDIT_FILE } from "../../../agent/api/audit/audit_log.ts";
import { PROOFS_DIR } from "../../../agent/trust/proof/log.ts";
import { median } from "../../bench/support/stats.ts";
import { type Sample, sum } from "./sample.ts";

/** Paths in the data directory that keep the past, up to an age or a size. */
const HISTORY = [
  "logs",
  "ended-logs",
  PROOFS_DIR,
  AUDIT_FILE,
  "history",
  "cluster/records",
  "containerd/containerd.log",
];

interface Measure {
  of: (sample: Sample) => number;
  /** Growth from the third quarter of a run to the last one that counts as flat. */
  tolerance: number;
  /** Whether a restart of the agent resets it. */
  isOfProcess: boolean;
}

/**
 * Nothing expires within two hours, so the tolerances leave room for what a quarter's 30 deploys add by design. That this growth ends
 * is shown by tests/long/node/leak_test.ts, in which months pass.
 */
const MEASURES: Record<string, Measure> = {
  residentMiB: { of: (sample) => sample.residentMiB, tolerance: 16, isOfProcess: true },
  heapKiB: { of: (sample) => sample.heapBytes / 1_024, tolerance: 30 * 16, isOfProcess: true },
  descriptors: { of: (sample) => sample.descriptors, tolerance: 4, isOfProcess: true },
  diskMiB: { of: (sample) => usedMiB(sample, { isHistory: false }), tolerance: 1, isOfProcess: false },
  historyMiB: { of: (sample) => usedMiB(sample, { isHistory: true }), tolerance: 4, isOfProcess: false },
};
/** Fewest samples of a node with which the median of a quarter ignores an outlier. */
export const MIN_SAMPLES = 12;

/** Result of {@linkcode judgeFlatness}, as lines of text. A run is flat if it has no `problems`. */
export interface Verdict {
  trends: string[];
  problems: string[];
}

/**
 * Compares the medians of the last two quarters of each node's samples, which are in the order of time. Measures of a process count
 * only for agents that were never restarted, and there must be one.
 */
export function judgeFlatness(samples: readonly Sample[]): Verdict {
  const verdict: Verdict = { trends: [], problems: [] };
  const byNode = Map.groupBy(samples, ({ node }) => node);
  if (!byNode.values().some(isOneProcess)) {
    verdict.problems.push("no agent ran throughout, and a restart hides a leak");
  }
  for (const [node, all] of byNode) {
    const count = Math.floor(all.length / 4);
    if (all.length < MIN_SAMPLES) {
      verdict.problems.push(`${node} has ${all.length} samples, and a verdict needs ${MIN_SAMPLES}`);
      continue;
    }
    const quarters = [all.slice(-2 * count, -count), all.slice(-count)];
    for (const [measure, { of, tolerance, isOfProcess }] of Object.entries(MEASURES)) {
      if (isOfProcess && !isOneProcess(all)) continue;
      const [before, after] = quarters.map((quarter) => median(quarter.map(of)));
      const trend = `${node} ${measure}: ${before.toFixed(1)}, then ${after.toFixed(1)}`;
      verdict.trends.push(trend);
      if (!(after - before <= tolerance)) verdict.problems.push(`${trend}; it may grow by ${tolerance}`);
    }
  }
  return verdict;
}

function isOneProcess(samples: readonly Sample[]): boolean {
  return samples.every(({ pid }) => pid === samples[0].pid);
}

function usedMiB({ diskBytes }: Sample, { isHistory }: { isHistory: boolean }): number {
  const paths = Object.keys(diskBytes).filter((path) => HISTORY.includes(path) === isHistory);
  return sum(paths.map((path) => diskBytes[path])) / 2 ** 20;
}
