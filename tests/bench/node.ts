import { denoArgs, LAUNCHER_ENV } from "../e2e/support/deno_args.ts";
import { HTTP_PORT, LiveAgent } from "../e2e/support/live_agent.ts";
import { isListening } from "../e2e/support/processes.ts";
import { agentPid, cpuMs, residueOf, rssMiB } from "../e2e/support/residue.ts";
import { collectedHeap, machineFacts, measureInside, startBenchAgent } from "./support/agent.ts";
import { median, quantile } from "./support/stats.ts";

/** Environment variables that set the extent of the measurements, with their defaults. */
const DEFAULTS = { STARTS: 5, WORKLOADS: 100, IDLE_SECONDS: 60, LISTS: 200, CYCLES: 1000, LANES: 4 };
/** Time for background work after a spawn or stop, milliseconds. */
const SETTLE_MS = 5_000;
/** Number of memory readings during the cycles. */
const BATCHES = 10;
const START_DEADLINE_MS = 60_000;
const POLL_MS = 5;
/** Number of `hypercore list` processes. */
const COMMANDS = 20;
const ROOT = new URL("../../", import.meta.url).pathname;
const SCRIPT = new URL("./support/node_inside.ts", import.meta.url);

function effort(name: keyof typeof DEFAULTS): number {
  return Number(Deno.env.get(name) ?? DEFAULTS[name]);
}

const pause = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Returns the milliseconds from exec to the first successful /readyz: of a first start, and of a second one
 * that finds a running containerd.
 */
async function start(program: string, args: readonly string[]): Promise<{ first: number; again: number }> {
  await using place = await LiveAgent.prepare();
  const once = async () => {
    const beganMs = performance.now();
    const log = `${place.dir}/start.log`;
    const child = place.host.spawn("/bin/sh", [
      "-c",
      'log=$1; shift; exec "$@" >>"$log" 2>&1',
      "agent",
      log,
      program,
      ...args,
      ...place.agentArgs,
    ], { stdin: "null", env: LAUNCHER_ENV });
    // `curl` runs only once the port is open, because it would take one of the CPUs from the agent.
    while (!isListening(child.pid, HTTP_PORT) || !await place.isReady()) {
      await pause(POLL_MS);
      if (performance.now() - beganMs > START_DEADLINE_MS) {
        throw new Error(`Cannot start "${program}": ${await Deno.readTextFile(log)}`);
      }
    }
    const tookMs = performance.now() - beganMs;
    child.kill("SIGTERM");
    await child.status;
    return tookMs;
  };
  return { first: await once(), again: await once() };
}

async function starts(): Promise<string[]> {
  const kinds: [name: string, program: string, args: string[]][] = [
    [Deno.env.has("HYPERCORE_BUNDLE") ? "bundle" : "deno run main.ts", Deno.execPath(), denoArgs([])],
  ];
  const binary = `${ROOT}hypercore`;
  if (await Deno.stat(binary).then(() => true, () => false)) kinds.unshift(["./hypercore", binary, []]);
  const lines = [
    "| start to ready, ms | first, median | first, worst | again, median | again, worst |",
    "|---|---|---|---|---|",
  ];
  for (const [name, program, args] of kinds) {
    const all = [];
    for (let i = 0; i < effort("STARTS"); i++) all.push(await start(program, args));
    const cells = [all.map(({ first }) => first), all.map(({ again }) => again)]
      .flatMap((values) => [median(values), Math.max(...values)]);
    lines.push(`| ${name} | ${cells.map((value) => value.toFixed(0)).join(" | ")} |`);
  }
  return lines;
}

/**
 * Measures memory and CPU use of an idle agent with its proxy, and of its containerd, in two periods, because V8 collects the garbage of earlier work in the
 * first one. Returns their table rows.
 */
async function idle(agent: LiveAgent, name: string): Promise<string[]> {
  const groups = [[agentPid(agent), ...await agent.proxyPids()], [agent.containerdPid]];
  const sum = (pids: number[], measure: (pid: number) => number) =>
    pids.reduce((all, pid) => all + measure(pid), 0);
  const seconds = effort("IDLE_SECONDS");
  const rows = [];
  for (const period of ["first", "next"]) {
    const before = groups.map((pids) => sum(pids, cpuMs));
    await pause(seconds * 1000);
    const cells = groups.flatMap((pids, i) => [
      `${sum(pids, rssMiB).toFixed(0)} MiB`,
      `${((sum(pids, cpuMs) - before[i]) / seconds / 10).toFixed(2)} %`,
    ]);
    rows.push(`| ${name}, ${period} ${seconds} s | ${cells.join(" | ")} |`);
  }
  return rows;
}

/** Returns the milliseconds that a command takes as a process of its own. */
async function commandMs(agent: LiveAgent, ...args: string[]): Promise<number> {
  const beganMs = performance.now();
  await agent.spawnCli(args, { stdout: "null", stderr: "null" }).status;
  return performance.now() - beganMs;
}

/**
 * Measures the cost of one node: start, idle, list. Uses the bundle in $HYPERCORE_BUNDLE or, if that is absent, the sources. Returns
 * Markdown.
 */
export async function nodeBench(): Promise<string> {
  const facts = machineFacts();
  const begun = await starts();
  await using agent = await startBenchAgent();
  const count = effort("WORKLOADS");
  const none = await idle(agent, "0 workloads");
  await measureInside(agent, SCRIPT, ["fill", String(count)]);
  const full = await idle(agent, `${count} workloads`);
  await measureInside(agent, SCRIPT, ["list", "20"]); // warm-up
  const lists = await measureInside<number[]>(agent, SCRIPT, ["list", String(effort("LISTS"))]);
  const commands = [];
  for (let i = 0; i < COMMANDS; i++) commands.push(await commandMs(agent, "list"));
  await measureInside(agent, SCRIPT, ["stats", "20"]);
  const stats = await measureInside<number[]>(agent, SCRIPT, ["stats", String(effort("LISTS"))]);
  await measureInside(agent, SCRIPT, ["empty"]);
  const times = (ms: number[]) =>
    `median ${median(ms).toFixed(1)} ms, p90 ${quantile(ms, 0.9).toFixed(1)} ms, p99 ${
      quantile(ms, 0.99).toFixed(1)
    } ms.`;
  return [
    `${facts}; ${effort("STARTS")} starts of each kind, ${
      effort("IDLE_SECONDS")
    } s of idling, ${lists.length} lists`,
    "",
    ...begun,
    "",
    "| idle | agent RSS | agent CPU | containerd RSS | containerd CPU |",
    "|---|---|---|---|---|",
    ...none,
    ...full,
    "",
    `List of ${count} workloads through the API: ${times(lists)}`,
    `\`hypercore list\` as a process: ${times(commands)}`,
    `Their resource use (\`stats\`): ${times(stats)}`,
  ].join("\n");
}

/** Measures memory before, during and after many spawns and stops. Returns Markdown. */
export async function cyclesBench(): Promise<string> {
  const facts = machineFacts();
  await using agent = await startBenchAgent({ inspector: true });
  const lanes = effort("LANES");
  const count = effort("CYCLES");
  const batch = Math.ceil(count / BATCHES);
  const cycle = (count: number) =>
    measureInside<string[]>(agent, SCRIPT, ["cycle", String(count), String(lanes)]);
  const pid = agentPid(agent);
  const mebibytes = (bytes: number) => (bytes / 1_048_576).toFixed(1);
  /** Returns a table row with memory before and after garbage collection. */
  const memory = async (name: string, seconds: number) => {
    await pause(SETTLE_MS);
    const found = rssMiB(pid);
    const held = await collectedHeap(agent);
    const cells = [found, rssMiB(pid), rssMiB(agent.containerdPid)].map((value) => value.toFixed(0));
    const sizes = [held.heapUsed, held.external].map(mebibytes);
    return `| ${name} | ${seconds.toFixed(0)} | ${sizes.join(" | ")} | ${cells[1]} | ${cells[0]} | ${
      cells[2]
    } |`;
  };
  const sizes = async () =>
    Object.entries(await residueOf(agent, ids)).map(([name, value]): [string, number] => [
      name,
      typeof value === "number" ? value : value.length,
    ]);
  const ids = await cycle(lanes * 2);
  const rows = [await memory("0", 0)];
  const before = await sizes();
  for (let done = 0; done < count; done += batch) {
    const beganMs = performance.now();
    ids.push(...await cycle(Math.min(batch, count - done)));
    rows.push(
      await memory(String(Math.min(done + batch, count)), (performance.now() - beganMs) / 1000),
    );
  }
  const after = new Map(await sizes());
  return [
    `${facts}; ${count} cycles, ${lanes} at a time`,
    "",
    "| cycles | s | agent: JS heap after GC, MiB | buffers of it | RSS after GC | RSS as found | containerd RSS |",
    "|---|---|---|---|---|---|---|",
    ...rows,
    "",
    "| what is there | before | after |",
    "|---|---|---|",
    ...before.map(([name, value]) => `| ${name} | ${value} | ${after.get(name)} |`),
  ].join("\n");
}

if (import.meta.main) {
  const parts = Deno.args.length > 0 ? Deno.args : ["node", "cycles"];
  if (parts.includes("node")) console.log(await nodeBench());
  if (parts.includes("cycles")) console.log(`\n${await cyclesBench()}`);
}
