/** Measures sandboxes against their targets: the steps beside Docker's API, E2B's SDK, and the CPU time beside an earlier build. */

import { programOf } from "../features/systems.ts";
import { machineFacts } from "../support/agent.ts";
import { median } from "../support/stats.ts";
import { measureCost } from "./cost.ts";
import { measureE2b } from "./e2b.ts";
import type { Row } from "./row.ts";
import { measureSteps } from "./steps.ts";

const PARTS: Record<string, () => Promise<Row[]>> = {
  steps: measureSteps,
  e2b: measureE2b,
  cost: measureCost,
};

/** Measures all parts, or those that $ROWS lists with commas. Returns Markdown. Throws for an unknown part. */
export async function sandboxesBench(): Promise<string> {
  if (programOf("hypercore") === undefined) {
    return "Not measured: this benchmark needs the absolute path of an executable in HYPERCORE_PROGRAM.";
  }
  const known = Object.keys(PARTS), names = Deno.env.get("ROWS")?.split(",") ?? known;
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) throw new Error(`Cannot measure "${unknown}": there are ${known.join(", ")}`);
  const lines = [
    machineFacts(),
    "",
    "| median, ms | | compared with | | ratio | target |",
    `|${"---|".repeat(6)}`,
  ];
  for (const name of names) {
    if (name === "cost" && programOf("earlier") === undefined) {
      lines.push("| CPU time | | not measured without HYPERCORE_PROGRAM_BEFORE | | | |");
    } else lines.push(...(await PARTS[name]()).map(lineOf));
  }
  return lines.join("\n");
}

function lineOf({ title, own, peer, other, target }: Row): string {
  const ratio = median(own) / median(other);
  const verdict = target === undefined ? "" : `≤ ${target}: ${ratio <= target ? "met" : "**missed**"}`;
  const rounded = (value: number, digits: number) =>
    value.toLocaleString("en-US", { maximumSignificantDigits: digits });
  const cells = [
    title,
    rounded(median(own), 3),
    peer,
    rounded(median(other), 3),
    rounded(ratio, 2),
    verdict,
  ];
  return `| ${cells.join(" | ")} |`;
}
