import http from "node:http";
import { BenchApi } from "./agent.ts";

/** Result of the requests to sleeping workloads. */
export interface SleepRun {
  /** Ids of the requests by workload id. */
  sent: Record<string, string[]>;
  /** Responses that were not the expected ones, and failed requests. */
  failures: string[];
  /** Time until each response to the first request after a sleep, and to all others, milliseconds. */
  wakeMs: number[];
  awakeMs: number[];
  /** Number of times that each workload woke. */
  wakes: number[];
  seconds: number;
}

/**
 * Spawns `COUNT` workloads that sleep, and sends them random requests until each has slept `ROUNDS` times, `MINUTES` have passed or one fails.
 * Arguments: data directory and namespace of an agent, `COUNT`, `ROUNDS`, `MINUTES`, the names of the nodes, and the addresses of
 * their proxies (both separated by commas). Prints a {@linkcode SleepRun} as JSON.
 */

const [dataDir, , count, rounds, minutes, nodes, proxies] = Deno.args;
const NODES = nodes.split(","), PROXIES = proxies.split(",");
const PROXY_PORT = 8080;
/** Interval at which the workloads' status is read, milliseconds. */
const LOOK_MS = 500;
const SPAWN_LANES = 4;
/** Maximum number of requests at the same time to one workload. */
const BURST = 3;
/** Share of the sleeps before which requests arrive while the workload is awake or falls asleep. */
const STRAY = 0.3;

const pause = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const api = new BenchApi(dataDir);
const run: SleepRun = { sent: {}, failures: [], wakeMs: [], awakeMs: [], wakes: [], seconds: 0 };
let generations = new Map<string, { status: string; generation: number }>();
let requests = 0;

const ids: string[] = [];
const todo = Array.from({ length: Number(count) }, (_, i) => NODES[i % NODES.length]);
await Promise.all(Array.from({ length: SPAWN_LANES }, async () => {
  for (let node = todo.pop(); node !== undefined; node = todo.pop()) {
    ids.push(await api.spawn({ node, sleep_after_ms: 1000 }));
  }
}));
const beganMs = performance.now();
let isOver = false;
const looking = look();
await Promise.all(ids.map(use));
isOver = true;
await looking;
run.seconds = (performance.now() - beganMs) / 1000;
run.wakes = ids.map((id) => generations.get(id)!.generation - 1);
console.log(JSON.stringify(run));
Deno.exit(0);

/** Reads the status of all workloads periodically. */
async function look(): Promise<void> {
  for (; !isOver; await pause(LOOK_MS)) {
    type Listed = { id: string; status: string; generation: string };
    let states: { workloads?: Listed[] }[];
    try {
      ({ states } = await api.call<{ states: typeof states }>("List", {}));
    } catch (error) {
      // The agent closes idle connections, possibly while this process sends a request.
      if (error instanceof TypeError) continue;
      throw error;
    }
    const all = states.flatMap(({ workloads = [] }) => workloads);
    generations = new Map(
      all.map(({ id, status, generation }) => [id, { status, generation: Number(generation) }]),
    );
  }
}

/** Sends requests to a workload each time that it sleeps, and some in between. */
async function use(id: string): Promise<void> {
  run.sent[id] = [];
  const endMs = beganMs + Number(minutes) * 60_000;
  const isLate = () => performance.now() > endMs || run.failures.length > 0;
  for (let round = 0; round < Number(rounds) && !isLate(); round++) {
    if (Math.random() < STRAY) {
      await pause(Math.random() * 2000);
      await burst(id, run.awakeMs);
    }
    while (generations.get(id)?.status !== "sleeping" && !isLate()) await pause(LOOK_MS / 2);
    const { generation, status } = generations.get(id)!;
    await pause(Math.random() * 1000);
    await burst(id, status === "sleeping" ? run.wakeMs : run.awakeMs);
    // The list may still show the earlier status.
    while (generations.get(id)!.generation === generation && !isLate()) await pause(LOOK_MS / 2);
  }
}

async function burst(id: string, tookMs: number[]): Promise<void> {
  const size = 1 + Math.floor(Math.random() * BURST);
  await Promise.all(Array.from({ length: size }, async () => {
    const request = `r${requests++}`;
    run.sent[id].push(request);
    const beganMs = performance.now();
    const answer = await get(id, `/cgi-bin/hit?${request}`);
    tookMs.push(performance.now() - beganMs);
    if (answer !== `200 ${request}`) run.failures.push(`${id} ${request}: ${answer}`);
  }));
}

/** Returns status and body of a response through a random proxy, or the error. */
function get(id: string, path: string): Promise<string> {
  const host = PROXIES[Math.floor(Math.random() * PROXIES.length)];
  return new Promise((resolve) => {
    const headers = { host: `${id}.example.com` };
    const request = http.get({ host, port: PROXY_PORT, path, headers, agent: false }, (response) => {
      response.toArray().then(
        (parts) => resolve(`${response.statusCode} ${parts.join("")}`),
        (error) => resolve(String(error)),
      );
    });
    request.on("error", (error) => resolve(String(error)));
  });
}
