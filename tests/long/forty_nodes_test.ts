/**
 * Forty real agents with default settings on one machine. $NODES and $IDLE_SECONDS change the size and the ten minutes.
 * It asks the kernel which containers run, so that watching adds no load to the agents.
 */

import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { idleFigures, usedDuring } from "../bench/scale/figures.ts";
import { Hypercore, SERVICE } from "../bench/scale/systems.ts";
import { setting } from "../bench/support/setting.ts";
import { TestLan } from "../support/lan.ts";
import { until } from "../support/until.ts";
import { step } from "../e2e/support/live_cluster.ts";

const SIZE = setting("NODES", 40), IDLE_SECONDS = setting("IDLE_SECONDS", 600);
assert.ok(SIZE >= 7, "NODES must be at least 7, so that a majority survives");
/** Time for the deploy and the replacement of a third of its replicas together, after which they count as hanging; milliseconds. */
const OVERLOAD_MS = 20 * 60_000;
/** Time in which a needless start or end of a container would show, milliseconds. */
const AFTERMATH_MS = 30_000;
/** A line of an agent's log that gives a node up, with that node's name. */
const DECLARED_FAILED = /Node \\?"(\w+)\\?" (?:failed|sends no heartbeats)/g;

Deno.test("overloaded agents are only slower, also when a third of them dies", async (test) => {
  await using cluster = new Hypercore(await TestLan.create(SIZE));
  const all = () => cluster.agents.map((_, i) => i), dead: number[] = [];
  const alive = () => all().filter((i) => !dead.includes(i));
  /** Returns the main process of each container that runs on these nodes. */
  const containers = (nodes: readonly number[]) => nodes.flatMap((i) => cluster.meters[i].containers());
  const serving = () => all().filter((i) => containers([i]).length > 0);
  const logs = () => cluster.agents.map(({ logFile }) => Deno.readTextFileSync(logFile));

  /** Runs `work`. Fails if meanwhile a node that lives is given up, or if a container ends on such a node. */
  async function undisturbed(work: () => Promise<void>): Promise<void> {
    const before = { containers: containers(alive()), logs: logs() };
    await work();
    const living = alive().map((i) => cluster.agents[i].name);
    const accusations = logs().flatMap((log, i) =>
      [...log.slice(before.logs[i]?.length).matchAll(DECLARED_FAILED)]
        .filter(([, name]) => living.includes(name)).map(([line]) => `${cluster.agents[i].name}: ${line}`)
    );
    assert.deepEqual(accusations, []);
    const running = containers(all());
    assert.deepEqual(before.containers.filter((pid) => !running.includes(pid)), [], "containers ended");
    assert.equal(running.length, SIZE);
  }

  /** Returns the number of containers that the living nodes have started, or tried to. */
  async function starts(): Promise<number> {
    let sum = 0;
    for (const i of alive()) {
      const counts = (await cluster.agents[i].metrics()).matchAll(
        /^hypercore_spawn_duration_seconds_count\S* (\d+)/gm,
      );
      for (const [, count] of counts) sum += Number(count);
    }
    return sum;
  }

  let surplusStarts = 0, overloadSeconds = 0;

  /** Runs `work`, and waits until all replicas run. That needs so many starts; further ones are surplus. */
  async function untilAllRun(needed: number, work: () => Promise<unknown>): Promise<void> {
    const before = await starts();
    const { seconds } = await usedDuring([], async () => {
      await work();
      await until(
        "all replicas run",
        () => containers(alive()).length >= SIZE,
        OVERLOAD_MS - overloadSeconds * 1000,
      );
    });
    overloadSeconds += seconds;
    await delay(AFTERMATH_MS);
    const surplus = await starts() - before - needed;
    surplusStarts += surplus;
    console.log(`${needed} replicas ran after ${seconds.toFixed(1)} s, with ${surplus} further starts`);
    assert.ok(surplusStarts <= SIZE / 10, `${surplusStarts} replicas have started twice`);
  }

  /** Cuts the power of so many machines at once, each of which has a replica. */
  async function cutPower(count: number): Promise<void> {
    const victims = serving().slice(-count), lost = containers(victims).length;
    assert.equal(victims.length, count);
    dead.push(...victims);
    await undisturbed(() =>
      untilAllRun(lost, async () => {
        await cluster.lan.unplug(victims);
        for (const i of victims) cluster.meters[i].killAll();
      })
    );
  }

  await step(test, `${SIZE} agents start and join`, async () => {
    const { seconds } = await usedDuring([], () => cluster.growTo(SIZE));
    console.log(`that took ${seconds.toFixed(1)} s`);
  });

  await step(test, "they get a service with as many replicas", async () => {
    const web = { ...SERVICE, deploy: { ...SERVICE.deploy, replicas: SIZE } };
    await undisturbed(() => untilAllRun(SIZE, () => cluster.up("wide", { web })));
    // A node that the busy machine keeps from making its offer in time gets none.
    console.log(`${serving().length} nodes have a replica`);
  });

  await step(
    test,
    "the replicas of a third of the machines are replaced",
    () => cutPower(Math.floor(SIZE / 3)),
  );

  await step(test, "the machines return, and displace no container", () =>
    undisturbed(async () => {
      await cluster.lan.plug(dead);
      for (const i of dead) {
        await cluster.agents[i].end("SIGKILL");
        await cluster.agents[i].loseState();
        await cluster.agents[i].run();
      }
      await cluster.formed();
      await delay(AFTERMATH_MS);
    }));

  await step(test, `no node is given up in ${IDLE_SECONDS} s`, () =>
    undisturbed(async () => {
      console.log("each node:", await idleFigures(cluster.meters, IDLE_SECONDS));
    }));
});
