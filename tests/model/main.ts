/** The long form of the model-based test: `tests/long/model.sh`. See docs/development/testing.md. */
import { parseArgs } from "node:util";
import { stopSignal } from "../faults/stop_signal.ts";
import { ModelCluster } from "./cluster.ts";
import { type Failure, play } from "./play.ts";
import { formatSequence, parseSequence, randomSequence, type Sequence, shrink } from "./sequence.ts";

/** Number of characters of each agent's log that a failure saves. */
const LOG_CHARACTERS = 200_000;

const { values: flags, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    "minutes": { type: "string", default: "30" },
    "seed": { type: "string" },
    "without": { type: "string" },
    "no-shrink": { type: "boolean" },
    "verbose": { type: "boolean" },
  },
});
const without = flags.without === undefined ? undefined : new RegExp(flags.without);
const given = positionals.map((text) => /^\d+$/.test(text) ? ofSeed(Number(text)) : ofText(text));
const signal = stopSignal();
let played = 0;

// `stopSignal` hides uncaught errors.
Deno.exit(
  await main().catch((error) => {
    console.error(signal.aborted ? "stopped by" : "the test itself has failed:", error);
    return 1;
  }),
);

/** Returns the exit code. */
async function main(): Promise<number> {
  await using cluster = await ModelCluster.start();
  const counts = { passed: 0, failed: 0 };
  for (const { title, sequence } of given.length > 0 ? given : newSeeds()) {
    console.log(`${title}${formatSequence(sequence)}`);
    const beganMs = performance.now();
    const failure = await playNext(cluster, sequence);
    console.log(
      `  ${failure ? "FAILED" : "passed"} after ${Math.round((performance.now() - beganMs) / 1_000)} s`,
    );
    counts[failure ? "failed" : "passed"]++;
    if (failure) await report(cluster, failure);
  }
  console.log(`${counts.passed} sequences passed, ${counts.failed} failed`);
  return counts.failed === 0 ? 0 : 1;
}

function* newSeeds() {
  const endMs = performance.now() + 60_000 * Number(flags.minutes);
  for (let seed = Number(flags.seed ?? Math.floor(Math.random() * 1e9)); performance.now() < endMs; seed++) {
    yield ofSeed(seed);
  }
}

function ofSeed(seed: number) {
  return { title: `seed ${seed}, `, sequence: randomSequence(seed, { without }) };
}

function ofText(text: string) {
  return { title: "", sequence: parseSequence(text) };
}

function playNext(cluster: ModelCluster, sequence: Sequence): Promise<Failure | undefined> {
  return play(cluster, sequence, { number: played++, signal, log: flags.verbose ? console.log : undefined });
}

async function report(cluster: ModelCluster, failure: Failure): Promise<void> {
  await printFailure(cluster, failure);
  if (flags["no-shrink"]) return;
  let shortest = failure;
  await shrink(failure.sequence, async (candidate) => {
    console.log(`  shrinking: ${formatSequence(candidate)}`);
    const other = await playNext(cluster, candidate);
    if (other?.violation.kind !== failure.violation.kind) return false;
    shortest = other;
    return true;
  });
  if (shortest !== failure) await printFailure(cluster, shortest);
}

async function printFailure(
  cluster: ModelCluster,
  { violation, sequence, transcript }: Failure,
): Promise<void> {
  const path = await Deno.makeTempFile({ prefix: "hc-model-", suffix: ".log" });
  await Deno.writeTextFile(path, `${transcript}\n${violation.message}\n${cluster.logs(LOG_CHARACTERS)}`);
  console.log(`  VIOLATION of ${violation.message}`);
  console.log(`  repeat it with: tests/long/model.sh '${formatSequence(sequence)}'`);
  console.log(`  the commands and the agents' logs are in ${path}`);
}
