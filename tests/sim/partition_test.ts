import assert from "node:assert/strict";
import type { SimWorkload } from "./cluster_runtime.ts";
import type { SimAgent } from "./cluster_agent.ts";
import { ClusterChecks } from "./cluster_checks.ts";
import { ClusterWorld, type ClusterWorldOptions } from "./cluster_world.ts";

type Cut = (from: number, to: number) => boolean;

/** Seeds of each case. */
const SEEDS = [1, 2, 3, 4, 5, 6];
const HEAL_MS = 120_000;

/** A cluster with four workloads per node, and their locations before a partition. */
class Partitioned {
  readonly world: ClusterWorld;
  readonly before = new Map<SimAgent, readonly SimWorkload[]>();
  readonly #checks: ClusterChecks;

  constructor(options: Pick<ClusterWorldOptions, "seed" | "nodes" | "quorum">) {
    const world = this.world = new ClusterWorld({ ...options, profile: "lan", skewMs: 30_000 });
    this.#checks = new ClusterChecks(world, { routeMs: 40_000 });
    world.startKnown();
    this.advance(5_000);
    for (let i = 0; i < world.agents.length * 4; i++) {
      world.spawn(world.pick(world.up), { memoryMiB: 128, image: "example/db:1", isSecret: i % 3 === 0 });
    }
    this.advance(30_000);
    this.settle();
  }

  advance(ms: number): void {
    this.world.gossip.advance(this.world.nowMs + ms);
  }

  /** Partitions the network for `ms`, heals it, and waits until the cluster has converged. */
  cut(cut: Cut, ms: number): void {
    this.world.gossip.network.partition(cut);
    this.advance(ms);
    this.world.gossip.network.partition();
    this.settle();
  }

  /** Waits until each workload runs once and every node knows its location. */
  settle(): void {
    const endMs = this.world.nowMs + HEAL_MS;
    // Before that, nodes may not have exchanged their states yet, and so not have detected duplicate instances.
    this.advance(20_000);
    for (let reason = this.#reason(); reason !== undefined; reason = this.#reason()) {
      assert(this.world.nowMs < endMs, reason);
      this.advance(1_000);
    }
  }

  /** Stores the running workloads of each node, for {@linkcode assertUntouched}. */
  remember(): void {
    for (const agent of this.world.agents) {
      const running = [...agent.runtime.workloads.values()].filter(({ status }) => status === "running");
      this.before.set(agent, running);
    }
  }

  /** Asserts that all workloads stored for these nodes still run there, without a restart. */
  assertUntouched(...agents: readonly SimAgent[]): void {
    for (const agent of agents) {
      for (const workload of this.before.get(agent)!) {
        const { id, startedAtMs } = workload;
        const now = agent.runtime.workloads.get(id);
        const isSame = now === workload && now.startedAtMs === startedAtMs && now.status === "running";
        assert(isSame, `${agent.node.name} did not keep ${id}`);
      }
    }
  }

  #reason(): string | undefined {
    return this.#checks.settled() ?? this.#checks.agreed();
  }
}

/** Isolates one node: `silent` drops only what it sends, `deaf` only what it receives. */
function alone(node: number, ways: "both" | "silent" | "deaf" = "both"): Cut {
  return (from, to) => (from === node && ways !== "deaf") || (to === node && ways !== "silent");
}

function flapping(world: ClusterWorld, cut: Cut, periodMs: number): Cut {
  return (from, to) => cut(from, to) && Math.floor(world.nowMs / periodMs) % 2 === 0;
}

Deno.test("rule 4d: a node that is cut off replaces nothing that runs elsewhere", () => {
  for (const seed of SEEDS) {
    for (const quorum of ["majority", "none"] as const) {
      const cluster = new Partitioned({ seed, nodes: 3, quorum });
      const [n1, n2] = cluster.world.agents;
      for (const ms of [15_000, 90_000]) {
        cluster.remember();
        cluster.cut(alone(2), ms);
        cluster.assertUntouched(n1, n2);
      }
    }
  }
});

Deno.test("rule 4d: one-way and flapping cuts of a node do not affect workloads elsewhere", () => {
  for (const seed of SEEDS) {
    const cluster = new Partitioned({ seed, nodes: 3, quorum: "majority" });
    const { world, world: { agents: [n1, n2] } } = cluster;
    const cuts = [alone(2, "silent"), alone(2, "deaf"), flapping(world, alone(2), 7_000)];
    for (const cut of cuts) {
      cluster.remember();
      cluster.cut(cut, 60_000);
      cluster.assertUntouched(n1, n2);
    }
  }
});

Deno.test("rule 3c: instances of isolated nodes never win against those with a majority", () => {
  for (const seed of SEEDS) {
    const cluster = new Partitioned({ seed, nodes: 3, quorum: "none" });
    const { agents } = cluster.world;
    for (const node of [2, 0, 1, 2]) {
      cluster.remember();
      cluster.cut(alone(node), 40_000);
      cluster.assertUntouched(...agents.filter((_, i) => i !== node));
    }
  }
});

Deno.test("rule 3c: without a majority on any side, a quorum prevents reschedules", () => {
  for (const seed of SEEDS) {
    for (const nodes of [2, 3]) {
      for (const quorum of ["majority", "none"] as const) {
        const cluster = new Partitioned({ seed, nodes, quorum });
        const { world } = cluster;
        const { reschedules } = world.counts;
        cluster.remember();
        cluster.cut((from, to) => from !== to, 60_000);
        if (quorum === "majority") assert.equal(world.counts.reschedules, reschedules);
        if (quorum === "majority" || nodes === 2) cluster.assertUntouched(...world.agents);
      }
    }
  }
});

Deno.test("rule 3c: a restarted node's instances lose against their replacements", () => {
  for (const seed of SEEDS) {
    for (const nodes of [2, 3]) {
      const cluster = new Partitioned({ seed, nodes, quorum: "none" });
      const { world, world: { agents: [n1, ...others] } } = cluster;
      world.kill(n1, { machine: true });
      cluster.settle();
      cluster.remember();
      world.restart(n1);
      cluster.settle();
      cluster.assertUntouched(...others);
    }
  }
});

Deno.test("rule 3c: replacements stay if all agents start again, and theirs comes late", () => {
  for (const seed of SEEDS) {
    const cluster = new Partitioned({ seed, nodes: 5, quorum: "majority" });
    const { world, world: { agents: [dead, late, ...others] } } = cluster;
    const lost = new Set(dead.runtime.workloads.keys());
    for (const agent of others) agent.isCordoned = true;
    world.kill(dead, { machine: true });
    cluster.settle();
    cluster.remember();
    // Its own workloads may be replaced while it is away.
    cluster.before.set(late, cluster.before.get(late)!.filter(({ id }) => lost.has(id)));
    assert.equal(cluster.before.get(late)!.length, lost.size);
    for (const agent of [late, ...others]) world.kill(agent, { machine: false });
    for (const agent of [dead, ...others]) world.restart(agent);
    cluster.advance(120_000);
    world.restart(late);
    cluster.settle();
    cluster.assertUntouched(late, ...others);
  }
});

Deno.test("rule 3c: a replacement stays after a reboot, also when the first node returns", () => {
  for (const seed of SEEDS) {
    const cluster = new Partitioned({ seed, nodes: 5, quorum: "majority" });
    const { world, world: { agents: [first, rebooted, ...others] } } = cluster;
    for (const agent of others) agent.isCordoned = true;
    world.kill(first, { machine: false });
    cluster.advance(120_000);
    world.kill(rebooted, { machine: true });
    world.restart(rebooted);
    cluster.advance(60_000);
    cluster.remember();
    world.restart(first);
    cluster.settle();
    cluster.assertUntouched(rebooted, ...others);
  }
});

Deno.test("two members report that no workloads are rescheduled after a failure", () => {
  const cluster = new Partitioned({ seed: 1, nodes: 2, quorum: "majority" });
  const [n1, n2] = cluster.world.agents;
  cluster.advance(180_000);
  cluster.world.kill(n1, { machine: true });
  cluster.advance(120_000);
  const notes = n2.notes.filter((note) => /reschedule/.test(note));
  assert.deepEqual(notes, [
    "With two members no workloads are rescheduled when one fails, unless both run with --respawn-quorum any",
    "Cannot reschedule workloads: 1 of 2 members can be reached; with two members, rescheduling requires --respawn-quorum any",
  ]);
});
