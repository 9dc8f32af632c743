import { parseArgs } from "node:util";
import { SWEEP_MS } from "../../agent/apps/core/limits.ts";
import { MAX_PREPARED } from "../../runtime/network/prepared_networks.ts";
import { measureInside, startBenchAgent } from "../bench/support/agent.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { residueOf } from "../e2e/support/residue.ts";
import { until } from "../support/until.ts";

/** Number of workloads at a time. */
const LANES = 12;
/** Maximum delay between the end of a workload and the next kill of the agent, milliseconds. */
const KILL_MS = 5_000;
/**
 * One in this many agents is killed {@linkcode SWEEP_MS} later. An agent resumes an update only after that time, so the others are
 * killed before they reach its steps.
 */
const LATE_KILL_EVERY = 3;
/** Time for the next workload to end, milliseconds. */
const PROGRESS_MS = 300_000;
/** Number of characters of the agent's log that are printed after a failure. */
const LOG_CHARACTERS = 100_000;
const SCRIPT = new URL("./cycles_inside.ts", import.meta.url);

/**
 * `tests/long/cycles.sh [--count 1000]` lets workloads start, sleep, wake and stop, and replaces a replica with a volume, while the
 * agent is killed at random times. Exits with 1 if anything of them is left. Needs root.
 */
async function main(): Promise<void> {
  const { values } = parseArgs({ options: { count: { type: "string", default: "1000" } } });
  await using agent = await startBenchAgent();
  try {
    await runCycles(agent, values.count);
  } catch (error) {
    console.error((await Deno.readTextFile(agent.logFile)).slice(-LOG_CHARACTERS));
    throw error;
  }
}

async function runCycles(agent: LiveAgent, count: string): Promise<void> {
  const clean = await leftBy(agent, []);
  let isOver = false;
  const cycles = measureInside<string[]>(agent, SCRIPT, [count, String(LANES)])
    .finally(() => isOver = true);
  cycles.catch(() => {}); // awaited below
  let kills = 0;
  while (!isOver) {
    // A killed agent has to adopt all workloads again, which can take longer than the delay on a busy machine.
    const before = await stopped(agent);
    await until("a workload ends", async () => isOver || await stopped(agent) > before, PROGRESS_MS);
    const delayMs = (kills % LATE_KILL_EVERY === 0 ? SWEEP_MS : 0) + Math.random() * KILL_MS;
    await new Promise((resolve) => setTimeout(resolve, delayMs));
    await agent.end("SIGKILL");
    await agent.run();
    kills++;
  }
  const ids = await cycles;
  let left = "";
  await until(() => `nothing is left: ${left}\ninstead of ${clean}`, async () => {
    left = await leftBy(agent, ids);
    return left === clean;
  });
  console.log(
    `${ids.length} workloads and ${kills} killed agents have left nothing behind`,
  );
}

/** Returns the number of workloads that were stopped, according to the agent's log. */
async function stopped(agent: LiveAgent): Promise<number> {
  return (await Deno.readTextFile(agent.logFile)).split("workload stopped").length - 1;
}

/** Returns what the containers of an agent have left, and the number of excess networks in its pool, as JSON. */
async function leftBy(agent: LiveAgent, ids: readonly string[]): Promise<string> {
  const { agentFds: _, containerdFds: __, ...residue } = await residueOf(agent, ids);
  const networks = [...Deno.readDirSync(`${agent.dataDir}/network/records`)];
  const prepared = networks.filter(({ name }) => name.startsWith("ready--")).length;
  return JSON.stringify({ ...residue, excess: Math.max(0, prepared - MAX_PREPARED) });
}

await main();
