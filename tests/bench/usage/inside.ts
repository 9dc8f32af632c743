/** Runs two clusters of three nodes in this process, with different numbers of applications, and prints a table. */

import assert from "node:assert/strict";
import process from "node:process";
import { create } from "@bufbuild/protobuf";
import { memoryIdentity } from "../../../agent/trust/beacon/testing.ts";
import { identityFields } from "../../../agent/trust/proof/export.ts";
import { DAY_MS, signUsage, startOf } from "../../../agent/trust/usage/record.ts";
import { UsageStore } from "../../../agent/trust/usage/store.ts";
import { busyDay } from "../../../agent/trust/usage/testing.ts";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { UsageDaySchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { canonicalJson } from "../../../runtime/lib/json.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { startNodes } from "../../cluster/nodes.ts";
import { collectGarbage } from "../support/collect_garbage.ts";
import { median } from "../support/stats.ts";

const SIZES = [100, 1_000];
const DAYS = 90;
const NODES = ["n1", "n2", "n3"];
const ROUNDS = 3;
/** Minimum pause between two samples of the memory in use, in milliseconds. */
const SAMPLE_MS = 50;
const MIB = 1 << 20;

interface Site {
  applications: number;
  dir: string;
  /** Runs a command against the first node, and returns its output. */
  run(...args: string[]): Promise<string>;
}

await using stack = new AsyncDisposableStack();
const sites: Site[] = [];
for (const applications of SIZES) sites.push(await startSite(applications));

const period = ["--since", `${DAYS}d`];
const all = async ({ run, applications }: Site) => {
  const { usage, gaps } = JSON.parse(await run("usage", ...period, "--json"));
  assert.deepEqual([usage.length, gaps], [applications, []]);
  assert(usage[0].runningSeconds >= (DAYS - 1) * DAY_MS / 1_000);
};
const one = ({ run }: Site) => run("usage", "app-0", ...period);
const exported = async ({ run, dir }: Site) => {
  await run("usage", ...period, "--export", `${dir}/new.jsonl`);
  await Deno.rename(`${dir}/new.jsonl`, `${dir}/export.jsonl`);
};

console.log(`| | ${SIZES.map((size) => `${size.toLocaleString("en")} applications`).join(" | ")} | ratio |`);
console.log("|---|---|---|---|");
for (const site of sites) await all(site);
await row("`usage`, CPU seconds", (site) => cpuSeconds(() => all(site)), ROUNDS);
await row("`usage`, peak MiB", (site) => peakMib(() => all(site)));
await row("`usage APP`, CPU seconds", (site) => cpuSeconds(() => one(site)), ROUNDS);
await row("`usage --export`, CPU seconds", (site) => cpuSeconds(() => exported(site)));
await row("the exported file, MiB", async ({ dir }) => (await Deno.stat(`${dir}/export.jsonl`)).size / MIB);
await row(
  "`proof verify` of that file, CPU seconds",
  ({ run, dir }) => cpuSeconds(() => run("proof", "verify", `${dir}/export.jsonl`)),
);

/** Measures the sites in turns, and prints the medians and their ratio. */
async function row(title: string, measure: (site: Site) => Promise<number>, rounds = 1): Promise<void> {
  const values: number[][] = sites.map(() => []);
  for (let round = 0; round < rounds; round++) {
    for (const [i, site] of sites.entries()) values[i].push(await measure(site));
  }
  const [small, large] = values.map(median);
  console.log(`| ${title} | ${small.toFixed(2)} | ${large.toFixed(2)} | ${(large / small).toFixed(1)} |`);
}

async function cpuSeconds(work: () => Promise<unknown>): Promise<number> {
  const before = process.cpuUsage();
  await work();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1e6;
}

/** Returns by how much the memory that survives a garbage collection has grown at most during `work`. */
async function peakMib(work: () => Promise<unknown>): Promise<number> {
  const { gc } = globalThis as unknown as { gc: () => void };
  const held = () => {
    gc();
    const { heapUsed, external } = Deno.memoryUsage();
    return heapUsed + external;
  };
  await collectGarbage();
  const before = held();
  let peak = before;
  let isDone = false;
  const sample = async () => {
    // Each pause lasts as long as the previous collection, so that the work gets half of the time.
    for (let pauseMs = SAMPLE_MS; !isDone;) {
      await new Promise((resolve) => setTimeout(resolve, pauseMs));
      const beganMs = performance.now();
      peak = Math.max(peak, held());
      pauseMs = Math.max(SAMPLE_MS, performance.now() - beganMs);
    }
  };
  await Promise.all([work().finally(() => isDone = true), sample()]);
  return (peak - before) / MIB;
}

/** Starts a cluster whose nodes have each run a third of the applications, all day, for {@linkcode DAYS} days. */
async function startSite(applications: number): Promise<Site> {
  const dir = await Deno.makeTempDir({ prefix: "hc-usage-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const identities = NODES.map(() => memoryIdentity());
  const store = await UsageStore.open(`${dir}/sums`, { log: silentLog });
  const todayMs = startOf(Date.now(), DAY_MS);
  const firstMs = todayMs - DAYS * DAY_MS;
  for (const [i, identity] of identities.entries()) {
    const { nodeId } = identity;
    const names = Array.from({ length: applications }, (_, n) => `app-${n}`).filter((_, n) =>
      n % NODES.length === i
    );
    for (let dayMs = firstMs; dayMs < todayMs; dayMs += DAY_MS) {
      const records = names.map((name) => ({
        name,
        line: signUsage(busyDay(nodeId, { name, dayMs }), identity),
      }));
      const day = create(UsageDaySchema, {
        nodeId,
        nodeName: NODES[i],
        dayMs,
        firstMs,
        writtenMs: dayMs + DAY_MS,
      });
      await store.write(day, { identity: canonicalJson(identityFields(identity)), records });
    }
  }
  // Each node gets all files, so that no node sends copies during the measurement.
  for (const node of NODES) {
    await Deno.mkdir(`${dir}/${node}/usage`, { recursive: true });
    for await (const { name } of Deno.readDir(`${dir}/sums`)) {
      await Deno.link(`${dir}/sums/${name}`, `${dir}/${node}/usage/${name}`);
    }
  }
  const { nodes: [{ running }] } = stack.use(
    await startNodes(NODES, (name) => ({
      config: { dataDir: `${dir}/${name}` },
      parts: { identity: identities[NODES.indexOf(name)] },
    })),
  );
  const run = async (...args: string[]) => {
    const { code, out, err } = await runCli([...args, "--api", `127.0.0.1:${running.apiAddress.port}`]);
    assert.equal(code, 0, out + err);
    return out;
  };
  return { applications, dir, run };
}
