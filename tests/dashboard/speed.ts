/**
 * Measures what open dashboards cost an agent, and how long the browser works: deno run -A --no-check tests/dashboard/speed.ts
 * The agent is a process of its own. It knows 19 other nodes and 950 of the 1,000 workloads from simulated states.
 * With a URL as its argument, measures how soon the dashboard of a running agent appears.
 */
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { ListedInstance, NodeSummary } from "../../agent/cluster/core/reads.ts";
import { startNodes } from "../cluster/nodes.ts";
import { PeerNetwork } from "../../agent/cluster/peer/mod.ts";
import {
  NodeStateResponseSchema,
  VmSpawnRequestSchema,
  WorkloadStateSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { NodeMetricsSchema } from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { Browser, type Page } from "../support/browser.ts";

const NODES = 20;
const WORKLOADS_PER_NODE = 50;
/** Views of the open dashboards. */
const VIEWS = ["", "workloads", "events", "workloads", ""];
const EVENTS_PER_SECOND = 100;
const MEASURED_MS = 10_000;
const ROUNDS = 3;
/** Time for which a page shows a view before it switches to the next one, milliseconds. */
const VIEW_MS = 1_500;
/** Number of pages whose first contentful paint is measured. */
const LOADS = 6;
/** Time between a change of the dashboards and the measurement, milliseconds. */
const SETTLE_MS = 6_000;
/** Length of a unit of CPU time in /proc/PID/stat, milliseconds. */
const TICK_MS = 10;

const pause = (ms: number) => new Promise<void>((resolve) => setTimeout(resolve, ms));

/** Runs the agent until its standard input ends. SIGUSR2 starts the events. */
async function runAgent(): Promise<void> {
  await using cluster = await startNodes(["n0"]);
  const { running } = cluster.nodes[0];
  const { core, events } = running.cluster;
  for (let i = 0; i < WORKLOADS_PER_NODE; i++) {
    const request = { name: `n0-${i}`, imageRef: "ghcr.io/example/web:1", memory: 16 };
    await running.calls.spawn(create(VmSpawnRequestSchema, request));
  }
  const [nodes, list] = [core.nodes.bind(core), core.list.bind(core)];
  const others = Array.from({ length: NODES - 1 }, (_, i) => simulatedNode(i + 1));
  const copies = others.flatMap(simulatedWorkloads);
  core.nodes = () => [...nodes(), ...others];
  core.list = () => [...list(), ...copies];
  simulateMetrics(copies);

  let timer: ReturnType<typeof setInterval> | undefined;
  let count = 0;
  Deno.addSignalListener("SIGUSR2", () => {
    timer = setInterval(() => {
      for (let i = 0; i < EVENTS_PER_SECOND / 10; i++) {
        const copy = copies[count++ % copies.length];
        copy.workload = { ...copy.workload, restarts: copy.workload.restarts + 1 };
        const { id, sourceRequest } = copy.workload;
        const change = { type: "started", detail: `restart ${count}` } as const;
        events.emitChange(copy.nodeName, { id, name: sourceRequest?.name ?? "", change });
      }
    }, 100);
  });
  console.log(running.httpAddress.port);
  for await (const _ of Deno.stdin.readable);
  clearInterval(timer);
}

function simulatedNode(number: number): NodeSummary {
  return {
    id: `00000000-0000-0000-0000-${String(number).padStart(12, "0")}`,
    name: `n${number}`,
    isSelf: false,
    kind: "hypercore",
    life: "live",
    member: undefined,
    header: create(NodeStateResponseSchema),
    workloads: WORKLOADS_PER_NODE,
    isVerified: true,
  };
}

function simulatedWorkloads({ id: nodeId, name: nodeName }: NodeSummary): ListedInstance[] {
  return Array.from({ length: WORKLOADS_PER_NODE }, (_, i) => {
    const name = `${nodeName}-${i}`;
    const id = String(Number(nodeId.slice(-4)) * 1000 + i).padStart(12, "a");
    const sourceRequest = create(VmSpawnRequestSchema, { name, imageRef: "ghcr.io/example/web:1", cores: 1 });
    const workload = create(WorkloadStateSchema, { id, sourceRequest, status: "running" });
    return { nodeId, nodeName, isSelf: false, isLive: true, workload };
  });
}

/** Answers the calls for the metrics of simulated nodes, without a connection but with the decoding. */
function simulateMetrics(copies: readonly ListedInstance[]): void {
  const answers = new Map<string, Uint8Array>();
  for (const nodeId of new Set(copies.map((copy) => copy.nodeId))) {
    const workloads = copies.filter((copy) => copy.nodeId === nodeId).map(({ workload: { id } }) => ({
      ...{ id, cpus: 0.1, memoryBytes: 50_000_000n, requests: 12.5, p50Ms: 10, p95Ms: 40, p99Ms: 90 },
    }));
    const metrics = create(NodeMetricsSchema, { nodeId, cpus: 4, busyCpus: 1, workloads });
    answers.set(nodeId, toBinary(NodeMetricsSchema, metrics));
  }
  const client = PeerNetwork.prototype.client;
  PeerNetwork.prototype.client = function (service, nodeId) {
    const bytes = answers.get(nodeId);
    if (bytes === undefined) return client.call(this, service, nodeId) as never;
    return {
      read: () => Promise.resolve(fromBinary(NodeMetricsSchema, bytes)),
      readHistory: () => Promise.resolve({ series: [] }),
    } as never;
  };
}

/** Returns the CPU time of a process in a period, percent of one CPU. */
async function loadOf(pid: number): Promise<number> {
  const usedMs = () => {
    const fields = Deno.readTextFileSync(`/proc/${pid}/stat`).split(") ")[1].split(" ");
    return (Number(fields[11]) + Number(fields[12])) * TICK_MS;
  };
  const [startMs, before] = [performance.now(), usedMs()];
  await pause(MEASURED_MS);
  return (usedMs() - before) / (performance.now() - startMs) * 100;
}

/** Event of a trace. */
interface TraceEvent {
  name: string;
  pid: number;
  tid: number;
  /** CPU time, microseconds. */
  tdur?: number;
  args?: { name?: string };
}

/** Returns the longest tasks of all pages' main threads during `period`, CPU time in milliseconds, longest first. */
async function longestTasks(page: Page, period: () => Promise<void>): Promise<string> {
  await page.tab.tracing.start({ categories: ["toplevel", "disabled-by-default-devtools.timeline"] });
  await period();
  const trace: TraceEvent[] = JSON.parse(new TextDecoder().decode(await page.tab.tracing.stop())).traceEvents;
  // The other threads draw what a graphics card usually does.
  const threads = new Set(
    trace.filter(({ name, args }) => name === "thread_name" && args?.name === "CrRendererMain")
      .map(({ pid, tid }) => `${pid} ${tid}`),
  );
  const tasks = trace.filter(({ name, pid, tid }) =>
    name === "ThreadControllerImpl::RunTask" && threads.has(`${pid} ${tid}`)
  );
  return tasks.map(({ tdur = 0 }) => tdur / 1000).sort((a, b) => b - a).slice(0, 5)
    .map((ms) => ms.toFixed(1)).join(", ");
}

/** Expression for the time of a page's first contentful paint, milliseconds. */
const FIRST_PAINT = `new Promise((resolve) =>
  new PerformanceObserver((list) => {
    const [paint] = list.getEntriesByName("first-contentful-paint");
    if (paint) resolve(paint.startTime);
  }).observe({ type: "paint", buffered: true }))`;

/** Prints after how many milliseconds each of several pages shows something. */
async function measurePaint(url: string): Promise<void> {
  await using browser = await Browser.start();
  for (let load = 0; load < LOADS; load++) {
    const page = await browser.open(url);
    await page.sees(/Log out/);
    const ms = await page.run(FIRST_PAINT);
    console.log(`first contentful paint: ${Math.round(Number(ms))} ms`);
  }
}

if (Deno.args[0] === "agent") {
  await runAgent();
  Deno.exit();
}
if (Deno.args[0] !== undefined) {
  await measurePaint(Deno.args[0]);
  Deno.exit();
}

const agent = new Deno.Command(Deno.execPath(), {
  args: ["run", "-A", "--no-check", import.meta.url, "agent"],
  stdin: "piped",
  stdout: "piped",
}).spawn();
const output = agent.stdout.pipeThrough(new TextDecoderStream()).getReader();
const origin = `http://127.0.0.1:${(await output.read()).value!.trim()}`;
await using browser = await Browser.start();
const pages: Page[] = [];
for (const view of VIEWS) pages.push(await browser.open(`${origin}/#/${view}`));
for (const page of pages) await page.sees(/n0/);

// In turn, because other work of the machine changes the CPU time too.
const loads = { none: 0, open: 0 };
for (let round = 0; round < ROUNDS; round++) {
  loads.open += await loadOf(agent.pid) / ROUNDS;
  for (const page of pages) await page.tab.goto("about:blank");
  await pause(SETTLE_MS);
  loads.none += await loadOf(agent.pid) / ROUNDS;
  for (const [i, page] of pages.entries()) await page.tab.goto(`${origin}/#/${VIEWS[i]}`);
  for (const page of pages) await page.sees(/n0/);
  await pause(SETTLE_MS);
}
console.log(
  `agent: ${loads.none.toFixed(2)} %, with ${VIEWS.length} dashboards ${loads.open.toFixed(2)} % of a CPU`,
);

agent.kill("SIGUSR2");
console.log(`with ${EVENTS_PER_SECOND} events/s: ${(await loadOf(agent.pid)).toFixed(2)} %`);
console.log(`longest tasks of the pages: ${await longestTasks(pages[0], () => pause(MEASURED_MS))} ms`);
const switched = await longestTasks(pages[0], async () => {
  for (const view of ["workloads", "events", "nodes/n1", "apps", "workloads", ""]) {
    await pages[0].run(`location.hash = "#/${view}"`);
    await pause(VIEW_MS);
  }
});
console.log(`longest tasks while one of them switches between views: ${switched} ms`);
await agent.stdin.close();
await agent.status;
