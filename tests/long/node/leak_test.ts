import assert from "node:assert/strict";
import { collectedHeap, measureInside, startBenchAgent } from "../../bench/support/agent.ts";
import { agentPid, type Residue, residueOf, rssMiB } from "../../e2e/support/residue.ts";
import { until } from "../../support/until.ts";

/** Number of spawns and stops; overridden by CYCLES. */
const CYCLES = Number(Deno.env.get("CYCLES") ?? 30);
const LANES = 3;
/** Number of warm-up cycles, which fill caches: connections, compiled code and plugin chains. */
const WARM_UP = 12;
/** Number of cycles per replica that is replaced. */
const CYCLES_PER_UPDATE = 15;
/**
 * Allowed growth over all cycles after garbage collection, MiB: compiled code in the heap, and memory that
 * the C library retains. With CYCLES=1000 a leak of about 4 KiB per cycle is detected.
 */
const HEAP_SLACK_MIB = 4;
const RSS_SLACK_MIB = 32;

Deno.test("spawns and stops leak no files, processes, networks, rules, cgroups or memory", async () => {
  await using agent = await startBenchAgent({ inspector: true });
  const script = new URL("../../bench/support/node_inside.ts", import.meta.url);
  const cycle = (count: number) =>
    measureInside<string[]>(agent, script, ["cycle", String(count), String(LANES)]);
  const replace = (count: number) => measureInside<string[]>(agent, script, ["replace", String(count)]);
  const ids = (await Promise.all([cycle(WARM_UP), replace(1)])).flat();
  const pid = agentPid(agent);
  let before: Residue = {};
  await until("the machine is at rest", async () => {
    const now = await residueOf(agent, ids);
    const isSame = JSON.stringify(now) === JSON.stringify(before);
    before = now;
    return isSame;
  });
  assert.deepEqual(
    [before.containers, before.netns, before.shims, before.cgroups, before.mounts, before.shimSockets],
    [[], [], [], [], [], []],
  );
  const memory = async () => {
    const { heapUsed, external } = await collectedHeap(agent);
    return { heap: (heapUsed + external) / 1_048_576, rss: rssMiB(pid) };
  };
  const memoryBefore = await memory();
  const updates = Math.ceil(CYCLES / CYCLES_PER_UPDATE);
  ids.push(...(await Promise.all([cycle(CYCLES), replace(updates)])).flat());
  let after = await residueOf(agent, ids);
  // containerd collects garbage asynchronously.
  await until("everything is as before", async () => {
    after = await residueOf(agent, ids);
    return JSON.stringify(after) === JSON.stringify(before);
  }).catch(() => {});
  assert.deepEqual(after, before, `after ${CYCLES} cycles`);
  const memoryAfter = await memory();
  const grown = { heap: memoryAfter.heap - memoryBefore.heap, rss: memoryAfter.rss - memoryBefore.rss };
  assert.ok(grown.heap < HEAP_SLACK_MIB, `the agent's heap grew by ${grown.heap} MiB`);
  assert.ok(grown.rss < RSS_SLACK_MIB, `the agent grew by ${grown.rss} MiB`);
});
