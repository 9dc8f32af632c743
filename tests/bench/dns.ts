import { machineFacts, startBenchAgent } from "./support/agent.ts";
import { quantile } from "./support/stats.ts";

const RATE_PER_SECOND = 1_000;
const SECONDS = 5;
const ROUNDS = 5;
/** Address of the name server in the default subnet. */
const SERVER = "192.168.127.1";

/**
 * Measures how fast a workload learns the address of another one in its private network.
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
  return [
    `${machineFacts()}; ${RATE_PER_SECOND} queries per second for ${SECONDS} s`,
    "",
    "| round | p50 ms | p99 ms | p99.9 ms | lost |",
    "|---|---|---|---|---|",
    ...rows,
  ].join("\n");
}
