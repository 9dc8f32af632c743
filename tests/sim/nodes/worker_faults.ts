/** Faults of the machine that runs a single worker, which must never run twice. @module */
import assert from "node:assert/strict";
import { WORKER_FAILOVER_MS, WORKER_LEASE_MS } from "../../../agent/spec/failover.ts";
import type { Fault } from "./faults.ts";
import type { Machine } from "./machine.ts";
import { shuffled } from "./os/random.ts";
import { CALM_MS, type World } from "./world.ts";

const IMAGE = "web-cron";
/** Usual time in which a worker is replaced after its node was last heard from, milliseconds. */
const REPLACED_MS = WORKER_FAILOVER_MS + 25_000;
/** Interval at which the worker's processes are counted, milliseconds. */
const COUNT_MS = 50;

/** A worker during a round. `host` is the machine on which it has started. */
interface Scene {
  world: World;
  host: Machine;
  others: Machine[];
  /** Returns the machines on which it runs. */
  hosts(): Machine[];
  /** Returns how often it was seen to stop. */
  stops(): number;
}

export const OF_WORKERS = {
  "a worker is cut off": round((scene) => replaced(scene, () => scene.host.losePackets(1))),
  "a worker's machine cannot send": round((scene) =>
    replaced(scene, () => scene.others.forEach((other) => other.unheard.add(scene.host)))
  ),
  "a worker's machine cannot receive": round((scene) =>
    replaced(scene, () => scene.others.forEach((other) => scene.host.unheard.add(other)))
  ),
  "a worker's agent crashes": round((scene) => replaced(scene, () => scene.host.killAgent())),
  "a worker's agent hangs": round((scene) => replaced(scene, () => scene.host.starveAgent(REPLACED_MS))),
  "a worker's agent stops while it is cut off": round((scene) =>
    replaced(scene, () => {
      scene.host.losePackets(1);
      void scene.host.stopAgent();
    })
  ),
  "a spawned worker's machine returns after the failover": round(async (scene) => {
    await replaced(scene, () => scene.host.powerOff());
    // It first boots without a link, and so cannot know of the failover.
    scene.host.losePackets(1);
    scene.host.start();
    await scene.world.pass(REPLACED_MS);
  }, { isSpawned: true }),
  "a worker's machine returns around the failover": round(async ({ world, host }) => {
    host.losePackets(1);
    await world.pass(WORKER_LEASE_MS - CALM_MS, WORKER_FAILOVER_MS + CALM_MS);
  }),
  "a worker's disk fails": round(async ({ world, host, hosts }) => {
    host.disk.hangs = true;
    await world.pass(60_000);
    await world.until("the worker runs elsewhere", () => hosts().some((each) => each !== host));
  }),
  "a worker is updated while it is cut off": round(async ({ world, host, others, hosts }) => {
    host.losePackets(1);
    await world.pass(CALM_MS);
    assert(await deploy(world, others[0], 2), "the update fails");
    assert(others.includes(hosts()[0]), "the new version does not run");
  }),
  "a worker loses the majority, and gets it back": round(async ({ world, host, others, hosts }) => {
    for (const other of others) other.powerOff();
    await world.pass(WORKER_LEASE_MS);
    assert.equal(hosts().length, 0, "the worker runs without a majority");
    others[0].start();
    await world.until("the worker runs again", () => hosts().includes(host));
  }),
  "a worker outlasts pauses of the network, and restarts of agents": round(async (scene) => {
    const { world, host, others, stops } = scene;
    for (let pause = 0; pause < 5; pause++) {
      host.losePackets(1);
      await world.pass(2_000);
      host.losePackets(0);
      await world.pass(1_000, CALM_MS);
    }
    for (const machine of [host, ...others]) {
      machine.killAgent();
      await world.pass(2_000);
      machine.start();
      await world.pass(CALM_MS);
    }
    for (const machines of [[host], others, world.machines]) {
      await Promise.all(machines.map((machine) => machine.stopAgent()));
      await world.pass(2 * WORKER_FAILOVER_MS);
      for (const machine of machines) machine.start();
      await world.pass(2 * WORKER_FAILOVER_MS);
    }
    others[0].powerOff();
    await world.pass(REPLACED_MS);
    await host.stopAgent();
    host.start();
    await world.pass(REPLACED_MS);
    assert.equal(stops(), 0, "the worker is stopped without need");
  }),
  "a worker is cut off while the other agents are stopped": round(async ({ world, host, others, stops }) => {
    for (const other of others) await other.stopAgent();
    await world.pass(2 * WORKER_FAILOVER_MS);
    host.losePackets(1);
    for (const other of others) other.start();
    await world.pass(4 * REPLACED_MS);
    assert.equal(stops(), 0, "the worker is stopped without need");
  }),
  "a worker's agent is the last to return after all were stopped": round(async ({ world, host, others }) => {
    for (const machine of [host, ...others]) await machine.stopAgent();
    for (const other of others) other.start();
    await world.pass(4 * REPLACED_MS);
    host.start();
  }),
  "a worker's agent is the first to return after all stopped at once": round(async (scene) => {
    const { world, host, others, hosts, stops } = scene;
    await Promise.all(world.machines.map((machine) => machine.stopAgent()));
    host.start();
    await world.pass(REPLACED_MS);
    // The last member to return has missed that the lease is no longer pinned.
    for (const other of others) {
      other.start();
      await world.pass(WORKER_FAILOVER_MS);
    }
    assert.equal(stops(), 0, "the worker is stopped without need");
    host.powerOff();
    await world.until("the worker is replaced", () => hosts().length === 1);
  }),
  "a worker's agent is stopped, and the other machines lose power": round(async (scene) => {
    const { world, host, others, stops } = scene;
    await host.stopAgent();
    for (const other of others) other.powerOff();
    for (const other of others) other.start();
    await world.pass(4 * REPLACED_MS);
    assert.equal(stops(), 0, "the worker is stopped without need");
  }),
  "a worker moves while an agent with a pinned vote is stopped": round(async (scene) => {
    const { world, host, others: [target, absent], hosts } = scene;
    await host.stopAgent();
    await absent.stopAgent();
    host.start();
    await world.pass(WORKER_FAILOVER_MS);
    assert(await world.operate(target, `move mail/cron --to ${target.name}`), "the move fails");
    absent.start();
    await world.pass(WORKER_FAILOVER_MS);
    host.powerOff();
    await world.pass(REPLACED_MS);
    assert.deepEqual(hosts().map(({ name }) => name), [target.name], "the vote stays with the old node");
  }),
  "a worker is updated and moved": round(async ({ world, others, hosts }) => {
    for (const version of [2, 3]) assert(await deploy(world, others[0], version), "the update fails");
    const target = world.machines.find((each) => !hosts().includes(each))!;
    const moved = world.operate(others[0], `move mail/cron --to ${target.name}`);
    await world.pass(CALM_MS);
    assert(hosts().includes(target), "the move waits for the end of the old node's lease");
    assert(await moved, "the move fails");
  }),
} satisfies Record<string, Fault>;

/** Returns a round in which the worker never runs twice, and runs once after the fault. The database may be down. */
function round(story: (scene: Scene) => Promise<void>, { isSpawned = false } = {}): Fault {
  return {
    maxWaitMs: Infinity,
    async story(world) {
      const [desk] = shuffled(world.machines);
      for (const { containers } of world.machines) containers.workerImages.add(`${IMAGE}:1`);
      const spawn = `spawn ${IMAGE}:1 --name cron --restart always`;
      assert(
        await (isSpawned ? world.operate(desk, spawn) : deploy(world, desk, 1)),
        "the worker does not start",
      );
      await world.pass(CALM_MS);
      const hosts = () => world.machines.filter(({ containers }) => containers.runs(IMAGE));
      const [host] = hosts();
      let [count, stops] = [1, 0];
      const timer = setInterval(() => {
        if (hosts().length < count) stops++;
        count = hosts().length;
        assert(count <= 1, "the worker runs twice");
      }, COUNT_MS);
      const others = world.machines.filter((each) => each !== host);
      await story({ world, host, others, hosts, stops: () => stops });
      await world.heal({ allowsExtraCopy: true });
      const copies = () => world.machines.filter(({ containers }) => containers.has(IMAGE)).length;
      await world.until("one instance of the worker remains, and runs", () => count === 1 && copies() === 1);
      clearInterval(timer);
      assert(await world.operate(desk, isSpawned ? "stop cron" : "down mail"), "the worker stays");
    },
  };
}

/** Asserts that after a fault of its machine the worker stops within its lease, and then runs elsewhere. */
async function replaced({ world, host, others, hosts }: Scene, begin: () => void): Promise<void> {
  begin();
  await world.pass(WORKER_LEASE_MS);
  assert(!hosts().some((each) => others.includes(each)), "the worker is replaced too early");
  await world.pass(REPLACED_MS - WORKER_LEASE_MS);
  assert(!hosts().includes(host), "the worker outlives its lease");
  // A machine that can still send counts as failed only later.
  await world.until("the worker is replaced", () => hosts().some((each) => others.includes(each)));
}

function deploy(world: World, machine: Machine, version: number): Promise<boolean> {
  const services = { cron: { image: `${IMAGE}:${version}`, restart: "always" } };
  machine.disk.put("/mail.yaml", JSON.stringify({ name: "mail", services }));
  return world.operate(machine, "deploy -f mail.yaml --yes");
}
