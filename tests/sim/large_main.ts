import { parseArgs } from "node:util";
import { Progress } from "./cluster_progress.ts";
import { runLargeCluster } from "./large_cluster.ts";

const DEFAULTS = {
  seed: 1,
  nodes: 2_000,
  workloads: 20_000,
  "deploys-per-day": 5_000,
  seconds: 40,
  deaths: 1,
};

/** Runs {@linkcode runLargeCluster} from the command line, and prints its report. A violation ends it with an error. */
function main(args: string[]): number {
  const options = Object.fromEntries(
    Object.keys(DEFAULTS).map((name) => [name, { type: "string" } as const]),
  );
  const given = Object.entries(parseArgs({ args, options }).values).map((
    [name, text],
  ) => [name, Number(text)]);
  const flags: typeof DEFAULTS = { ...DEFAULTS, ...Object.fromEntries(given) };
  if (!Object.values(flags).every((value) => Number.isSafeInteger(value) && value >= 0)) {
    console.error("Cannot run: all flags take whole numbers");
    return 2;
  }
  const progress = new Progress({
    nowMs: () => performance.now(),
    memory: Deno.memoryUsage,
    write: console.error,
  });
  const report = runLargeCluster({
    ...flags,
    deploysPerDay: flags["deploys-per-day"],
    phase(name, world) {
      if (name === "idle") progress.observe(world);
      progress.phase(name);
    },
  });
  console.log(JSON.stringify({ ...flags, ...report }));
  return 0;
}

Deno.exit(main(Deno.args));
