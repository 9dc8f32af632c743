import { median, quantile } from "../support/stats.ts";
import type { Load } from "./loads.ts";

/** A load on Hypercore and on others. */
export interface Comparison {
  /** What is measured, with its unit. */
  title: string;
  /** Whether less is better, which makes the targets upper bounds. */
  isTime?: boolean;
  /** Number of turns in each round; 1 by default. */
  turnsPerRound?: number;
  own: Load;
  /** Each `target` bounds Hypercore's figure ÷ the peer's. It suffices to meet one of them. A control has no target. */
  peers: { name: string; load: Load; target?: number }[];
}

/** Head of the table whose lines {@linkcode compare} returns. */
export const TABLE_HEAD = [
  "| median | Hypercore | beside | its figure | ratio | quartiles | target | |",
  "|---|---|---|---|---|---|---|---|",
];

/** Runs the loads in turns, in rotating order. Returns a line of Markdown for each peer, with the median of the turns' ratios. */
export async function compare(
  { title, isTime, turnsPerRound = 1, own, peers }: Comparison,
  { rounds, seconds }: { rounds: number; seconds: number },
): Promise<string[]> {
  const loads = [own, ...peers.map(({ load }) => load)];
  const samples = loads.map((): number[] => []);
  // The first round is a warm-up.
  for (let turn = 0; turn < (rounds + 1) * turnsPerRound; turn++) {
    for (const place of loads.keys()) {
      const i = (place + turn) % loads.length;
      const sample = await loads[i](seconds);
      if (turn >= turnsPerRound) samples[i].push(sample);
    }
  }
  const [ours, ...theirs] = samples;
  const ratios = theirs.map((values) => values.map((value, turn) => ours[turn] / value));
  const met = peers.map(({ target }, i) =>
    target !== undefined && (isTime ? median(ratios[i]) <= target : median(ratios[i]) >= target)
  );
  return peers.map(({ name, target }, i) => {
    const cells = [
      ...i === 0 ? [title, figure(ours)] : ["", ""],
      name,
      figure(theirs[i]),
      median(ratios[i]).toFixed(2),
      [0.25, 0.75].map((share) => quantile(ratios[i], share).toFixed(2)).join(" to "),
      ...target === undefined ? ["", ""] : [
        `${i === 0 ? "" : "or "}${isTime ? "≤" : "≥"} ${Number(target.toFixed(2))}`,
        met[i] ? "**met**" : met.includes(true) ? "missed" : "**missed**",
      ],
    ];
    return `| ${cells.join(" | ")} |`;
  });
}

/**
 * Splits a run that measures several things into one load for each. The function that this returns takes the index of a figure.
 * Only the load that is compared first performs the runs; the other loads read their samples from the same runs.
 */
export function sharedRuns(run: () => Promise<number[]>): (index: number) => Load {
  const results: number[][] = [];
  return (index) => {
    let turn = 0;
    return async () => (results[turn++] ??= await run())[index];
  };
}

function figure(samples: readonly number[]): string {
  return median(samples).toLocaleString("en-US", { maximumSignificantDigits: 3 });
}
