import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { machineFacts, startBenchAgent } from "./support/agent.ts";
import { median, quantile } from "./support/stats.ts";

const RATE_PER_SECOND = 1_000;
const SECONDS = 5;
const ROUNDS = 5;
const RESTARTS = 5;
/** Address of the name server in the default subnet. */
const SERVER = "192.168.127.1";

/**
 * Measures how fast a workload learns the address of another one in its private network, and how soon after a restart of the agent.
 * Returns Markdown.
 */
export async function dnsBench(): Promise<string> {
  await using agent = await startBenchAgent();
  const spawn = (name: string) =>
    agent.spawn("--image-ref", "bench/web:1", "--mem", "64", "--network", "bench", "--name", name);
  const [client] = await Promise.all([spawn("client"), spawn("db")]);
  const netns = (await agent.host.guestNetns()).find((name) => name.includes(client))!;
  const script = new URL("./support/dns_inside.ts", import.meta.url).pathname;
  const ask = async (seconds: number): Promise<number[]> => {
    const args = [SERVER, "db", String(RATE_PER_SECOND), String(seconds)];
    const deno = [Deno.execPath(), "run", "-A", "--unstable-net", script, ...args];
    return JSON.parse((await agent.host.run("ip", "netns", "exec", netns, ...deno)).stdout);
  };
  await ask(1); // warm-up
  const rows: string[] = [];
  for (let round = 1; round <= ROUNDS; round++) {
    const answered = (await ask(SECONDS)).filter((ms) => ms >= 0).sort((a, b) => a - b);
    const cells = [0.5, 0.99, 0.999].map((share) => quantile(answered, share).toFixed(2));
    rows.push(`| ${[round, ...cells, RATE_PER_SECOND * SECONDS - answered.length].join(" | ")} |`);
  }
  const [answeredMs, readyMs]: number[][] = [[], []];
  for (let restart = 0; restart < RESTARTS; restart++) {
    const times = await restartMs(agent, netns);
    answeredMs.push(times.answered);
    readyMs.push(times.ready);
  }
  const row = (title: string, values: number[]) =>
    `| ${[title, ...[median(values), Math.max(...values)].map((ms) => ms.toFixed(0))].join(" | ")} |`;
  return [
    `${machineFacts()}; ${RATE_PER_SECOND} queries per second for ${SECONDS} s`,
    "",
    "| round | p50 ms | p99 ms | p99.9 ms | lost |",
    "|---|---|---|---|---|",
    ...rows,
    "",
    "| after the start of the agent's process, ms | median | worst |",
    "|---|---|---|",
    row("a name resolves", answeredMs),
    row("the agent is ready", readyMs),
  ].join("\n");
}

/**
 * Restarts the agent while a workload queries a name. Returns the times from the start of the process to the first answer, and to
 * the agent's readiness, milliseconds.
 */
async function restartMs(agent: LiveAgent, netns: string): Promise<{ answered: number; ready: number }> {
  await agent.end("SIGTERM");
  const script = new URL("../support/first_answer.ts", import.meta.url).pathname;
  const deno = [Deno.execPath(), "run", "-A", "--unstable-net", script, SERVER, "db"];
  const client = agent.host.spawn("ip", ["netns", "exec", netns, ...deno], {
    stdin: "null",
    stdout: "piped",
  });
  const output = client.stdout.pipeThrough(new TextDecoderStream()).getReader();
  await output.read();
  const startMs = Date.now();
  const isReady = agent.run().then(() => Date.now());
  const { value } = await output.read();
  const ready = await isReady;
  await client.status;
  return { answered: Number(value) - startMs, ready: ready - startMs };
}
