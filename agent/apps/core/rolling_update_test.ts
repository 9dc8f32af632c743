import assert from "node:assert/strict";
import { READY_MS } from "./limits.ts";
import { planRollingCapacity } from "./rolling_capacity.ts";
import { AppBench, servicesOf } from "./testing.ts";
import { observe, problemsOf, unavailableIds } from "./problems.ts";

const web = (tag: string, more: object = {}) => ({ web: { image: `web:${tag}`, replicas: 4, ...more } });
const all = (tag: string, length = 4) => Array.from({ length }, (_, at) => `web.${at + 1} ${tag}`);

/** Returns a bench with four replicas, which fails from now on if fewer than `least` run and receive requests. */
function deployed({ least, capacity }: { least: number; capacity: number }): AppBench {
  const bench = new AppBench();
  bench.deploy(web("v1"));
  bench.advance(2_000);
  bench.log.length = 0;
  bench.capacity = capacity;
  bench.check = () => {
    const { running, serving } = bench;
    if (serving.filter((name) => running.includes(name)).length < least) assert.fail(bench.log.join(", "));
  };
  return bench;
}

function ends(bench: AppBench, phase: string, running: string[]): void {
  bench.advance(45_000);
  assert.deepEqual(
    [bench.phase, bench.running, bench.serving],
    [phase, running, running],
    bench.log.join(", "),
  );
}

Deno.test("a rolling update keeps to its parallelism, delay and order", () => {
  for (const stopFirst of [false, true]) {
    const bench = deployed(stopFirst ? { least: 2, capacity: 4 } : { least: 4, capacity: 6 });
    bench.deploy(web("v2", { stopFirst, updateParallelism: 2, updateDelayMs: 30_000 }));
    bench.advance(35_000);
    const half = ["web.1 v2", "web.2 v2", "web.3 v1", "web.4 v1"];
    assert.deepEqual([bench.running, bench.serving], [half, half]);
    ends(bench, "done", all("v2"));
  }
});

Deno.test("a rolling update can also scale, within the capacity of the larger version", () => {
  for (const replicas of [2, 7]) {
    const bench = deployed({ least: 1, capacity: Math.max(4, replicas) });
    bench.deploy(web("v2", { replicas, stopFirst: true, updateParallelism: 1 }));
    ends(bench, "done", all("v2", replicas));
  }
});

Deno.test("a rolling update is taken back in turns if a later service fails", () => {
  for (const stopFirst of [false, true]) {
    const bench = deployed({ least: stopFirst ? 3 : 4, capacity: 6 });
    const last = { image: "last:exit", dependsOn: [{ service: "web", condition: "healthy" }] };
    bench.deploy({ ...web("v2", { stopFirst, updateParallelism: 1 }), last });
    bench.advance(30_000);
    ends(bench, "failed", all("v1"));
    assert.ok(bench.log.includes("start web.4 v2"));
  }
});

Deno.test("an update in a full cluster can be taken over, taken back or replaced at any moment", () => {
  for (let afterMs = 100; afterMs < 13_000; afterMs += 600) {
    for (const tag of ["v1", "v2", "v3", "exit"]) {
      const bench = deployed({ least: 3, capacity: 4 });
      const deploy = (tag: string) => {
        const revision = bench.revisions.get(bench.deploy(web(tag)))!;
        if (tag !== "v1") revision.forcedOrders = { web: "stop-first" };
      };
      deploy("v2");
      bench.advance(afterMs);
      bench.controller = "n2";
      deploy(tag);
      ends(bench, tag === "exit" ? "failed" : "done", all(tag === "exit" ? "v1" : tag));
    }
  }
});

Deno.test("new replicas keep serving if the old ones cannot come back", () => {
  const bench = deployed({ least: 3, capacity: 5 });
  bench.deploy(web("v2", { updateParallelism: 1, updateDelayMs: 10_000 }));
  bench.advance(45_000);
  bench.capacity = 0;
  bench.deploy(web("v1"));
  bench.advance(READY_MS + 10_000);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["web.2 v2", "web.3 v2", "web.4 v1"]]);
});

/** From now on, the running replicas with this tag fail their health checks; with `slot`, only that one. */
function sicken(bench: AppBench, tag: string, slot?: number): void {
  bench.check = () => {};
  bench.replicas = () => {
    for (const { workload } of bench.instances.values()) {
      const { imageRef, replica } = workload.sourceRequest!;
      const isMeant = imageRef.startsWith(`web:${tag}`) && replica!.slot === (slot ?? replica!.slot);
      if (isMeant && workload.health === "healthy") workload.health = "unhealthy";
    }
    return [...bench.instances.values()];
  };
  bench.changed();
}

const FAILING = { image: "last:exit", dependsOn: [{ service: "web", condition: "healthy" }] };

Deno.test("new replicas count as ready during a rolling update and its rollback", () => {
  const bench = deployed({ least: 4, capacity: 6 }), [{ services }] = bench.revisions.values();
  bench.check = () => {
    const observed = observe(bench.replicas(), bench.latest!.value);
    assert.deepEqual([unavailableIds(services[0], observed), problemsOf(services, observed)], [[], []]);
  };
  bench.deploy({ ...web("v2", { updateParallelism: 1 }), last: FAILING });
  bench.advance(30_000);
  ends(bench, "failed", all("v1"));
});

Deno.test("the pace holds if replicas turn unhealthy together, and an update repairs them", () => {
  for (const sickTag of ["v1", "v"]) {
    const bench = deployed({ least: 4, capacity: 5 });
    bench.deploy(web("v2", { updateParallelism: 1 }));
    bench.advance(8_000);
    sicken(bench, sickTag);
    bench.check = () => assert.ok(bench.running.length >= 3, bench.log.join(", "));
    bench.advance(30_000);
    assert.equal(bench.phase, sickTag === "v1" ? "done" : "failed");
    bench.deploy(web("fixed", { updateParallelism: 1 }));
    ends(bench, "done", all("fixed"));
  }
});

Deno.test("an old replica that comes back unhealthy holds up neither global services nor deploys", () => {
  const bench = new AppBench(), agent = { image: "agent:1", isGlobal: true }, nodes = ["n1"];
  bench.liveNodes = () => nodes.map((id) => ({ id, name: id, tags: {}, cordoned: false }));
  bench.deploy({ ...web("v1"), agent });
  bench.advance(2_000);
  bench.deploy({ ...web("v2", { updateParallelism: 1 }), agent, last: FAILING });
  bench.advance(10_000);
  sicken(bench, "v1", 1);
  bench.advance(45_000);
  const working = () => bench.serving.filter((name) => bench.running.includes(name)), before = working();
  assert.ok(before.includes("web.2 v2"));

  nodes.push("n2");
  bench.changed();
  bench.advance(100);
  assert.ok(bench.log.includes("follow"));
  bench.revisions.get(bench.deploy({ ...web("v1"), agent }))!.followsNodes = true;
  bench.advance(20_000);
  assert.deepEqual(working(), [...before, "agent.2 1"].sort());

  bench.deploy({ ...web("v1"), agent, other: { image: "other:1" } });
  ends(bench, "done", ["agent.1 1", "agent.2 1", "other.1 1", ...all("v1")]);
});

Deno.test("without capacity for all new replicas, only services that need it are rolled", () => {
  const usage = (memoryBytes: number, workloads = 1) => ({
    memoryBytes,
    milliCpus: 0,
    workloads,
    addresses: workloads,
  });
  /** Four replicas of `web` have 10 bytes each, and four of `tiny` none. */
  const orders = (
    free: number,
    { size = 10, ...more }: { size?: number; updateParallelism?: number } = {},
  ) => {
    const slots = servicesOf({ ...web("v2", more), tiny: { image: "tiny:2" } }).flatMap((service) =>
      [1, 2, 3, 4].map((slot) => ({ service, slot, share: Number(service.name === "web") }))
    );
    const common = { lanes: 4, nodeIds: ["n1"], preferenceOf: () => 0 };
    const plan = planRollingCapacity(
      slots.map((each, at) => ({ ...common, ...each, id: `id${at}`, needs: usage(each.share * size) })),
      {
        freeCapacities: new Map([["n1", usage(free, 100)]]),
        predecessors: slots.map(({ service, slot, share }) => ({
          service: service.name,
          slot,
          nodeId: "n1",
          usage: usage(share * 10),
        })),
        nameOf: (id) => id,
      },
    );
    return "problem" in plan ? "refused" : Object.entries(plan.forcedOrders).join();
  };
  assert.deepEqual([40, 39, 10, 9].map((free) => orders(free)), [
    "",
    "web,start-first",
    "web,start-first",
    "web,stop-first",
  ]);
  assert.deepEqual([20, 19].map((free) => orders(free, { updateParallelism: 2 })), ["", "web,start-first"]);
  assert.deepEqual([8, 7].map((free) => orders(free, { size: 12 })), ["web,stop-first", "refused"]);
});
