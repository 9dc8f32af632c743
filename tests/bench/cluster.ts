import { LiveCluster } from "../e2e/support/live_cluster.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { detectionMs, type DetectionOptions, isFalseAlarm } from "../sim/failure_detection.ts";
import { measureAgent, measureGossip } from "../sim/cluster_scale.ts";
import { measurePlacement } from "../sim/placement_scale.ts";
import { OFFER_WAIT_MS } from "../../agent/scheduling/placement/round.ts";
import { busyboxImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { BENCH_IMAGE, machineFacts, measureInside, startBenchAgent } from "./support/agent.ts";
import { median, quantile } from "./support/stats.ts";

/** Environment variables that set the number of repetitions, with their defaults. */
const DEFAULTS = { ROUNDS: 20, BLOCKS: 4, DEATHS: 3 };
const SCRIPT = new URL("./support/cluster_inside.ts", import.meta.url);
const LOOK_MS = 100;
const DEADLINE_MS = 120_000;

function effort(name: keyof typeof DEFAULTS): number {
  return Number(Deno.env.get(name) ?? DEFAULTS[name]);
}

/**
 * Measures real agents on one Ethernet, each with its own containerd, with the default timing profile unless
 * stated otherwise. Returns Markdown.
 */
export async function clusterBench(): Promise<string> {
  const facts = machineFacts();
  return [
    facts,
    "",
    "| what | median | p90 | worst |",
    "|---|---|---|---|",
    ...await firstByte(),
    ...await fiveNodes(),
    ...await deaths("hypercore"),
    ...await deaths("lan"),
  ].join("\n");
}

/** Simulates failures and interruptions of one of three nodes, without and with probes of machines. Returns Markdown. */
export function detectionBench(): string {
  const seeds = Array.from({ length: 48 }, (_, i) => i + 1);
  const row = (what: string, cell: (runs: DetectionOptions[]) => string) => {
    const cells = [false, true].map((probesMachines) =>
      cell(seeds.map((seed) => ({ seed, nodes: 3, probesMachines })))
    );
    return `| ${what} | ${cells.join(" | ")} |`;
  };
  const seconds = [3, 5, 7, 9, 12, 15, 18];
  return [
    "| | heartbeats alone | with probes |",
    "|---|---|---|",
    row("power failure until the rescheduling, ms", (runs) => {
      const times = runs.map(detectionMs).map(Math.round);
      return `${Math.min(...times)} to ${Math.max(...times)}`;
    }),
    ...(["stall", "crash", "silence"] as const).map((kind) =>
      row(
        `false alarms in ${seeds.length} runs: ${kind} for ${seconds.join(", ")} s`,
        (runs) =>
          seconds.map((s) =>
            runs.filter((run) => isFalseAlarm({ ...run, kind, durationMs: s * 1000 })).length
          ).join(", "),
      )
    ),
  ].join("\n");
}

/** Measures the production cores in the simulator, with a virtual clock. Returns Markdown. */
export function clusterScaleBench(): string {
  const agent = measureAgent({ nodes: 100, workloads: 100 });
  const gossip = measureGossip({ nodes: 100, workloads: 100, seed: 1, minutes: 2 });
  const rows: string[][] = [
    ["list of 10,000 workloads on 100 nodes", `${agent.listMs.toFixed(1)} ms`],
    ["a workload found by its name", `${agent.findByNameMs.toFixed(2)} ms`],
    ["one change taken in", `${agent.deltaMs.toFixed(2)} ms`],
    ["heap of all that one agent knows of them", `${agent.heapMiB.toFixed(1)} MiB`],
    ["traffic of one node, idle", `${gossip.idleBytesPerNodeSecond} B/s`],
    ["traffic of one node, 1 % of the workloads change in a minute", `${gossip.churnBytesPerNodeSecond} B/s`],
    ["a change in all views, median and p99", `${gossip.viewMedianMs} and ${gossip.viewP99Ms} ms`],
    ["longest queue of events", String(gossip.largestEventQueue)],
  ];
  for (const loss of [0, 0.05]) {
    const { medianMs, p99Ms } = measurePlacement({
      nodes: 1_000,
      profile: "hypercore",
      seed: 1,
      loss,
      decisions: 200,
      waitMs: OFFER_WAIT_MS,
    });
    rows.push([
      `a ranked placement among 1,000 nodes, ${loss * 100} % loss, median and p99`,
      `${medianMs} and ${p99Ms} ms`,
    ]);
  }
  return [
    machineFacts(),
    "",
    "| what | figure |",
    "|---|---|",
    ...rows.map((row) => `| ${row.join(" | ")} |`),
  ]
    .join("\n");
}

/**
 * Measures the time from a spawn on the first of three nodes to the first response through the third,
 * alternating with a single node.
 */
async function firstByte(): Promise<string[]> {
  await using alone = await startBenchAgent();
  await using cluster = await start(3);
  const [first] = cluster.agents;
  const blocks = effort("BLOCKS");
  const rounds = Math.ceil(effort("ROUNDS") / blocks);
  const one: number[] = [];
  const three: number[] = [];
  for (let block = 0; block < blocks; block++) {
    one.push(...await measureInside<number[]>(alone, SCRIPT, ["first-byte", String(rounds), "127.0.0.1"]));
    const third = TestLan.address(2);
    three.push(...await measureInside<number[]>(first, SCRIPT, ["first-byte", String(rounds), third]));
  }
  return [
    row("spawn to first byte, one node, ms", one),
    row("spawn on A to first byte through C, three nodes, ms", three),
    `| ratio of the medians | ${(median(three) / median(one)).toFixed(2)} | | |`,
  ];
}

/** Measures the duration of a placement, and the propagation of a change to all nodes. */
async function fiveNodes(): Promise<string[]> {
  await using cluster = await start(5);
  const [first] = cluster.agents;
  const chosen = await measureInside<number[]>(first, SCRIPT, ["choose", String(effort("ROUNDS"))]);
  const count = effort("ROUNDS");
  const watching = Promise.all(
    cluster.agents.map((agent) =>
      measureInside<Record<string, number>>(agent, SCRIPT, ["watch", String(count)])
    ),
  );
  const owners = new Map<string, string>();
  for (let i = 0; i < count; i++) {
    const args = ["--json", "--image-ref", BENCH_IMAGE, "--mem", "16"];
    const { id, node } = JSON.parse(await first.ok("spawn", ...args));
    owners.set(id, node);
  }
  const views = await watching;
  const names = cluster.agents.map(({ name }) => name);
  const delays = [...owners].map(([id, owner]) => {
    const times = views.map((view) => view[id]);
    return Math.max(...times) - times[names.indexOf(owner)];
  });
  return [
    row("placement alone (dry run through the API), five nodes, ms", chosen),
    row("a change from the owner's list to all lists, five nodes, looked at every 20 ms, ms", delays),
  ];
}

/** Measures the time from a node's last packet to a response of its rescheduled workload. */
async function deaths(profile: string): Promise<string[]> {
  await using cluster = await start(3, ["--respawn-on-node-failure", "--profile", profile]);
  const [first] = cluster.agents;
  const tookMs: number[] = [];
  for (let round = 0; round < effort("DEATHS"); round++) {
    const id = await spawnElsewhere(cluster);
    const [{ node }] = await first.list();
    const dead = cluster.agents.findIndex(({ name }) => name === node);
    await cluster.until("its page comes", async () => (await first.page(id)).startsWith("Hello"));
    const startMs = performance.now();
    await cluster.lan.cut([dead], cluster.agents.map((_, i) => i).filter((i) => i !== dead));
    await answers(first, id, { not: node as string });
    tookMs.push((performance.now() - startMs) / 1000);
    await cluster.lan.heal();
    await cluster.isWhole();
    await first.ok("stop", id, "--grace", "0");
    await cluster.until("nothing runs", async () => {
      const lists = await Promise.all(cluster.agents.map((agent) => agent.list()));
      return lists.every((list) => list.length === 0);
    });
  }
  return [row(`a node dies, its workload answers from another, profile ${profile}, s`, tookMs, 1)];
}

/** Spawns a workload on a node other than the first. */
async function spawnElsewhere({ agents: [first] }: LiveCluster): Promise<string> {
  const args = ["--image-ref", BENCH_IMAGE, "--mem", "16", "--ports", "8080:8080"];
  return await first.spawn(...args, "--constraint", `node.name!=${first.name}`);
}

async function answers(through: LiveAgent, id: string, { not }: { not: string }): Promise<void> {
  const endMs = performance.now() + DEADLINE_MS;
  for (;;) {
    const page = await through.curl("-m", "1", "-H", `Host: ${id}.example.com`, "http://127.0.0.1:8080/");
    const workload = (await through.list()).find((each) => each.id === id);
    if (page.startsWith("Hello") && workload?.node !== not) return;
    if (performance.now() > endMs) throw new Error(`Cannot measure: "${id}" did not come back`);
    await new Promise((resolve) => setTimeout(resolve, LOOK_MS));
  }
}

async function start(size: number, flags: readonly string[] = []): Promise<LiveCluster> {
  const cluster = await LiveCluster.start(size, { flags });
  try {
    await Promise.all(cluster.agents.map((agent) => agent.load(busyboxImage(), BENCH_IMAGE)));
  } catch (error) {
    await cluster[Symbol.asyncDispose]();
    throw error;
  }
  return cluster;
}

function row(name: string, values: readonly number[], digits = 0): string {
  const figures = [median(values), quantile(values, 0.9), Math.max(...values)];
  return `| ${name} | ${figures.map((value) => value.toFixed(digits)).join(" | ")} |`;
}

if (import.meta.main) console.log(await clusterBench());
