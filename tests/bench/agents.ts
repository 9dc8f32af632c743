import { stopProxies } from "../../agent/proxy/process/child.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { until } from "../support/until.ts";
import { BENCH_IMAGE, machineFacts, startBenchAgent } from "./support/agent.ts";
import { wrk } from "./support/measure.ts";
import { median } from "./support/stats.ts";

/** Default number of turns of each measurement; overridden by ROUNDS. */
const ROUNDS = 21;
const NGINX = `daemon off; master_process off; events {}
http { access_log off; keepalive_requests 1000000; server { listen 81; return 200 "${"x".repeat(100)}"; } }`;

interface Build {
  agent: LiveAgent;
  bundle: string;
}

/**
 * Compares whole agents of two builds, with two proxy workers each, in turns. $HYPERCORE_BUNDLE and $HYPERCORE_BEFORE are the directories
 * of the bundles. Returns a Markdown table of medians.
 */
export async function agentsBench(): Promise<string> {
  const [now, before] = ["HYPERCORE_BUNDLE", "HYPERCORE_BEFORE"].map((name) => Deno.env.get(name));
  if (!now || !before) return "Not measured: HYPERCORE_BUNDLE and HYPERCORE_BEFORE must name two bundles.";
  const rounds = Number(Deno.env.get("ROUNDS") ?? ROUNDS);
  await using stack = new AsyncDisposableStack();
  const earlier = await start(before, stack, { workers: 2 });
  const present = await start(now, stack, { workers: 2 });
  const withOneWorker = await start(now, stack, { workers: 1 });
  const row = async (
    name: string,
    measure: (build: Build) => Promise<number>,
    { turns = rounds, build = present } = {},
  ) => {
    const builds = [earlier, build];
    const values: number[][] = [[], []];
    // The first turn warms up.
    for (let turn = 0; turn <= turns; turn++) {
      for (const i of turn % 2 ? [0, 1] : [1, 0]) values[i].push(await measure(builds[i]));
    }
    const [old, current] = values.map((each) => median(each.slice(1)));
    return `| ${name} | ${old.toFixed(0)} | ${current.toFixed(0)} | ${(current / old).toFixed(2)} |`;
  };
  return [
    `${machineFacts()}; medians of up to ${rounds} turns\n\n| | before | now | ÷ before |\n|---|---|---|---|`,
    await row("requests per second", requestsPerSecond),
    await row("the same, now with one worker", requestsPerSecond, { build: withOneWorker }),
    await row("`deploy` of a changed service, ms", deployMs),
    await row("start of agent and proxy, ms", startMs, { turns: Math.ceil(rounds / 3) }),
  ].join("\n");
}

/** Starts an agent with one site. */
async function start(
  bundle: string,
  stack: AsyncDisposableStack,
  { workers }: { workers: number },
): Promise<Build> {
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const flags = ["--proxy-workers", `${workers}`, "--cluster-base-url", "test"];
  const agent = stack.use(await startBenchAgent({ bundle, flags }));
  const id = await agent.spawn("--name", "app", "--image", BENCH_IMAGE, "--ports", "80:81");
  // BusyBox's server would be slower than the proxy.
  await Deno.writeTextFile(`${dir}/nginx.conf`, `pid ${dir}/pid; ${NGINX}`);
  agent.host.spawn("nsenter", [
    "-n",
    "-t",
    `${agent.workloadPids(id)[0]}`,
    "nginx",
    "-c",
    `${dir}/nginx.conf`,
  ], {});
  const request = { port: 80, headers: { host: "app.test" } };
  await until("the site answers", async () => (await agent.request(request)).status === 200);
  return { agent, bundle };
}

async function requestsPerSecond({ agent }: Build): Promise<number> {
  const wrapper = ["nsenter", "-n", "-t", `${agent.pid}`];
  return (await wrk("http://127.0.0.1/", { seconds: 1, connections: 64, wrapper })).requestsPerSecond;
}

async function deployMs({ agent, bundle }: Build): Promise<number> {
  const web = {
    image: BENCH_IMAGE,
    environment: { REVISION: crypto.randomUUID() },
    ports: ["8080"],
    healthcheck: { test: "wget -qO- 127.0.0.1:8080" },
    stop_grace_period: "0s",
  };
  await Deno.writeTextFile(`${agent.dir}/compose.yaml`, JSON.stringify({ services: { web } }));
  const beganMs = performance.now();
  const { code, err } = await agent.cli(["deploy", "-p", "shop"], { bundle });
  const tookMs = performance.now() - beganMs;
  if (code !== 0) throw new Error(`Cannot measure "deploy": ${err}`);
  await until("the old replica has ended", () => agent.shimIds().length === 2);
  return tookMs;
}

async function startMs({ agent }: Build): Promise<number> {
  await agent.end("SIGTERM");
  await stopProxies(agent.stateDir);
  const beganMs = performance.now();
  await agent.run();
  return performance.now() - beganMs;
}
