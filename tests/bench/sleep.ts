import { LiveCluster } from "../e2e/support/live_cluster.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { busyboxImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { BENCH_IMAGE, machineFacts, measureInside } from "./support/agent.ts";
import type { SleepRun } from "./support/sleep_inside.ts";
import { quantile } from "./support/stats.ts";

/** Environment variables that set the extent, with their defaults. No sleep begins after MINUTES. */
const DEFAULTS = { WORKLOADS: 200, ROUNDS: 20, MINUTES: 60 };
const SCRIPT = new URL("./support/sleep_inside.ts", import.meta.url);
/** Responds with the query string after it has written it to a file. */
const HIT = `#!/bin/sh
echo "$QUERY_STRING" >>/hits
printf 'Content-Type: text/plain\\r\\n\\r\\n%s' "$QUERY_STRING"
`;

function effort(name: keyof typeof DEFAULTS): string {
  return Deno.env.get(name) ?? String(DEFAULTS[name]);
}

/**
 * Lets workloads on two nodes sleep and wake at random requests through both. Throws unless each request was answered and reached
 * its workload exactly once. Returns Markdown.
 */
export async function sleepBench(): Promise<string> {
  const facts = machineFacts();
  await using cluster = await LiveCluster.start(2, { flags: ["--profile", "lan"] });
  const { agents } = cluster;
  const image = busyboxImage({ layers: [{ "www/cgi-bin/hit": { content: HIT, mode: 0o755 } }] });
  for (const agent of agents) await agent.load(image, BENCH_IMAGE);
  const nodes = agents.map(({ name }) => name).join();
  const proxies = agents.map((_, i) => TestLan.address(i)).join();
  const run = await measureInside<SleepRun>(agents[0], SCRIPT, [
    ...[effort("WORKLOADS"), effort("ROUNDS"), effort("MINUTES")],
    ...[nodes, proxies],
  ]);
  const wrong = [...run.failures, ...await miscounted(agents, run.sent)];
  if (wrong.length > 0) {
    const some = wrong.slice(0, 20).join("\n");
    throw new Error(
      `${wrong.length} requests were not served exactly once:\n${some}\n${await cluster.logs()}`,
    );
  }
  const row = (name: string, ms: number[]) =>
    `| ${name} | ${ms.length} | ${
      [0.5, 0.9, 0.99, 1].map((share) => quantile(ms, share).toFixed(0)).join(" | ")
    } |`;
  return [
    `${facts}; ${run.wakes.length} workloads on two nodes, ${run.seconds.toFixed(0)} s; each woke ` +
    `${Math.min(...run.wakes)} to ${Math.max(...run.wakes)} times, and each request was served exactly once`,
    "",
    "| ms | requests | median | p90 | p99 | worst |",
    "|---|---|---|---|---|---|",
    row("to sleeping workloads", run.wakeMs),
    ...run.awakeMs.length > 0 ? [row("others, also while they fall asleep", run.awakeMs)] : [],
  ].join("\n");
}

/** Compares the requests that each workload has received, according to its writable layer, with those that were sent. */
async function miscounted(agents: readonly LiveAgent[], sent: SleepRun["sent"]): Promise<string[]> {
  const wrong: string[] = [];
  const missing = new Set(Object.keys(sent));
  for (const agent of agents) {
    await using client = agent.containerd();
    for (const { id } of (await client.containers.list({})).containers) {
      missing.delete(id);
      const { mounts } = await client.snapshots.mounts({ snapshotter: "overlayfs", key: `hypercore-${id}` });
      const layer = mounts[0].options.find((option) => option.startsWith("upperdir="))!.slice(
        "upperdir=".length,
      );
      const received = (await Deno.readTextFile(`${layer}/hits`)).trim().split("\n").sort();
      const expected = sent[id].toSorted();
      if (received.join() !== expected.join()) {
        wrong.push(`${id} has received ${received.length} requests instead of ${expected.length}`);
      }
    }
  }
  return [...wrong, ...Array.from(missing, (id) => `${id} has no container`)];
}

if (import.meta.main) console.log(await sleepBench());
