/**
 * Runs one seed of the simulation of whole nodes, and prints its timeline; see tests/sim/README.md.
 *
 * @module
 */
import { AssertionError } from "node:assert";
import { parseArgs } from "node:util";
import { Host } from "./os/host.ts";
import { loadDynamicImports } from "./os/imports.ts";
import { installOs } from "./os/mod.ts";
import { scheduler } from "./os/scheduler.ts";
import { record } from "./timeline.ts";

const { values } = parseArgs({
  args: Deno.args,
  options: {
    seed: { type: "string", default: "0" },
    fault: { type: "string", multiple: true },
    verbose: { type: "boolean", default: false },
  },
});
if (!/^\d+$/.test(values.seed)) {
  throw new Error(`Cannot use the seed "${values.seed}": it is no whole number`);
}
const seed = Number(values.seed);

installOs(seed);
const { runRounds } = await import("./rounds.ts");
await loadDynamicImports();
// An uncaught error would also end a real agent.
addEventListener("error", ({ error }) => fail(error));
addEventListener("unhandledrejection", ({ reason }) => fail(reason));
const story = new Host("world", []).boot().run(() =>
  runRounds({ seed, faults: values.fault, isVerbose: values.verbose })
);
await scheduler.run(story).catch(fail);
Deno.exit(0);

function fail(error: unknown): never {
  record(
    "FAILED",
    error instanceof AssertionError && !error.generatedMessage ? error.message : Deno.inspect(error),
  );
  Deno.exit(1);
}
