/**
 * Forty real agents with default settings on one machine. $NODES and $IDLE_SECONDS change the size and the ten minutes.
 * It asks the kernel which containers run, so that watching adds no load to the agents.
 */

import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { idleFigures, usedDuring } from "../bench/scale/figures.ts";
import { Hypercore, PATIENCE_MS, SERVICE } from "../bench/scale/systems.ts";
import { setting } from "../bench/support/setting.ts";
import { TestLan } from "../support/lan.ts";
import { until } from "../support/until.ts";
import { isWhole, step } from "../e2e/support/live_cluster.ts";

const SIZE = setting("NODES", 40), IDLE_SECONDS = setting("IDLE_SECONDS", 600);
assert.ok(SIZE >= 7, "NODES must be at least 7, so that a majority survives");
/**
 * The replicas start while the cluster has only as many nodes. Each start is work for every node, and forty nodes on two cores have too
 * little CPU time left for many of them.
 */
const REPLICAS = Math.ceil(SIZE / 2);
/**
 * Number of machines that die at the same time: one for each twentieth of a core that a node has. With 13 of forty on two cores, the
 * others starved so that some took each other for dead.
 */
const DYING_AT_ONCE = Math.ceil(20 * navigator.hardwareConcurrency / SIZE);
/** Time in which a needless start or end of a container would show, milliseconds. */
const AFTERMATH_MS = 30_000;
/** A line of an agent's log that gives a node up, with that node's name. */
const GIVEN_UP = /Node \\?"(\w+)\\?" (?:failed|sends no heartbeats)/g;

Deno.test("a cluster of many agents idles quietly, and survives the death of a third", async (test) => {
  await using cluster = new Hypercore(await TestLan.create(SIZE));
  const all = () => cluster.agents.map((_, i) => i), dead: number[] = [];
  const alive = () => all().filter((i) => !dead.includes(i));
  /** Returns the main process of each container that runs on these nodes. */
  const containers = (nodes: readonly number[]) => nodes.flatMap((i) => cluster.meters[i].containers());
  const serving = () => all().filter((i) => containers([i]).length > 0);
  const logs = () => cluster.agents.map(({ logFile }) => Deno.readTextFileSync(logFile));

  /** Runs `work`. Fails if meanwhile a node that lives is given up, or if a container ends on another node than the `victims`. */
  async function undisturbed(victims: readonly number[], work: () => Promise<void>): Promise<void> {
    const before = { containers: containers(alive().filter((i) => !victims.includes(i))), logs: logs() };
    await work();
    const living = alive().map((i) => cluster.agents[i].name);
    const accusations = logs().flatMap((log, i) =>
      [...log.slice(before.logs[i]?.length).matchAll(GIVEN_UP)]
        .filter(([, name]) => living.includes(name)).map(([line]) => `${cluster.agents[i].name}: ${line}`)
    );
    assert.deepEqual(accusations, []);
    const running = containers(all());
    assert.deepEqual(before.containers.filter((pid) => !running.includes(pid)), [], "containers ended");
    assert.equal(running.length, REPLICAS);
  }

  /** Cuts the power of so many machines, each of which has a replica. */
  async function cutPower(count: number): Promise<void> {
    const victims = serving().slice(-count);
    assert.equal(victims.length, count);
    await undisturbed(victims, async () => {
      for (let at = 0; at < count; at += DYING_AT_ONCE) {
        const dying = victims.slice(at, at + DYING_AT_ONCE), lost = containers(dying).length;
        dead.push(...dying);
        await cluster.lan.unplug(dying);
        for (const i of dying) cluster.meters[i].killAll();
        const areBack = () => containers(alive()).length >= REPLICAS;
        const { seconds } = await usedDuring([], () => until("all replicas run", areBack, PATIENCE_MS));
        console.log(`${lost} replicas of ${dying.length} nodes ran again after ${seconds.toFixed(1)} s`);
      }
      await delay(AFTERMATH_MS);
    });
  }

  await step(test, `${REPLICAS} agents get a service with as many replicas`, async () => {
    await cluster.growTo(REPLICAS);
    await cluster.up("wide", { web: { ...SERVICE, deploy: { ...SERVICE.deploy, replicas: REPLICAS } } });
    // A node that the busy machine keeps from making its offer in time gets none.
    console.log(`${serving().length} nodes have a replica`);
  });

  await step(test, `the cluster grows to ${SIZE} agents`, () => undisturbed([], () => cluster.growTo(SIZE)));

  await step(test, `no node is given up in ${IDLE_SECONDS} s`, () =>
    undisturbed([], async () => {
      console.log("each node:", await idleFigures(cluster.meters, IDLE_SECONDS));
    }));

  await step(test, "the replica of a dead machine is replaced", () => cutPower(1));

  await step(
    test,
    "so are those of a third of the machines",
    () => cutPower(Math.floor(SIZE / 3)),
  );

  await step(test, "the machines return, and displace no container", () =>
    undisturbed([], async () => {
      await cluster.lan.plug(dead);
      for (const i of dead) {
        await cluster.agents[i].end("SIGKILL");
        await cluster.agents[i].loseState();
        await cluster.agents[i].run();
      }
      await isWhole(cluster.agents);
      await delay(AFTERMATH_MS);
    }));
});
