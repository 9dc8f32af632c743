/** Longest time between two answers that is no outage, milliseconds. The clients' own pauses are shorter. */
const MAX_GAP_MS = 2_000;

/** Returns for how long a service gave no client an answer in a period, given the ascending times of its answers. All are milliseconds. */
export function outageMs(
  answersMs: readonly number[],
  { fromMs, toMs }: { fromMs: number; toMs: number },
): number {
  const times = [fromMs, ...answersMs.filter((atMs) => atMs > fromMs && atMs < toMs), toMs];
  return sum(times.slice(1).map((atMs, before) => atMs - times[before]).filter((ms) => ms > MAX_GAP_MS));
}

/** The time for which a service did not answer in a round. */
export interface Outage {
  service: string;
  ms: number;
  /** Whether its node had a fault. */
  isHit: boolean;
  /** Whether an operation or a killed process may have added to it. */
  isRequested: boolean;
}

/** Formats the outages of one round as a line. */
export function outageLine(outages: readonly Outage[]): string {
  return `seconds without an answer: ${
    outages.map((each) => `${each.service} ${cell([each]).trim()}`).join(", ")
  }`;
}

/** Formats the sums of outages as the lines of a table, with a row for each kind of round and a column for each service. */
export function outageTable(rounds: readonly { name: string; outages: readonly Outage[] }[]): string[] {
  const services = rounds[0]?.outages.map(({ service }) => service) ?? [];
  const kinds = [...Map.groupBy(rounds, ({ name }) => name)].sort(([a], [b]) => a.localeCompare(b));
  const rows = [
    ["seconds without an answer", "rounds", ...services.map((name) => `${name}  `)],
    ...[...kinds, ["total", rounds] as const].map(([name, all]) => [
      name,
      `${all.length}`,
      ...services.map((_, i) => cell(all.map(({ outages }) => outages[i]))),
    ]),
  ];
  const widths = rows[0].map((_, i) => Math.max(...rows.map((row) => row[i].length)));
  return [
    ...rows.map((row) =>
      row.map((text, i) => i === 0 ? text.padEnd(widths[i]) : text.padStart(widths[i])).join("  ").trimEnd()
    ),
    "* its node had a fault; + an operation or a killed process may have added to it",
  ];
}

function cell(outages: readonly Outage[]): string {
  const marks = (outages.some(({ isHit }) => isHit) ? "*" : "") +
    (outages.some(({ isRequested }) => isRequested) ? "+" : "");
  return `${Math.round(sum(outages.map(({ ms }) => ms)) / 1_000)}${marks.padEnd(2)}`;
}

function sum(values: readonly number[]): number {
  return values.reduce((a, b) => a + b, 0);
}
