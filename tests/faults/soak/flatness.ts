import { median } from "../../bench/support/stats.ts";

/**
 * What is measured of a node, with the growth from the third quarter of a run to the last one that counts as flat. A restart of the
 * agent resets those that belong to its process.
 */
const MEASURES = {
  /** Of the whole process, with the proxy's workers and what the C library retains. */
  residentMiB: { tolerance: 16, isOfProcess: true },
  /** Objects and buffers of the main thread, after a garbage collection. */
  heapMiB: { tolerance: 2, isOfProcess: true },
  descriptors: { tolerance: 4, isOfProcess: true },
  /** Data and state directories, without volumes and without the next measure. */
  diskMiB: { tolerance: 1, isOfProcess: false },
  /** Logs, proofs and the journal of records. They grow by design, up to limits that a run does not reach. */
  historyMiB: { tolerance: 4, isOfProcess: false },
};
/** Fewest samples of a node with which the median of a quarter ignores an outlier. */
export const MIN_SAMPLES = 12;

type Measure = keyof typeof MEASURES;

/** What a node uses at one moment. `pid` is that of its agent. */
export type Sample = { node: string; pid: number } & Record<Measure, number>;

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
    for (const [measure, { tolerance, isOfProcess }] of Object.entries(MEASURES)) {
      if (isOfProcess && !isOneProcess(all)) continue;
      const [before, after] = quarters.map((quarter) =>
        median(quarter.map((each) => each[measure as Measure]))
      );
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
