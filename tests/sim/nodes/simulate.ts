import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { FEW_COLLECTIONS } from "../../runner/jobs.ts";
import type { FaultName } from "./faults.ts";

const MAIN = fileURLToPath(new URL("./main.ts", import.meta.url));
/** Start of a round in a timeline. */
const ROUND = /^(?= *[\d:.]+ {2}round )/m;

/** The result of a seed. */
export interface Simulation {
  timeline: string;
  /** Number of rounds that have begun. */
  rounds: number;
  /** The timeline of the round that has failed, and the command that repeats the run; absent if all have passed. */
  failure?: string;
}

/** Runs a seed in a process of its own, with these faults or else random ones. */
export async function simulate(seed: number, faults: readonly string[] = []): Promise<Simulation> {
  const args = ["--seed", String(seed), ...faults.flatMap((name) => ["--fault", name])];
  const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["run", "--allow-read", "--allow-env", "--no-prompt", FEW_COLLECTIONS, MAIN, ...args],
  }).output();
  const [timeline, errors] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes)),
    parts = timeline.split(ROUND);
  const command = `deno task sim:nodes ${args.map((arg) => arg.includes(" ") ? `"${arg}"` : arg).join(" ")}`;
  const failure = success
    ? undefined
    : `${parts.at(-1)}${errors}\nSeed ${seed} fails. To repeat it: ${command}`;
  return { timeline, rounds: parts.length - 1, failure };
}

/** Asserts that a seed, which also selects the number of copies, passes these rounds. Returns its timeline. */
export async function survive(seed: number, faults: FaultName[]): Promise<string> {
  const { failure, rounds, timeline } = await simulate(seed, faults);
  if (failure !== undefined) assert.fail(failure);
  assert.equal(rounds, faults.length);
  return timeline;
}
