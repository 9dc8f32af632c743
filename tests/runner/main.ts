/**
 * Runs one tier of tests, for tools/test.sh: `unit [REASON]`, `changed COMMIT`, `system` or `long [NAME…]`.
 * REASON says why the story cannot run here.
 *
 * @module
 */
import { availableParallelism } from "node:os";
import { CODE_CACHES } from "../e2e/support/deno_args.ts";
import { PORT_CLAIMS } from "../support/free_port.ts";
import { affectedFiles, changedFiles } from "./changed_tests.ts";
import type { Job } from "./jobs.ts";
import { runLong } from "./long_tests.ts";
import { systemGroups, unitGroups } from "./plans.ts";
import { TestRun } from "./test_run.ts";
import { sourceFiles, type Tier, tierOf } from "./tiers.ts";

const CORES = availableParallelism();
const ONE_PER_CORE = { min: CORES, max: CORES };
/** System tests wait more than they compute, but their timeouts are real, and each may have several agents. */
const SYSTEM_JOBS = { min: Math.min(CORES + 1, 4), max: 8 };

const [tier, ...rest] = Deno.args;
Deno.exit(await (tier === "long" ? runLong(rest) : runGate()) ? 0 : 1);

/** Returns whether all tests have passed. Keeps their logs if not. */
async function runGate(): Promise<boolean> {
  const logDir = await Deno.makeTempDir({ prefix: "hypercore-tests-" }), interrupted = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    Deno.addSignalListener(signal, () => {
      interrupted.abort();
      Deno.exit(130);
    });
  }
  Deno.env.set(PORT_CLAIMS, await Deno.makeTempDir({ dir: logDir, prefix: "ports-" }));
  const run = new TestRun({ logDir, print: console.log, signal: interrupted.signal }),
    bundle = `${logDir}/bundle`;
  if (tier === "unit") await runUnit(run, { bundle, obstacle: rest[0] });
  else if (tier === "changed") await runChanged(run, rest[0]);
  else await runSystem(run, bundle);
  if (run.hasFailed) console.log(`The whole output is in ${logDir}.`);
  else await Deno.remove(logDir, { recursive: true });
  run.report();
  return !run.hasFailed;
}

async function runUnit(
  run: TestRun,
  { bundle, obstacle }: { bundle: string; obstacle?: string },
): Promise<void> {
  const checks = [
    { name: "formatting", command: ["deno", "fmt", "--check"] },
    { name: "lint", command: ["deno", "lint"] },
    {
      name: "examples in doc comments",
      command: ["deno", "test", "-A", "--no-check", "--quiet", "--doc", "--ignore=**/*_test.ts,.tools,build"],
    },
    ...obstacle ? [] : [bundling(bundle)],
  ];
  await run.stage("format and lint", { jobs: checks, concurrency: ONE_PER_CORE });
  if (run.hasFailed) return;
  // The type check uses one core for minutes, so the tests run beside it.
  const types = { name: "types", command: ["deno", "check", "--doc", "--quiet", "."] };
  await run.stage("types, simulations and unit tests", {
    jobs: [types, ...jobsOf(unitGroups(filesOf("unit")))],
    concurrency: ONE_PER_CORE,
  });
  const title = "a database survives the death of one of three nodes";
  if (obstacle) return run.skip(title, obstacle);
  useBundle(bundle);
  await run.stage(title, { jobs: [{ files: filesOf("story") }], concurrency: ONE_PER_CORE });
}

async function runChanged(run: TestRun, since: string): Promise<void> {
  const paths = [...sourceFiles(), ...sourceFiles(".tsx")];
  const sources = new Map(paths.map((path) => [path, Deno.readTextFileSync(path)]));
  const affected = affectedFiles(changedFiles(since), sources);
  const files = filesOf("unit").filter((file) => affected.has(file));
  console.log(`Files of unit tests that the changes since ${since} affect: ${files.length}`);
  await run.stage("unit tests", { jobs: jobsOf(unitGroups(files)), concurrency: ONE_PER_CORE });
}

async function runSystem(run: TestRun, bundle: string): Promise<void> {
  const generated = { name: "generated code", command: ["tools/gen.sh", "--check"] };
  await run.stage("bundle and generated code", {
    jobs: [bundling(bundle), generated],
    concurrency: ONE_PER_CORE,
  });
  if (run.hasFailed) return;
  useBundle(bundle);
  await run.stage("system tests", {
    jobs: systemGroups(filesOf("system")).map((files) => ({ files, hasOwnMounts: true })),
    concurrency: SYSTEM_JOBS,
  });
  await run.diagnoseAlone();
}

/** Returns the job that builds the bundle from which real agents and commands run. */
function bundling(dir: string): Job {
  return { name: "bundle", command: ["env", "HYPERCORE_BUILD=bundle", "tools/build.sh", dir] };
}

/** Makes the real agents and commands of all later jobs run from a bundle. */
function useBundle(dir: string): void {
  Deno.env.set("HYPERCORE_BUNDLE", dir);
  Deno.env.set(CODE_CACHES, `${dir}-caches`);
}

function filesOf(tier: Tier): string[] {
  return sourceFiles().filter((file) => tierOf(file) === tier);
}

function jobsOf(groups: readonly string[][]): Job[] {
  return groups.map((files) => ({ files }));
}
