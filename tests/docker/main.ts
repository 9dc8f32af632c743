/**
 * Runs the same Compose files and commands on Docker and on Hypercore, and prints what the services see differently. Needs root.
 *
 *     deno task docker [--record] [--compose PROGRAM] [SCENARIO…]
 *     deno task docker --random COUNT [--seed FIRST] [--compose PROGRAM]
 *
 * `--record` runs only Docker, and renews recorded/.
 */

import { parseArgs } from "node:util";
import { compare } from "./comparison.ts";
import { startDocker, startHypercore } from "./engines.ts";
import { randomScenario } from "./random_scenario.ts";
import { record, saveRecording } from "./recording.ts";
import type { Scenario } from "./scenario.ts";
import { SCENARIOS } from "./scenarios.ts";

const PATIENCE_MS = 10_000;

const { values: options, positionals: names } = parseArgs({
  args: Deno.args,
  allowPositionals: true,
  options: {
    record: { type: "boolean" },
    compose: { type: "string" },
    random: { type: "string" },
    seed: { type: "string", default: "1" },
  },
});
const scenarios = chosenScenarios();
await using owned = new AsyncDisposableStack();
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  Deno.addSignalListener(signal, () => {
    console.log("ending after this scenario");
    scenarios.length = 0;
    Deno.exitCode = 1;
  });
}
const docker = await startDocker(owned, options.compose);
const judge = (await docker.run(["version"], docker.dir)).out.trim();
console.log(judge);
const hypercore = options.record ? undefined : await startHypercore(owned);
for (const scenario of scenarios) {
  const { observations, transcript } = await record(docker, scenario);
  if (observations.some(({ node }) => node.command === "fails")) {
    console.log(`${scenario.name}: a command fails on Docker\n${transcript}`);
    Deno.exitCode = 1;
  } else if (hypercore === undefined) {
    await saveRecording(scenario, { observations, judge });
    console.log(`${scenario.name}: recorded`);
  } else {
    const { problems, transcript } = await compare(hypercore, {
      scenario,
      observations,
      patienceMs: PATIENCE_MS,
    });
    console.log(`${scenario.name}: ${problems.length} unexplained differences`);
    if (problems.length === 0) continue;
    console.log([...problems, JSON.stringify(scenario.steps), transcript].join("\n"));
    Deno.exitCode = 1;
  }
}

function chosenScenarios(): Scenario[] {
  if (options.random !== undefined) {
    const [length, first] = [options.random, options.seed].map(Number);
    if (!(length > 0 && Number.isInteger(first))) throw new Error("--random and --seed take numbers");
    return Array.from({ length }, (_, index) => randomScenario(first + index));
  }
  const unknown = names.find((name) => !SCENARIOS.some((scenario) => scenario.name === name));
  if (unknown !== undefined) throw new Error(`Cannot run "${unknown}": scenarios.ts has no such scenario`);
  return SCENARIOS.filter(({ name }) => names.length === 0 || names.includes(name));
}
