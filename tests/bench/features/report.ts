import { type Measurement, type Result, SCALE } from "./measure.ts";

/** Growth of the CPU time, at ten times the input, above which a row is flagged. The margin is for noise. */
const MAX_GROWTH = 1.2 * SCALE;

const HEAD = [
  "| row | interface | size | CPU, ms | of which client | wall, ms | beside | its CPU | its wall | CPU ratio | growth | target |",
  "|---|---|---|---|---|---|---|---|---|---|---|---|",
];

/** Returns Markdown: a table with the worst ratio at the large size first, then the rows that grow too fast or have failed. */
export function report(results: readonly Result[]): string {
  const measured = results.filter(({ problem }) => problem === undefined);
  const largeRatio = ({ measurements }: Result) => ratioOf(measurements[1]) ?? 0;
  const growing = measured.filter((result) => growthOf(result) > MAX_GROWTH).map(({ row }) => row.name);
  const failures = results.flatMap(({ row, problem }) =>
    problem === undefined ? [] : [`- **${row.name} failed.** ${problem.replace(/\s+/g, " ")}`]
  );
  return [
    ...HEAD,
    ...measured.toSorted((a, b) => largeRatio(b) - largeRatio(a)).map(lineOf),
    "",
    `Rows that grow faster than their input: ${growing.join(", ") || "none"}.`,
    "",
    ...failures,
  ].join("\n").trimEnd();
}

function lineOf(result: Result): string {
  const { subject, row, measurements } = result;
  const both = (valueOf: (each: Measurement) => number | undefined) =>
    measurements.map((each) => figure(valueOf(each))).join(" / ");
  const growth = growthOf(result);
  const cells = [
    row.name,
    row.via ?? "CLI",
    `${figure(subject.size)} / ${figure(SCALE * subject.size)} ${subject.unit}`,
    both(({ own }) => Math.round(own.cpuMs)),
    both(({ own }) => Math.round(own.clientMs)),
    both(({ own }) => Math.round(own.wallMs)),
    row.beside.name,
    both(({ peer }) => peer && Math.round(peer.cpuMs)),
    both(({ peer }) => peer && Math.round(peer.wallMs)),
    both(ratioOf),
    growth > MAX_GROWTH ? `**${growth.toFixed(1)}**` : growth.toFixed(1),
    verdict(result),
  ];
  return `| ${cells.join(" | ")} |`;
}

function verdict({ row: { target, targetSize }, measurements: [usual, large] }: Result): string {
  if (target === undefined) return "";
  const [ratio, bound] = targetSize === "usual"
    ? [ratioOf(usual), `≤ ${target} at the usual size`]
    : [ratioOf(large), `≤ ${target}`];
  if (ratio === undefined) return `${bound}, not measured`;
  return `${bound}, **${ratio <= target ? "met" : "missed"}**`;
}

function ratioOf({ own, peer }: Measurement): number | undefined {
  return peer && own.cpuMs / peer.cpuMs;
}

function growthOf({ measurements: [usual, large] }: Result): number {
  return large.own.cpuMs / usual.own.cpuMs;
}

function figure(value: number | undefined): string {
  return value?.toLocaleString("en-US", { maximumSignificantDigits: 3 }) ?? "–";
}
