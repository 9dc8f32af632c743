import assert from "node:assert/strict";
import { compareTexts } from "../../runtime/lib/text.ts";
import type { SimAgent } from "./cluster_agent.ts";
import type { ClusterWorld } from "./cluster_world.ts";
import { FormedCluster } from "./formed_cluster.ts";
import { runLargeCluster } from "./large_cluster.ts";

/** Returns a settled cluster with a workload on each node, and its agents in the order of the ring. */
function ring(seed: number, nodes: number): { world: ClusterWorld; agents: SimAgent[] } {
  const { world } = new FormedCluster({ seed, nodes, workloads: nodes });
  world.gossip.advance(world.nowMs + world.random.float() * 5_000);
  return { world, agents: world.agents.toSorted((a, b) => compareTexts(a.id, b.id)) };
}

const takes = ({ core }: SimAgent, others: readonly SimAgent[], isLive: boolean) =>
  others.every(({ id }) => (core.lifeOf(id) === "live") === isLive);
const within = (world: ClusterWorld, limitMs: number, check: () => boolean) =>
  assert.notEqual(world.gossip.advanceUntil(check, { stepMs: 250, limitMs }), undefined);
const alarms = (agents: readonly SimAgent[]) =>
  agents.flatMap(({ notes }) => notes).filter((note) => /no heartbeats|failed/.test(note));

Deno.test("the idle traffic of a node hardly grows from 10 to 25 nodes", () => {
  const [small, large] = [10, 25].map((nodes) => {
    const { world, wire } = new FormedCluster({ seed: 1, nodes, workloads: 0 });
    return wire.during(() => world.gossip.advance(world.nowMs + 180_000)).total;
  });
  assert(large <= 1.3 * small && large < 3_500, `${small} and ${large} B/s`);
});

Deno.test("rule 2f: a dead machine among 60 is detected as soon as among three", () => {
  const report = runLargeCluster({
    seed: 1,
    nodes: 60,
    workloads: 60,
    deploysPerDay: 5_000,
    seconds: 10,
    deaths: 1,
  });
  assert(report.rescheduledMs! <= 9_000, `${report.rescheduledMs} ms`);
});

Deno.test("rule 2f: the death of a third is detected, also of nodes with all their watchers", () => {
  const { world, agents } = ring(2, 30), dead = agents.splice(5, 10);
  for (const agent of dead) world.kill(agent, { machine: true });
  within(world, 13_000, () => agents.every((agent) => takes(agent, dead, false)));
  within(world, 10_000, () => world.counts.reschedules >= dead.length);
  assert.deepEqual(
    alarms(agents).filter((note) => !dead.some(({ node }) => note.includes(`"${node.name}"`))),
    [],
  );
});

Deno.test("rule 4d: a side of a partition learns its size, and only a majority reschedules", () => {
  for (const size of [1, 14]) {
    const { world, agents } = ring(size, 30), few = agents.splice(3, size);
    const isFew = (index: number) => few.includes(world.agents[index]);
    world.gossip.network.partition((from, to) => isFew(from) !== isFew(to));
    within(world, 12_000, () => few.every(({ core }) => !core.hasMajority));
    within(world, 10_000, () => world.counts.reschedules >= size);
    assert(few.every(({ core }) => core.counters.reschedules === 0));
    world.gossip.network.partition();
    within(
      world,
      30_000,
      () => few.every((each) => takes(each, agents, true)) && agents.every((each) => takes(each, few, true)),
    );
  }
});

Deno.test("rule 2e: neither a broken link to a watcher nor lost packets make a node stale", () => {
  const { world, agents } = ring(3, 20), pair = [agents[4].node.index, agents[5].node.index];
  world.gossip.network.partition((from, to) => pair.includes(from) && pair.includes(to));
  world.gossip.network.conditions = { loss: 0.05, delayMs: 1, jitterMs: 20, duplicate: 0.01 };
  const { events } = world.counts;
  world.gossip.advance(world.nowMs + 180_000);
  assert.deepEqual(alarms(agents), []);
  assert(world.counts.events - events < 50, `${world.counts.events - events} events`);
});
