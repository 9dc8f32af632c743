import { setTimeout as delay } from "node:timers/promises";
import { CgroupMetrics } from "../../runtime/container/cgroup_metrics.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { findOn } from "../e2e/support/live_cluster.ts";
import { laterQemuDir, vmFlags } from "../support/guest_kernel.ts";
import { until } from "../support/until.ts";
import { BENCH_IMAGE, machineFacts, startBenchAgent } from "./support/agent.ts";
import { quantile } from "./support/stats.ts";

const ROUNDS = 7;
/** Time after which a guest counts as idle, milliseconds. It reports its free memory in several passes. */
const IDLE_MS = 10_000;
/** Time in which the agent creates the next container of a stopped workload, milliseconds. */
const PREPARATION_MS = 2_000;

/** Measures the wake of a suspended microVM, in turns with one that is stopped because it has a deleted file open. Returns Markdown. */
export async function vmSleepBench(): Promise<string> {
  await using agent = await startBenchAgent({ flags: await vmFlags(), qemuDir: await laterQemuDir() });
  const spawn = (script: string) =>
    agent.spawn(
      BENCH_IMAGE,
      ...["--runtime", "vm", "--cpu", "1", "--mem", "128", "--ports", "8080:8080"],
      ...["--sleep-after", `${IDLE_MS / 1000 + 2}s`, "--", "sh", "-c", `${script}; exec /bin/start`],
    );
  const ids = [await spawn("true"), await spawn("exec 3>/held; busybox rm /held")];
  const cgroups = new CgroupMetrics(agent);
  const read = () => cgroups.read(ids[0]);
  const rounds: Record<string, number>[] = [];
  let idleMiB = NaN;
  // The first round has no idle machine before it.
  for (let round = -1; round < ROUNDS; round++) {
    const idleCpuUs = read().cpuUs;
    for (const id of ids) await until("it sleeps", () => isAsleep(agent, id));
    await delay(PREPARATION_MS);
    const asleep = read();
    const { size } = await Deno.stat(`${agent.dataDir}/vm-memory/${ids[0]}/memory.age`);
    const [resumed, booted] = [await wake(agent, ids[0]), await wake(agent, ids[1])];
    const row = {
      "resume to first byte, ms": resumed.ms,
      "boot to first byte, ms": booted.ms,
      "resume ÷ boot": resumed.ms / booted.ms,
      "CPU time of the resume, ms": resumed.cpuMs,
      "CPU time of the boot, ms": booted.cpuMs,
      "resume ÷ boot, in CPU time": resumed.cpuMs / booted.cpuMs,
      "memory when asleep, MiB": asleep.memoryBytes / 2 ** 20,
      "memory when idle, MiB": idleMiB,
      "asleep ÷ idle": asleep.memoryBytes / 2 ** 20 / idleMiB,
      "CPU time to fall asleep, ms": (asleep.cpuUs - idleCpuUs) / 1000,
      "its file, MiB": size / 2 ** 20,
    };
    if (round >= 0) rounds.push(row);
    await agent.page(ids[0]);
    await delay(IDLE_MS);
    idleMiB = read().memoryBytes / 2 ** 20;
  }
  const cells = (name: string) =>
    [0.5, 0, 1].map((share) => Number(quantile(rounds.map((each) => each[name]), share).toPrecision(3)));
  return [
    `${machineFacts()}; ${ROUNDS} rounds, in turns`,
    "",
    "| | median | least | most |",
    "|---|---|---|---|",
    ...Object.keys(rounds[0]).map((name) => `| ${name} | ${cells(name).join(" | ")} |`),
  ].join("\n");
}

async function isAsleep(agent: LiveAgent, id: string): Promise<boolean> {
  const { status, lastSleep } = (await findOn(agent, id))!;
  return status === "sleeping" && lastSleep !== undefined;
}

async function wake(agent: LiveAgent, id: string): Promise<{ ms: number; cpuMs: number }> {
  const cpuUs = () => new CgroupMetrics(agent).read(id).cpuUs;
  const [beganUs, beganMs] = [cpuUs(), performance.now()];
  const request = { port: 8080, headers: { host: `${id}.example.com` } };
  await until("it serves", async () => (await agent.request(request)).status === 200);
  return { ms: performance.now() - beganMs, cpuMs: (cpuUs() - beganUs) / 1000 };
}
