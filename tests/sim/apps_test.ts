import assert from "node:assert/strict";
import { SEED } from "../support/seed.ts";
import { fromJson } from "@bufbuild/protobuf";
import { ServiceSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { APP_CANARIES, AppCluster } from "./app_cluster.ts";
import { appReplayCommand, runAppScenario } from "./app_scenario.ts";
import { Violation } from "./checks.ts";
import type { SimAgent } from "./cluster_agent.ts";
import { ClusterWorld } from "./cluster_world.ts";

Deno.test("simulated applications converge to one revision after any faults", () => {
  for (const seed of [1, 2, SEED]) {
    const options = { seed, nodes: 5, minutes: 8 };
    try {
      runAppScenario(options);
    } catch (cause) {
      throw new Error(`Seed ${seed} fails. See it again: ${appReplayCommand(options)}`, { cause });
    }
  }
});

Deno.test("the rescheduler alone replaces a new replica whose node fails during the rollout", () => {
  const world = new ClusterWorld({ seed: 1, nodes: 5, profile: "lan", quorum: "majority" });
  const apps = new AppCluster(world);
  const [through] = world.agents;
  const node = apps.nodes.get(through)!;
  const until = (check: () => boolean) =>
    assert.notEqual(world.gossip.advanceUntil(check, { stepMs: 100, limitMs: 60_000 }), undefined);
  world.startKnown();
  world.gossip.advance(30_000);
  apps.names.push("shop");
  const template = { imageRef: "web:1", memory: 64 };
  node.deploy("shop", [
    fromJson(ServiceSchema, { name: "web", replicas: 5, template }),
    // They keep the rollout going until the failure is detected.
    ...[["next", "web"], ["last", "next"]].map(([name, service]) =>
      fromJson(ServiceSchema, { name, template, dependsOn: [{ service, condition: "healthy" }] })
    ),
  ]);
  until(() => node.replicas("shop").filter(({ workload }) => workload.status === "running").length === 5);
  world.gossip.advance(world.nowMs + 8_000);
  const failed = world.agents.find((agent) => agent !== through && agent.runtime.workloads.size > 0)!;
  const lost = failed.runtime.workloads.size;
  world.kill(failed, { machine: true });
  until(() => node.rollout("shop")!.value.phase !== "rolling");
  assert.deepEqual([node.rollout("shop")!.value.phase, apps.running("shop", "web")], ["done", 5]);
  assert.deepEqual([node.starts, world.counts.reschedules], [7, lost]);
});

Deno.test("a simulated stateful set never has two members down, whatever becomes of its updates", () => {
  // With the seed 6, a node gets the record of a rollout before the record of its application.
  for (const seed of [1, 2, 6]) {
    const world = new ClusterWorld({ seed, nodes: 5, profile: "lan", quorum: "majority", skewMs: 10_000 });
    const apps = new AppCluster(world);
    const members = ["a", "b", "c"];
    // The two other nodes control the rollouts, and fail.
    for (const [at, name] of members.entries()) apps.homes.set(name, world.agents[at].id);
    const deploy = (version: number, broken?: string) => {
      const through = world.pick(world.agents.slice(members.length));
      const services = [...members, "web"].map((name) => {
        const mounts = name === "web" ? [] : [{ type: "volume", source: name, target: "/data" }];
        const imageRef = `etcd:${name === broken ? "broken" : version}`;
        return fromJson(ServiceSchema, { name, template: { imageRef, memory: 64, mounts } });
      });
      apps.lock("app/kv", through);
      apps.nodes.get(through)!.deploy("kv", services);
      return through;
    };
    const watch = (limitMs: number, isOver = () => false) =>
      world.gossip.advanceUntil(() => {
        apps.always();
        const up = members.filter((name) => apps.running("kv", name) > 0);
        assert.ok(up.length >= 2, `seed ${seed}: only [${up}] run at ${world.nowMs} ms`);
        return isOver();
      }, { stepMs: 50, limitMs });
    world.startKnown();
    world.gossip.advance(30_000);
    apps.names.push("kv");
    deploy(0);
    world.gossip.advance(60_000);
    for (let version = 1; version <= 8; version++) {
      const through = deploy(version, world.pick([undefined, undefined, "b", "c", "web"]));
      watch(world.random.float() * 40_000);
      if (world.random.float() < 0.5) continue;
      world.kill(through, { machine: false });
      watch(world.random.float() * 60_000);
      world.restart(through);
      watch(10_000);
    }
    watch(600_000, () => apps.settled() === undefined);
    assert.equal(apps.settled(), undefined, `seed ${seed}`);
  }
});

/** Updates four replicas again and again, while updates fail half-way or replace each other, and their controllers die. */
function rollReplicas(seed: number, pace: { stopFirst: boolean; updateParallelism: number }): void {
  const world = new ClusterWorld({ seed, nodes: 5, profile: "lan", quorum: "majority", skewMs: 10_000 });
  const apps = new AppCluster(world);
  const deploy = (tag: string) => {
    const through = world.pick(world.up), template = { imageRef: `web:${tag}`, memory: 64 };
    apps.lock("app/shop", through);
    apps.nodes.get(through)!.deploy("shop", [
      fromJson(ServiceSchema, { name: "web", replicas: 4, updateDelayMs: 2_000, template, ...pace }),
    ]);
    return through;
  };
  const watch = (limitMs: number, { lost = 0, isOver = (): boolean => false } = {}) =>
    world.gossip.advanceUntil(() => {
      const runs = (id: string) =>
        world.agents.some(({ runtime }) => runtime.workloads.get(id)?.status === "running");
      const versionOf = (agent: SimAgent) => apps.nodes.get(agent)!.rollout("shop")!.counter;
      const latest = Math.max(...world.up.map(versionOf));
      for (const agent of world.up) {
        const { length } = apps.nodes.get(agent)!.receivers("shop").filter(runs);
        // A node that has missed a record does not use the latest replicas yet.
        if (length < (versionOf(agent) < latest ? 1 : 4 - Number(pace.stopFirst) - lost)) {
          throw new Violation(
            `seed ${seed}: ${agent.id} has routes to ${length} running replicas at ${world.nowMs} ms`,
          );
        }
      }
      return isOver();
    }, { stepMs: 250, limitMs });
  const settle = (lost = 0) => {
    watch(600_000, { lost, isOver: () => apps.settled() === undefined });
    assert.equal(apps.settled(), undefined, `seed ${seed}`);
  };
  world.startKnown();
  world.gossip.advance(30_000);
  apps.names.push("shop");
  deploy("0");
  world.gossip.advance(60_000);
  for (const tag of ["1", "0", "broken-3", "2", "broken-4"]) {
    deploy(tag);
    watch(world.random.float() * 90_000);
  }
  settle();
  for (const tag of ["broken-4", "3"]) {
    const controller = deploy(tag);
    watch(5_000 + world.random.float() * 50_000);
    const lost = controller.runtime.workloads.size;
    world.kill(controller, { machine: true });
    settle(lost);
    assert.equal(apps.nodes.get(world.up[0])!.rollout("shop")!.value.phase, tag === "3" ? "done" : "failed");
    world.restart(controller);
    world.gossip.advance(world.nowMs + 60_000);
  }
}

Deno.test("simulated rolling updates keep the routes of all nodes serving, whatever becomes of them", () => {
  for (const seed of [3, 4]) rollReplicas(seed, { stopFirst: seed % 2 === 0, updateParallelism: 1 });
  assert.throws(() => rollReplicas(1, { stopFirst: true, updateParallelism: 2 }), Violation);
});

/** Seeds of the runs with an injected bug. Not each run has the faults under which the bug does harm. */
const SEEDS = Array.from({ length: 20 }, (_, i) => i + 1);

for (const canary of APP_CANARIES) {
  Deno.test(`the checks of applications detect the injected bug "${canary}"`, () => {
    const isDetected = (seed: number) => {
      try {
        runAppScenario({ seed, nodes: 5, minutes: 5, canary });
        return false;
      } catch (error) {
        if (error instanceof Violation) return true;
        throw error;
      }
    };
    assert.ok(SEEDS.some(isDetected));
  });
}
