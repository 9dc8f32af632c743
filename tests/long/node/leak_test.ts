import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { measureInside } from "../../bench/support/agent.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { residueOf } from "../../e2e/support/residue.ts";
import { type Counts, type Sample, sum, takeCounts } from "../../faults/soak/sample.ts";
import { FakedClock } from "../../support/faked_clock.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { until } from "../../support/until.ts";
import { BusySite } from "./busy_site.ts";
import { changes, type Sizes, unboundedGrowth } from "./growth.ts";

/** The operations of each third of the run, and how many run at once. */
const WORK = [
  { kind: "deploy", count: 100, lanes: 1 },
  { kind: "job", count: 334, lanes: 6 },
  { kind: "backup", count: 34, lanes: 1 },
] as const;
/** Allowed growth of an agent and its proxy in the last third, MiB: compiled code, and memory that the C library retains. */
const RESIDENT_SLACK_MIB = 32;
const HEAP_OWNERS = new URL("heap_owners_inside.ts", import.meta.url);

Deno.test("300 deploys, 1,000 jobs and 100 backups leave nothing that grows without bound", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await makeStateDir("hc-clock-"), (dir) => Deno.remove(dir, { recursive: true }));
  const clock = new FakedClock(dir, { movesTimers: true });
  const cluster = stack.use(await LiveCluster.start(2, { inspector: true, wrapper: clock.wrapper }));
  const site = new BusySite(cluster, clock);
  const [agent] = cluster.agents;
  await site.prepare();
  const start = await site.sample();
  const unused = await leftovers(agent, []);
  const first = await runThird(site, start);
  const heaps = () => Promise.all(cluster.agents.map((each) => measureInside<Sizes>(each, HEAP_OWNERS)));
  // The first snapshot raises the resident memory for good.
  await heaps();
  const second = await runThird(site, first);
  const secondHeaps = await heaps();
  const last = await runThird(site, second);
  const lastHeaps = await heaps();

  await t.step("descriptors, mounts, firewall rules and processes have not grown", async () => {
    for (const [i, each] of cluster.agents.entries()) {
      let grown: [string, number][] = [];
      // A probe or a health check may be running.
      await until(() => `${each.name} has no more than before: ${grown.join(" ")}`, async () => {
        grown = Object.entries(await takeCounts(each))
          .filter(([name, count]) => count > second[i][name as keyof Counts]);
        return grown.length === 0;
      });
    }
  });

  await t.step("memory and disk use have grown only where a limit ends it", () => {
    for (const [i, { node, diskBytes, residentMiB }] of last.entries()) {
      const problems = [
        ...unboundedGrowth("heap", { before: secondHeaps[i], after: lastHeaps[i] }),
        ...unboundedGrowth("disk", { before: second[i].diskBytes, after: diskBytes }),
      ];
      assert.deepEqual(problems.map((problem) => `${node}: ${problem}`), []);
      const grownMiB = residentMiB - second[i].residentMiB;
      assert.ok(grownMiB < RESIDENT_SLACK_MIB, `${node} grew by ${grownMiB} MiB`);
    }
  });

  await t.step("without the application, no container has left anything behind", async () => {
    await agent.ok("down", "shop", "--volumes", "--yes");
    let left = {};
    // containerd collects garbage asynchronously.
    await until(
      () => `${JSON.stringify(left)} is ${JSON.stringify(unused)} again`,
      async () => isDeepStrictEqual(left = await leftovers(agent, [...site.ids]), unused),
    );
  });
});

/**
 * Does a third of the work and lets a month pass. Prints what each operation adds, and returns a sample of each node at the end.
 * Files keep the real time, so after the first third, proofs expire early.
 */
async function runThird(site: BusySite, start: Sample[]): Promise<Sample[]> {
  let before = start;
  for (const { kind, count, lanes } of WORK) {
    let begun = 0;
    await Promise.all(Array.from({ length: lanes }, async () => {
      while (begun++ < count) await site[kind]();
    }));
    const after = await site.sample();
    printGrowth(`each ${kind}`, { before, after, count });
    before = after;
  }
  await site.passMonth();
  const after = await site.sample();
  printGrowth("all, a month later", { before: start, after, count: 1 });
  return after;
}

function printGrowth(
  title: string,
  { before, after, count }: { before: Sample[]; after: Sample[]; count: number },
): void {
  for (const [i, { node, pid: _, heapBytes, diskBytes, ...now }] of after.entries()) {
    const heap = Math.round((heapBytes - before[i].heapBytes) / count);
    const paths = changes(before[i].diskBytes, diskBytes)
      .map(([path, bytes]) => [path, Math.round(bytes / count)] as const);
    const disk = sum(paths.map(([, bytes]) => bytes));
    const parts = paths.map((each) => each.join(" ")).join(", ");
    console.log(
      `${node}, ${title}: ${heap} bytes of heap, ${disk} of disk (${parts}); ${JSON.stringify(now)}`,
    );
  }
}

/** Returns what belongs to single containers. */
async function leftovers(agent: LiveAgent, ids: readonly string[]) {
  const { agentFds: _, containerdFds: __, ...rest } = await residueOf(agent, ids);
  return rest;
}
