import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { MixedBuilds } from "./mixed_builds.ts";
import { runFaults } from "./run.ts";

/** Runs the randomized fault test from the command line; exits with 1 when a rule is violated. */
async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      minutes: { type: "string", default: "10" },
      seed: { type: "string", default: `${crypto.getRandomValues(new Uint32Array(1))[0]}` },
      nodes: { type: "string", default: "5" },
      workloads: { type: "string", default: "10" },
      databases: { type: "string", default: "4" },
      mixed: { type: "boolean" },
      from: { type: "string" },
      logs: { type: "string" },
    },
  });
  const [minutes, ...counts] = [values.minutes, values.seed, values.nodes, values.workloads, values.databases]
    .map(Number);
  const [seed, nodes, workloads, databases] = counts;
  if (
    !(minutes > 0 && nodes >= 3 && databases >= 1) || !counts.every((n) => Number.isSafeInteger(n) && n >= 0)
  ) {
    console.error(
      "Cannot run: --minutes, --seed and the sizes are numbers, with at least 3 nodes and 1 database",
    );
    return 2;
  }
  console.log(`seed ${seed}`);
  try {
    const size = { nodes, workloads, databases };
    const dir = values.logs === undefined ? undefined : resolve(values.logs);
    if (dir !== undefined) await Deno.mkdir(dir);
    const { from, mixed = from !== undefined } = values;
    await using builds = mixed ? await MixedBuilds.create({ from, nodes }) : undefined;
    if (builds !== undefined) console.log(`the earlier build is of ${builds.earlierCommit}`);
    const totals = await runFaults({ seed, size, builds, dir, forMs: minutes * 60_000, print: console.log });
    console.log(
      `ok: ${Object.entries(totals).map(([what, count]) => `${count} ${what}`).join(", ")}; seed ${seed}`,
    );
    return 0;
  } catch (error) {
    console.error(error instanceof SuppressedError || !(error instanceof Error) ? error : error.message);
    return 1;
  }
}

Deno.exit(await main());
