import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { CgroupMetrics } from "../../runtime/container/cgroup_metrics.ts";
import { runCommand } from "../../runtime/lib/command.ts";
import { LiveAgent } from "../e2e/support/live_agent.ts";
import { vmFlags } from "../support/guest_kernel.ts";
import { busyboxImage } from "../support/images.ts";
import { DEADLINE_MS, until } from "../support/until.ts";
import { BENCH_IMAGE, machineFacts } from "./support/agent.ts";
import { quantile } from "./support/stats.ts";

const ROUNDS = 7;
/** Time after which a guest counts as idle, milliseconds. It reports its free memory in several passes. */
const IDLE_MS = 10_000;

const BY_HAND = fileURLToPath(new URL("./support/vm_by_hand.sh", import.meta.url));

/** Measures the start of a microVM to its first byte, in turns with the same VMM and guest started by hand. Returns Markdown. */
export async function vmBench(): Promise<string> {
  await using agent = await LiveAgent.start({ flags: await vmFlags() });
  await agent.load(busyboxImage(), BENCH_IMAGE);
  const cwd = `${agent.dir}/by-hand`;
  const { id } = await spawn(agent, "vm");
  const { pid, vm } = JSON.parse(await agent.ok("inspect", "--json", id));
  await Deno.mkdir(cwd);
  const parts = ["share", "state", "kernel", "initramfs"].map((name) => `/proc/${pid}/root/${name}`);
  await agent.host.run("cp", "-r", ...parts, cwd);
  await agent.ok("stop", "--grace", "0", id);

  const rounds: Record<string, number>[] = [];
  for (let round = 0; round < ROUNDS; round++) {
    const ours = await measure(agent, "vm");
    const args = ["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", BY_HAND];
    const { code, stdout, stderr } = await runCommand({
      program: "unshare",
      args,
      cwd,
      timeoutMs: DEADLINE_MS,
    });
    assert.equal(code, 0, stderr);
    rounds.push({
      "spawn to first byte, ms": ours.ms,
      "by hand, ms": Number(stdout),
      "spawn ÷ by hand": ours.ms / Number(stdout),
      "CPU time until then, ms": ours.cpuMs,
      "memory when idle, MiB": ours.idleMiB,
    });
  }
  const row = (name: string) =>
    [0.5, 0, 1].map((share) => Number(quantile(rounds.map((each) => each[name]), share).toPrecision(3)));
  return [
    `${machineFacts()}; ${vm.provider}, ${vm.accelerator}, guest ${vm.kernel}; ${ROUNDS} rounds, in turns`,
    "",
    "| | median | least | most |",
    "|---|---|---|---|",
    ...Object.keys(rounds[0]).map((name) => `| ${name} | ${row(name).join(" | ")} |`),
  ].join("\n");
}

async function spawn(agent: LiveAgent, runtime: string): Promise<{ id: string; ms: number }> {
  const beganMs = performance.now();
  const id = await agent.spawn(
    BENCH_IMAGE,
    "--runtime",
    runtime,
    "--cpu",
    "1",
    "--mem",
    "128",
    "--ports",
    "8080:8080",
  );
  const request = { port: 8080, headers: { host: `${id}.example.com` } };
  await until("it serves", async () => (await agent.request(request)).status === 200);
  return { id, ms: performance.now() - beganMs };
}

async function measure(agent: LiveAgent, runtime: string) {
  const cgroups = new CgroupMetrics(agent);
  const { id, ms } = await spawn(agent, runtime);
  const cpuMs = cgroups.read(id).cpuUs / 1000;
  await delay(IDLE_MS);
  const idleMiB = cgroups.read(id).memoryBytes / 2 ** 20;
  await agent.ok("stop", "--grace", "0", id);
  return { ms, cpuMs, idleMiB };
}
