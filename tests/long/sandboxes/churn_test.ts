/** `SANDBOXES=200` makes a shorter run. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { sleep } from "../../../runtime/lib/async.ts";
import { collectedHeap } from "../../bench/support/agent.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { step } from "../../e2e/support/live_cluster.ts";
import { agentPid, residueOf, rssMiB } from "../../e2e/support/residue.ts";
import { workloadOf } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";
import { bundleOfUsers, fillPool, POOL, SETTLE_MS, tenantOf } from "./setup.ts";

const SANDBOXES = Number(Deno.env.get("SANDBOXES") ?? 2_000);
/** Number of sandboxes that are used before the first measurement, so that the agent has loaded all its code. */
const WARM_UP = 20;
const WORKERS = 16;
const LIFE_MS = 4_000;
const WORK = "dd if=/dev/zero bs=1M count=16 2>/dev/null | sha256sum";
/** Directories and files that have their own limits of size or age. */
const BOUNDED = /^\/(logs|ended-logs|proofs|usage)\/|^\/audit/;

/** Returns the CPU time that the kernel has counted for a container, in seconds. */
function cpuSecondsOf({ namespace }: LiveAgent, id: string): number {
  const old = `/sys/fs/cgroup/cpuacct/${namespace}/${id}/cpuacct.usage`;
  if (existsSync(old)) return Number(Deno.readTextFileSync(old)) / 1e9;
  return Number(
    /usage_usec (\d+)/.exec(Deno.readTextFileSync(`/sys/fs/cgroup/${namespace}/${id}/cpu.stat`))?.[1],
  ) / 1e6;
}

/** Returns what a node has, apart from logs, proofs and usage. */
async function holdings(agent: LiveAgent, ids: readonly string[]): Promise<Record<string, unknown>> {
  const { files: _, ...residue } = await residueOf(agent, ids);
  const { stdout } = await agent.host.run(
    "find",
    agent.dataDir,
    agent.stateDir,
    "-xdev",
    "-printf",
    "/%P\\n",
  );
  const named = stdout.split("\n").filter((path) =>
    !BOUNDED.test(path) && ids.some((id) => path.includes(id))
  );
  const records = (await agent.metrics()).match(/^hypercore_(records|request_records)\b.*/gm);
  const { states } = JSON.parse((await agent.call("cluster.services.api.ClusterService/List")).text);
  const loops = (await agent.host.run("losetup", "--list")).stdout.split("\n").filter((line) =>
    line.includes(agent.dir)
  );
  return { ...residue, named, records, loops, tombstones: states[0].tombstones ?? [] };
}

Deno.test(`after ${SANDBOXES} sandboxes, a node is as before, and the bill matches the work`, async (t) => {
  await using bundle = await bundleOfUsers();
  await using agent = await LiveAgent.start({ inspector: true, bundle: bundle.dir });
  const [client] = await tenantOf([agent]);
  const ids: string[] = [];
  const work = { runningSeconds: 0, cpuSeconds: 0 };

  async function useOne(): Promise<void> {
    const id = await client.create(POOL);
    const [claimedMs, cpuSeconds] = [performance.now(), cpuSecondsOf(agent, workloadOf(id))];
    ids.push(workloadOf(id));
    await client.write(id, "/tmp/job.sh", WORK);
    assert.equal((await client.run(id, "sh /tmp/job.sh >/tmp/result")).exitCode, 0);
    assert.match(await client.read(id, "/tmp/result"), /^080acf35/);
    await sleep(Math.max(0, claimedMs + LIFE_MS - performance.now()));
    work.cpuSeconds += cpuSecondsOf(agent, workloadOf(id)) - cpuSeconds;
    // The sandbox runs until the agent kills it, which is just before the response.
    await client.delete(id);
    work.runningSeconds += (performance.now() - claimedMs) / 1_000;
  }

  /** Creates the pool, uses sandboxes, and removes the pool. */
  async function use(count: number): Promise<void> {
    await fillPool([agent], { size: 8 });
    // The time that members wait for their claims must not be billed.
    await sleep(LIFE_MS);
    await Promise.all(Array.from({ length: WORKERS }, async () => {
      while (count-- > 0) await useOne();
    }));
    await agent.ok("stop", POOL);
    await until(
      "all members are gone",
      async () => (await agent.list()).length + agent.shimIds().length === 0,
      SETTLE_MS,
    );
  }

  await use(WARM_UP);
  const before = await until("the node is idle", async () => {
    const first = await holdings(agent, ids);
    await sleep(3_000);
    return isDeepStrictEqual(first, await holdings(agent, ids)) ? first : undefined;
  });
  const memory = async () => ({
    heapMiB: (await collectedHeap(agent)).heapUsed / 2 ** 20,
    rssMiB: rssMiB(agentPid(agent)),
  });
  const memoryBefore = await memory();
  await step(t, "each sandbox is new", async () => {
    await use(SANDBOXES);
    assert.equal(new Set(ids).size, WARM_UP + SANDBOXES);
  });

  await t.step("files, descriptors, addresses and records are as before", async () => {
    const isSame = async () => isDeepStrictEqual(await holdings(agent, ids), before);
    await until("nothing is left", isSame).catch(async () =>
      assert.deepEqual(await holdings(agent, ids), before)
    );
  });

  await t.step("the agent's memory is as before", async () => {
    const after = await memory();
    console.log({ before: memoryBefore, after });
    assert(after.heapMiB < memoryBefore.heapMiB + 8 && after.rssMiB < 1.5 * memoryBefore.rssMiB);
  });

  await t.step("the tenant's bill has one row, within 5 % of the work", async () => {
    const { out } = await agent.cli(["usage", "--json"], { env: { HYPERCORE_TOKEN: client.token } });
    const { usage, gaps = [] } = JSON.parse(out);
    console.log({ work, usage });
    assert.deepEqual([usage.map(({ name }: { name: string }) => name), gaps], [[POOL], []]);
    for (const [figure, known] of Object.entries(work)) {
      assert(Math.abs(usage[0][figure] / known - 1) < 0.05, `${figure}: ${usage[0][figure]} for ${known}`);
    }
  });
});
