import assert from "node:assert/strict";
import { failoverOf } from "../../spec/failover.ts";
import { create } from "@bufbuild/protobuf";
import { MountSchema, type WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppRecordSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { Serving } from "../../cluster/core/routing/service_plan.ts";
import { AppMemory } from "./app_memory.ts";
import { AppsCore } from "./apps_core.ts";
import {
  ARRIVAL_MS,
  FEW_NODES,
  FIRST_UPTIME_MS,
  LARGE_LAYER_BYTES,
  MAX_RETRY_MS,
  MAX_STARTS_UNDER_WAY,
  MINORITY_CONTROL_MS,
  MISSING_MS,
  OPTIONAL_HEALTH_MS,
  READY_MS,
  SLOW_START_MS,
  SWEEP_MS,
  UNREACHABLE_MS,
  UNRECORDED_MS,
} from "./limits.ts";
import { AppBench, type Services } from "./testing.ts";

const SETTLED_MS = 30_000;

/** Returns a bench with a deployed application. */
function deployed(services: Services): AppBench {
  const bench = new AppBench();
  bench.deploy(services);
  bench.advance(SETTLED_MS);
  assert.equal(bench.phase, "done");
  bench.log.length = 0;
  return bench;
}

Deno.test("new replicas start next to the old ones, which stop after the switch", () => {
  const bench = deployed({ web: { image: "web:v1", replicas: 2 }, db: { image: "db:v1" } });
  bench.check = () => {
    const web = bench.running.filter((name) => name.startsWith("web"));
    assert.ok(web.length >= 2, `${web}`);
    for (const name of bench.serving) {
      assert.ok(bench.running.includes(name), `${name} serves but does not run`);
    }
  };
  bench.deploy({ web: { image: "web:v2", replicas: 2 }, db: { image: "db:v1" } });
  while (bench.phase === "rolling") bench.advance(100);
  assert.deepEqual(bench.serving, ["db.1 v1", "web.1 v2", "web.2 v2"]);
  assert.ok(bench.running.includes("web.1 v1"), "the old replicas run until all nodes know the new ones");
  bench.advance(SETTLED_MS);
  assert.deepEqual(bench.running, bench.serving);
  assert.deepEqual(bench.log, ["start web.1 v2", "start web.2 v2", "stop web.1 v1", "stop web.2 v1"]);
});

Deno.test("old replicas receive no requests after a rollback, a scaling and a scaling to zero", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  bench.deploy({ web: { image: "web:v2" } });
  bench.advance(SETTLED_MS);
  for (const change of [{}, { replicas: 4 }, { isDisabled: true }]) {
    bench.deploy({ web: { image: "web:v1", ...change } });
    bench.advance(200);
  }
  const serving = new Serving();
  serving.set("shop", bench.latest!.value);
  const replicas = Array.from(bench.instances.values(), ({ workload: { id, sourceRequest } }) => {
    return { id, ...sourceRequest!.replica!, isRunning: true, isHealthy: true };
  });
  assert.ok(bench.running.includes("web.1 v2"), "it runs until all nodes know the change");
  assert.deepEqual(serving.choose("shop", replicas), []);
  bench.advance(SETTLED_MS);
  assert.deepEqual(bench.running, []);
});

Deno.test("sleeping replicas are left alone, and replaced by an update like running ones", () => {
  const bench = deployed({ web: { image: "web:v1", replicas: 2 } });
  for (const { workload } of bench.instances.values()) {
    Object.assign(workload, { status: "sleeping", health: "" });
  }
  bench.changed();
  bench.advance(SETTLED_MS);
  assert.deepEqual(bench.log, []);
  bench.deploy({ web: { image: "web:v2", replicas: 2 } });
  bench.advance(SETTLED_MS);
  assert.deepEqual(bench.running, ["web.1 v2", "web.2 v2"]);
  assert.deepEqual(bench.log, ["start web.1 v2", "start web.2 v2", "stop web.1 v1", "stop web.2 v1"]);
});

Deno.test("a failed rollout stops only the new replicas", () => {
  const good = { web: { image: "web:v1", replicas: 2 }, db: { image: "db:v1" } };
  for (const tag of ["exit", "sick", "missing"]) {
    const bench = deployed(good);
    bench.deploy({
      web: { image: `web:${tag}`, replicas: 2 },
      db: { image: "db:v2" },
      new: { image: "new:v1" },
    });
    bench.advance(SETTLED_MS);
    assert.equal(bench.phase, "failed");
    assert.match(
      bench.latest!.value.problem,
      /^replica 1 of "web": (it stopped with exit code 1|it is unhealthy: exit code 1|no such image)$/,
    );
    assert.deepEqual(bench.running, ["db.1 v1", "web.1 v1", "web.2 v1"]);
    assert.ok(!bench.log.some((step) => / v1$/.test(step) && !step.includes("new")), `${bench.log}`);
    // The next revision leaves no replica of the failed one.
    bench.deploy({ web: { image: "web:v3", replicas: 2 }, db: { image: "db:v1" } });
    bench.advance(SETTLED_MS);
    assert.deepEqual(bench.running, ["db.1 v1", "web.1 v3", "web.2 v3"]);
  }
});

Deno.test("a replica that exits again and again fails soon, unless it may wait for another service", () => {
  const bench = deployed({ web: { image: "web:v1" }, db: { image: "db:v1" } });
  bench.deploy({
    web: { image: "web:crash", replicas: 2 },
    db: { image: "db:v1" },
    job: { image: "job:crash" },
  });
  bench.advance(5_000);
  assert.equal(bench.phase, "failed");
  assert.match(bench.latest!.value.problem, /"web": it was restarted 2 times: it stopped with exit code 1$/);
  const first = new AppBench();
  first.deploy({ web: { image: "web:needy" }, db: { image: "db:slow" } });
  first.advance(SETTLED_MS);
  assert.deepEqual([first.phase, first.running], ["done", ["db.1 slow", "web.1 needy"]]);
});

Deno.test("services may crash while a new database without a health check creates its data", () => {
  const bench = new AppBench();
  bench.deploy({ web: { image: "web:needy" }, db: { image: "db:initial", volume: "shop_db" } });
  bench.advance(100_000);
  assert.deepEqual([bench.phase, bench.running], ["done", ["db.1 initial", "web.1 needy"]]);
  bench.deploy({ web: { image: "web:crash" }, db: { image: "db:plain", volume: "shop_db" } });
  bench.advance(2 * SETTLED_MS);
  assert.equal(bench.phase, "failed", "it has its data already");
});

Deno.test("a new database may be unhealthy while it creates its data, but not forever", () => {
  const web = { image: "web:v1", dependsOn: [{ service: "db", condition: "healthy" }] };
  const services = { db: { image: "db:sick", volume: "shop_db" }, web };
  const [slow, broken] = [new AppBench(), new AppBench()];
  for (const bench of [slow, broken]) {
    bench.deploy(services);
    bench.advance(60_000);
    assert.deepEqual([bench.phase, bench.running], ["rolling", ["db.1 sick"]]);
  }
  slow.instances.values().next().value!.workload.health = "healthy";
  for (const bench of [slow, broken]) {
    bench.changed();
    bench.advance(90_000);
  }
  assert.deepEqual([slow.phase, broken.phase], ["done", "failed"]);
});

Deno.test("a health check that nothing waits for is optional until it has passed once", () => {
  const bench = deployed({ web: { image: "web:sick", volume: "data" } });
  const phaseAfter = (image: string) => {
    bench.deploy({ web: { image, volume: "data" } });
    bench.advance(SETTLED_MS);
    return bench.phase;
  };
  assert.deepEqual(["a:sick", "a:crash", "b:sick"].map(phaseAfter), ["done", "failed", "done"]);
  bench.instances.values().next().value!.workload.health = "healthy";
  bench.changed();
  bench.advance(1_000);
  assert.equal(phaseAfter("c:sick"), "failed");
});

Deno.test("a renamed service must pass its health check", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  bench.deploy({ site: { image: "web:sick" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["web.1 v1"]]);
});

Deno.test("a first rollout does not wait forever for the result of an optional check", () => {
  const bench = new AppBench();
  bench.deploy({ web: { image: "web:voter" } });
  bench.advance(OPTIONAL_HEALTH_MS - 1_000);
  assert.equal(bench.phase, "rolling");
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.latest!.value.neverHealthy], ["done", ["web"]]);
});

Deno.test("without a health check, only a replica that replaces nothing is ready early", () => {
  const bench = new AppBench();
  const phases = ["web:exit", "web:plain", "next:plain"].map((image) => {
    bench.deploy({ web: { image } });
    bench.advance(FIRST_UPTIME_MS + 1_000);
    return bench.phase;
  });
  assert.deepEqual(phases, ["failed", "done", "rolling"]);
});

Deno.test("a migration and a rollback watch a first replica for longer than a deploy", () => {
  const watchMs = (revision: { isWithheld?: boolean; isRollback?: boolean }) => {
    const bench = new AppBench();
    Object.assign(bench.revisions.get(bench.deploy({ web: { image: "web:plain" } }))!, revision);
    while (bench.phase !== "done") bench.advance(100);
    const [{ workload }] = bench.instances.values();
    return Number(bench.latest!.value.changedAtMs - workload.startedAtMs);
  };
  assert.deepEqual([{}, { isWithheld: true }, { isRollback: true }].map(watchMs), [500, 1_500, 1_500]);
});

Deno.test("a new database outlives the failure of another service, for the next rollout", () => {
  const bench = new AppBench();
  const db = { image: "db:slow", volume: "shop_db" };
  bench.deploy({ web: { image: "web:missing" }, cache: { image: "cache:v1" }, db });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["db.1 slow"]]);
  bench.deploy({ web: { image: "web:v1" }, cache: { image: "cache:v1" }, db });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["cache.1 v1", "db.1 slow", "web.1 v1"]]);
  assert.deepEqual(bench.log.filter((step) => step.includes("db")), ["start db.1 slow"]);
  // A database that is broken itself is stopped, and started again.
  const broken = new AppBench();
  for (const _attempt of [1, 2]) {
    broken.deploy({ db: { image: "db:crash", volume: "shop_db" } });
    broken.advance(SETTLED_MS);
    assert.deepEqual([broken.phase, broken.instances.size], ["failed", 0]);
  }
  assert.equal(broken.log.filter((step) => step.startsWith("start")).length, 2);
});

Deno.test("a new database outlives a failure also if only its image declares the volume", () => {
  const bench = new AppBench();
  bench.deploy({ web: { image: "web:crash" }, db: { image: "db:v1" } });
  bench.advance(1_000);
  const db = bench.instances.values().find(({ workload }) => workload.health === "healthy")!;
  db.workload.sourceRequest!.mounts = [create(MountSchema, { type: "volume", source: "slot-data" })];
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["db.1 v1"]]);
  bench.deploy({ web: { image: "web:v1" }, db: { image: "db:v1" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual(bench.log.filter((step) => step.includes("db")), ["start db.1 v1"]);
});

Deno.test("a new database runs on even if an old replica cannot return beside it", () => {
  const bench = deployed({ db: { image: "db:v1", volume: "shop_db" } });
  const { template } = bench.revisions.get(bench.app!.revision)!.services[0].service;
  bench.deploy({
    db: { image: "db:exit", volume: "shop_db" },
    cache: { image: "cache:v1", volume: "shop_cache" },
  });
  template.imageRef = "db:missing"; // each start fails
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["cache.1 v1"]]);
});

Deno.test("a new database whose image was missing is started again by the next rollout", () => {
  const bench = new AppBench();
  for (const _attempt of [1, 2]) {
    bench.deploy({ db: { image: "db:missing", volume: "shop_db" } });
    bench.advance(SETTLED_MS);
  }
  assert.deepEqual(bench.log, ["start db.1 missing", "start db.1 missing"]);
});

Deno.test("a missing replica starts again once its missing dependency is healthy", () => {
  const dependsOn = [{ service: "db", condition: "healthy" }];
  const bench = deployed({ web: { image: "web:v1", dependsOn }, db: { image: "db:v1" } });
  bench.check = () => {
    const [db, web] = ["db", "web"].map((name) =>
      bench.instances.values().find(({ workload }) => workload.sourceRequest!.replica!.service === name)
    );
    assert(web === undefined || db?.workload.health === "healthy");
  };
  bench.instances.clear();
  bench.changed();
  bench.advance(MISSING_MS + SETTLED_MS);
  assert.deepEqual(bench.running, ["db.1 v1", "web.1 v1"]);
});

Deno.test("a rollout waits for large images, also if other services depend on them", () => {
  const bench = new AppBench();
  bench.deploy({
    web: { image: "web:v1", dependsOn: [{ service: "model", condition: "healthy" }] },
    model: { image: "model:large" },
  });
  bench.advance(2 * READY_MS + SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["model.1 large", "web.1 v1"]]);
});

Deno.test("a rollout fails if a service waits too long for a running one that is unhealthy", () => {
  const bench = deployed({ db: { image: "db:v1" } });
  bench.instances.values().next().value!.workload.health = "unhealthy";
  const dependsOn = [{ service: "db", condition: "healthy" }];
  bench.deploy({ db: { image: "db:v1" }, web: { image: "web:v1", dependsOn } });
  bench.advance(READY_MS + SETTLED_MS);
  assert.match(bench.latest!.value.problem, /"web": it waits: "db" is not healthy$/);
});

Deno.test("a rollback keeps healthy replicas of unchanged services", () => {
  const bench = deployed({ web: { image: "web:v1" }, db: { image: "db:v1" } });
  bench.deploy({ web: { image: "web:v2" }, db: { image: "db:v1" } });
  bench.advance(SETTLED_MS);
  bench.log.length = 0;
  bench.deploy({ web: { image: "web:v1" }, db: { image: "db:v1" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual(bench.log, ["start web.1 v1", "stop web.1 v2"]);
});

Deno.test("a replica with volumes stops before its successor starts, and returns if that fails", () => {
  const bench = deployed({ db: { image: "db:v1", volume: "data" }, web: { image: "web:v1" } });
  bench.check = () => {
    const users = bench.instances.values().filter(({ isLive, workload }) =>
      isLive && workload.sourceRequest!.mounts.length > 0
    ).toArray();
    assert.ok(users.length <= 1, "two containers use the volume");
  };
  const [{ nodeId }] = bench.instances.values();
  bench.deploy({ db: { image: "db:v2", volume: "data" }, web: { image: "web:v1" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual(bench.log, ["pull db.1 v2", "halt db.1 v1", "start db.1 v2", "stop db.1 v1"]);
  bench.log.length = 0;
  bench.deploy({ db: { image: "db:v2", volume: "data", command: "exit" }, web: { image: "web:v1" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["db.1 v2", "web.1 v1"]]);
  assert.deepEqual(bench.log, [
    "pull db.1 v2",
    "halt db.1 v2",
    "start db.1 v2",
    "stop db.1 v2",
    "start db.1 v2",
  ]);
  const db = bench.instances.values().find(({ workload }) => workload.sourceRequest!.mounts.length > 0)!;
  assert.deepEqual([db.nodeId, db.workload.generation], [nodeId, 2n]);
});

Deno.test("a failed update does not pin a service to the node that once had its volumes", () => {
  const volume = "data";
  for (const outcome of ["missing", "updated", "moved"]) {
    const bench = deployed({ db: { image: "db:v1", volume } });
    bench.controller = "n2";
    bench.deploy({ db: { image: "db:v1", volume, command: "exit" } });
    bench.advance(SETTLED_MS);
    const [[id, instance]] = bench.instances;
    assert.deepEqual([bench.phase, instance.nodeId], ["failed", "n1"]);
    if (outcome === "moved") bench.instances.set(id, { ...instance, nodeId: "n3" });
    bench.kill(outcome === "moved" ? "n3" : "n1");
    if (outcome === "missing") bench.instances.clear();
    else bench.deploy({ db: { image: "db:v2", volume } });
    // The operator has restored the volume on n2.
    bench.dataOn = "n2";
    bench.advance(SETTLED_MS);
    assert.deepEqual([...bench.instances.values()].map(({ nodeId }) => nodeId), ["n2"], outcome);
  }
});

Deno.test("an update and its rollback follow volumes that have moved off a live node meanwhile", () => {
  for (const [image, running, command] of [["db:v2", "db.1 v2"], ["db:v1", "db.1 v1", "exit"]]) {
    const bench = deployed({ db: { image: "db:v1", volume: "data" } });
    bench.dataOn = "n1";
    bench.check = () => {
      // A mirror takes over while the old replica is halted.
      if (bench.log.includes("halt db.1 v1")) bench.dataOn = "n3";
    };
    bench.deploy({ db: { image, volume: "data", command } });
    bench.advance(SETTLED_MS);
    const nodes = Array.from(bench.instances.values(), ({ nodeId }) => nodeId);
    assert.deepEqual([bench.running, nodes], [[running], ["n3"]]);
  }
});

/** Gives the volumes of a bench's replicas mirrors. */
function mirror(bench: AppBench): void {
  bench.hasMirrors = true;
  for (const { workload } of bench.instances.values()) workload.mirrored = true;
}

Deno.test("the old replica gets the mirrors of a node that fails during an update", () => {
  const bench = deployed({ db: { image: "db:v1", volume: "data" } });
  mirror(bench);
  bench.controller = "n2";
  bench.deploy({ db: { image: "db:v1", volume: "data", command: "slow" } });
  bench.advance(2_000);
  const [[id, instance]] = bench.instances;
  instance.workload.status = "backing-off"; // one that runs would be kept
  bench.dataOn = "n1";
  bench.kill("n1");
  bench.advance(600_000);
  assert.deepEqual([bench.phase, bench.running, bench.stopped.has(id)], ["failed", [], false]);
  // The cluster reschedules the new replica, with a mirror.
  bench.dataOn = "n3";
  for (const status of ["starting", "running"] as const) {
    assert.equal(bench.stopped.has(id), false);
    bench.instances.set(id, {
      ...instance,
      nodeId: "n3",
      workload: { ...instance.workload, status, generation: 2n },
    });
    bench.changed();
    bench.advance(2 * MAX_RETRY_MS);
  }
  const [{ nodeId, workload }] = bench.instances.values();
  assert.deepEqual([bench.running, workload.sourceRequest!.args, nodeId], [["db.1 v1"], [], "n3"]);
});

/** Returns a bench whose node n1 is down in the middle of an update: its old replica has stopped, and the node may have started the new one. */
function interruptedUpdate({ isMirrored = true, isDeclared = false } = {}): AppBench {
  const mounts = isDeclared ? [] : [{ type: "volume", source: "data", target: "/data" }];
  const db = (image: string) => ({
    image,
    template: { imageRef: image, mounts },
  });
  const bench = deployed({ db: db("db:v1") });
  if (isMirrored) mirror(bench);
  if (isDeclared) {
    bench.declaredBy = () => ["slot"];
    for (const { workload } of bench.instances.values()) {
      const declared = create(MountSchema, { type: "volume", source: "slot" });
      workload.sourceRequest = { ...workload.sourceRequest!, mounts: [declared] };
    }
  }
  bench.controller = "n2";
  bench.deploy({ db: db("db:v2") });
  while (!bench.log.includes("halt db.1 v1")) bench.advance(100);
  bench.dataOn = "n1";
  bench.kill("n1");
  return bench;
}

Deno.test("mirrors take over also if their primary fails while no replica has them", () => {
  for (const isDeclared of [false, true]) {
    const bench = interruptedUpdate({ isDeclared });
    bench.advance(MISSING_MS - 1_000);
    assert.deepEqual([bench.running, bench.dataOn], [[], "n1"]);
    bench.advance(600_000);
    assert.deepEqual([bench.phase, bench.running, bench.dataOn], ["failed", ["db.1 v2"], "n2"]);
  }
});

Deno.test("the takeover of volumes does not wait for a replica that is never rescheduled", () => {
  const mounts = [{ type: "volume", source: "data", target: "/data" }];
  const service = (image: string, restart = "") => ({
    image,
    template: { imageRef: image, mounts, restart },
  });
  const bench = deployed({ db: service("db:v1"), tool: service("tool:v1", "no") });
  mirror(bench);
  for (const [id, instance] of bench.instances) {
    if (instance.workload.sourceRequest!.restart === "no") {
      bench.instances.set(id, { ...instance, nodeId: "n1" });
    } else bench.instances.delete(id);
  }
  bench.controller = "n2";
  bench.dataOn = "n1";
  bench.kill("n1");
  bench.advance(4 * MISSING_MS);
  assert.deepEqual([bench.running, bench.dataOn], [["db.1 v1"], "n2"]);
});

Deno.test("mirrors take over also if their primary fails while the old replica is stopping", () => {
  const bench = interruptedUpdate();
  const [[id, stopping]] = bench.instances;
  bench.advance(200);
  // The node has not published the end of the stop.
  bench.instances.set(id, stopping);
  bench.changed();
  bench.advance(600_000 + 2 * MISSING_MS);
  assert.deepEqual([stopping.workload.status, bench.running], ["stopping", ["db.1 v1"]]);
});

Deno.test("a replica whose volumes have no mirrors starts soon after their node is back", () => {
  for (const hasLeft of [false, true]) {
    const bench = interruptedUpdate({ isMirrored: false });
    if (hasLeft) bench.left.add("n1");
    bench.advance(2 * MAX_RETRY_MS);
    assert.deepEqual(bench.running, []);
    bench.down.delete("n1");
    bench.advance(SWEEP_MS + 1_000);
    assert.deepEqual([bench.running, bench.dataOn], [["db.1 v2"], "n1"]);
  }
});

Deno.test("a replica with volumes runs on if the image of its successor cannot be pulled", () => {
  const bench = deployed({ db: { image: "db:v1", volume: "data" } });
  bench.deploy({ db: { image: "db:missing", volume: "data" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.log], ["failed", ["pull db.1 missing"]]);
});

Deno.test("a successor finishes the rollout of a controller that dies", () => {
  const bench = deployed({ web: { image: "web:v1", replicas: 2 }, db: { image: "db:v1", volume: "data" } });
  for (const [, instance] of bench.instances) instance.nodeId = "n2";
  bench.deploy({ web: { image: "web:v2", replicas: 2 }, db: { image: "db:v2", volume: "data" } });
  bench.advance(400);
  assert.ok(bench.log.includes("halt db.1 v1"));
  bench.kill("n1");
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["db.1 v2", "web.1 v2", "web.2 v2"]]);
});

Deno.test("a rollout continues on other nodes if that of a new replica is lost", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  bench.controller = "n2";
  bench.deploy({ web: { image: "web:v2", replicas: 2 } });
  bench.advance(300);
  bench.kill("n1");
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["web.1 v2", "web.2 v2"]]);
  const starts = bench.log.filter((step) => step.startsWith("start"));
  assert.deepEqual(starts, ["start web.1 v2", "start web.2 v2"], "the controller starts each only once");
});

Deno.test("a rollout fails if a new replica of an unreachable node is not rescheduled", () => {
  const dependsOn = [{ service: "migrate", condition: "completed" }];
  for (const service of ["web", "migrate"]) {
    const bench = new AppBench();
    bench.controller = "n2";
    bench.deploy({
      web: { image: "web:slow", dependsOn },
      migrate: { image: service === "web" ? "migrate:job" : "migrate:slow" },
    });
    bench.advance(2_000);
    bench.left.add("n1");
    bench.kill("n1");
    bench.advance(UNREACHABLE_MS - 1_000);
    assert.equal(bench.phase, "rolling");
    bench.advance(2_000);
    assert.equal(bench.latest!.value.problem, `replica 1 of "${service}": its node "n1" is unreachable`);
  }
});

Deno.test("a new revision replaces one that is being rolled out", () => {
  const bench = deployed({ web: { image: "web:v1" }, db: { image: "db:v1" } });
  bench.deploy({ web: { image: "web:plain" }, db: { image: "db:v2" } });
  bench.advance(2_000);
  assert.equal(bench.phase, "rolling");
  bench.deploy({ web: { image: "web:v3" }, db: { image: "db:v2" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["db.1 v2", "web.1 v3"]]);
  assert.equal(bench.log.filter((step) => step === "start db.1 v2").length, 1);
  assert.match(bench.latest!.value.failures[0].problem, /^revision 3 replaced it/);
});

Deno.test("replicas of a newer revision run on until this node knows that it is desired", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  bench.deploy({ web: { image: "web:missing" } });
  bench.advance(SETTLED_MS);
  const { app, latest } = bench;
  bench.deploy({ web: { image: "web:v2" } });
  bench.advance(1_000);
  const [newer, rolling] = [bench.app, bench.latest];
  // Another node, which controls the application after the failed rollout, has received the revision, but not the other records.
  Object.assign(bench, { app, latest });
  bench.changed();
  bench.advance(ARRIVAL_MS / 2);
  Object.assign(bench, { app: newer, latest: rolling });
  bench.changed();
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["web.1 v2"]]);
});

Deno.test("a node leaves a newer rollout to its writer while the desired revision is late", () => {
  const bench = deployed({ web: { image: "web:v1" } }), { app } = bench;
  bench.deploy({ web: { image: "web:slow" } });
  bench.advance(1_000);
  const rolling = bench.latest;
  Object.assign(bench, { app, controller: "n2" });
  bench.changed();
  bench.advance(6 * ARRIVAL_MS);
  assert.equal(bench.latest, rolling);
});

Deno.test("an outdated rollback does not take the volume from a replica of a newer revision", () => {
  const db = (tag: string) => ({ db: { image: `db:${tag}`, volume: "data" } });
  const bench = deployed(db("v1"));
  bench.deploy({ db: { ...db("v1").db, command: "exit" } });
  bench.advance(SETTLED_MS);
  const { app, latest } = bench;
  bench.deploy(db("slow"));
  bench.advance(1_000);
  assert.deepEqual([bench.phase, bench.running], ["rolling", ["db.1 slow"]]);
  Object.assign(bench, { app, latest });
  bench.changed();
  bench.advance(ARRIVAL_MS / 2);
  assert.deepEqual(bench.running, ["db.1 slow"]);
  // The newer records never arrive.
  bench.advance(ARRIVAL_MS + SETTLED_MS);
  assert.deepEqual(bench.running, ["db.1 v1"]);
});

Deno.test("a rolled-back replica that disappears is not started at once, as a newer rollout may have stopped it", () => {
  const bench = deployed({ db: { image: "db:v1", volume: "data" } });
  bench.deploy({ db: { image: "db:v1", volume: "data", command: "exit" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["db.1 v1"]]);
  bench.log.length = 0;
  bench.instances.clear();
  bench.changed();
  bench.advance(ARRIVAL_MS / 2);
  assert.deepEqual(bench.log, []);
  bench.advance(ARRIVAL_MS);
  assert.deepEqual(bench.running, ["db.1 v1"]);
});

Deno.test("an application is updated while one of its replicas fails again and again", () => {
  const bench = deployed({ web: { image: "web:v1" }, worker: { image: "worker:v1" } });
  const worker = bench.instances.values().find(({ workload }) =>
    workload.sourceRequest!.imageRef === "worker:v1"
  )!;
  worker.workload.status = "backing-off";
  worker.workload.restarts = 9;
  bench.deploy({ web: { image: "web:v2" }, worker: { image: "worker:v1" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["web.1 v2"]]);
  bench.deploy({ web: { image: "web:v2" }, worker: { image: "worker:v2" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["web.1 v2", "worker.1 v2"]]);
});

Deno.test("a job runs once, and services wait for its completion", () => {
  const services = {
    web: { image: "web:v1", dependsOn: [{ service: "migrate", condition: "completed" }] },
    migrate: { image: "migrate:job" },
  };
  const bench = deployed(services);
  bench.instances.delete(
    bench.instances.values().find(({ workload }) => workload.status === "completed")!.workload.id,
  );
  bench.deploy({ ...services, other: { image: "other:v1" } });
  bench.advance(SETTLED_MS * 4);
  assert.deepEqual([bench.phase, bench.log], ["done", ["start other.1 v1"]]);
});

Deno.test("a stopped replica is not started when its node is gone", () => {
  const services = { web: { image: "web:v1" } };
  const bench = deployed(services);
  const [{ workload }] = bench.instances.values();
  workload.status = "stopped";
  assert(!failoverOf(workload).failsOver);
  bench.changed();
  bench.advance(SETTLED_MS);
  bench.instances.clear();
  bench.deploy({ ...services, other: { image: "other:v1" } });
  bench.advance(SETTLED_MS + 2 * MISSING_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["other.1 v1"]]);
});

Deno.test("a replica that no node has is started again", () => {
  const bench = deployed({ web: { image: "web:v1", replicas: 2 } });
  bench.instances.delete(bench.instances.keys().next().value!);
  bench.changed();
  bench.advance(2 * MISSING_MS);
  assert.deepEqual(bench.running, ["web.1 v1", "web.2 v1"]);
  const [id] = bench.instances.keys();
  bench.stopped.add(id);
  bench.instances.delete(id);
  bench.changed();
  bench.advance(2 * MISSING_MS);
  assert.ok(bench.log.includes("replace"), "a stopped id cannot start again");
});

Deno.test("replicas run on while their application's record is unreadable, but not without a record", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  bench.app = undefined;
  bench.names = () => ["shop"];
  bench.changed();
  bench.advance(2 * UNRECORDED_MS);
  assert.deepEqual(bench.running, ["web.1 v1"]);
  bench.names = () => [];
  bench.changed();
  bench.advance(2 * UNRECORDED_MS);
  assert.deepEqual(bench.running, []);
});

Deno.test("a controller without a majority changes only what was deployed there", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  bench.hasQuorum = false;
  bench.deploy({ web: { image: "web:v2" } });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.log], ["rolling", []]);
  bench.app = create(AppRecordSchema, { ...bench.app!, byMinority: true });
  bench.deploy({ web: { image: "web:v3" } });
  bench.app = create(AppRecordSchema, { ...bench.app!, byMinority: true });
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], ["done", ["web.1 v3"]]);
  // In a later partition, gossip forgets the node of the replica.
  bench.advance(MINORITY_CONTROL_MS);
  bench.instances.clear();
  bench.advance(SWEEP_MS + SETTLED_MS);
  assert.deepEqual(bench.running, []);
});

Deno.test("a removal stops services before those that they depend on", () => {
  const bench = deployed({
    web: { image: "web:v1", dependsOn: [{ service: "db", condition: "started" }] },
    db: { image: "db:v1" },
  });
  bench.app = create(AppRecordSchema, { ...bench.app!, isRemoving: true });
  bench.changed();
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.log, bench.app], [["stop web.1 v1", "stop db.1 v1"], undefined]);
});

Deno.test("a removal stops a dependency once the processes of its dependents have exited", () => {
  const bench = deployed({
    web: { image: "web:v1", dependsOn: [{ service: "db", condition: "started" }] },
    db: { image: "db:v1" },
  });
  const web = bench.instances.values().find(({ workload }) =>
    workload.sourceRequest!.replica!.service === "web"
  )!;
  bench.app = create(AppRecordSchema, { ...bench.app!, isRemoving: true });
  const stepsAfter = (state: { reasonCode: WorkloadState["reasonCode"] }) => {
    bench.instances.set(web.workload.id, {
      ...web,
      workload: { ...web.workload, status: "stopping", ...state },
    });
    bench.changed();
    bench.advance(SETTLED_MS);
    return bench.log;
  };
  assert.deepEqual(stepsAfter({ reasonCode: "" }), []);
  assert.deepEqual(stepsAfter({ reasonCode: "removing-container" }), ["stop db.1 v1"]);
  assert(bench.app?.isRemoving, "the application stays until its containers are removed");
});

/** Simulates a node that fails after it has published its only replica as stopping, but no tombstone. */
function failWhileStopping(bench: AppBench): void {
  const [[id, instance]] = bench.instances;
  const workload = { ...instance.workload, status: "stopping" as const };
  bench.instances.set(id, { ...instance, nodeId: "n3", isLive: false, workload });
  bench.down.add("n3");
  bench.changed();
}

Deno.test("a removal finishes although a node has failed while it was stopping a replica", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  bench.app = create(AppRecordSchema, { ...bench.app!, isRemoving: true });
  failWhileStopping(bench);
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.log, bench.app], [["stop web.1 v1"], undefined]);
});

Deno.test("an obsolete replica is removed although its node has failed while stopping it", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  bench.deploy({ web: { image: "web:v1", isDisabled: true } });
  failWhileStopping(bench);
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.log, bench.instances.size], [["stop web.1 v1"], 0]);
});

Deno.test("a removal stops replicas that are just starting before it removes volumes", () => {
  const bench = deployed({ web: { image: "web:v1" } });
  const [[id, instance]] = bench.instances;
  bench.instances.clear();
  bench.app = create(AppRecordSchema, { ...bench.app!, isRemoving: true, removesVolumes: true });
  bench.changed();
  bench.advance(500);
  assert.deepEqual([bench.log, bench.app?.isRemoving], [["stop web.1 v1"], true]);
  bench.instances.set(id, instance);
  bench.changed();
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.log.length, bench.running, bench.app], [2, [], undefined]);
});

Deno.test("rule 8: a controller forgets the steps of replicas that it no longer evaluates", () => {
  const memory = new AppMemory();
  for (let i = 0; i < 100; i++) {
    memory.begin();
    const step = `start id${i}`;
    assert.equal(memory.isBackingOff(step, i), false);
    memory.take(step);
    memory.end();
    memory.done(step, i, { reason: "no node has room", isFinal: false });
  }
  assert.equal(memory.size, 1);
});

Deno.test("rule 8: in a larger cluster a few replicas start at a time", () => {
  const rollOut = (nodes: number) => {
    const view = new AppBench(), core = new AppsCore({ selfId: "n1", view });
    view.liveNodes = () =>
      Array.from({ length: nodes }, (_, i) => ({ id: `n${i}`, name: `n${i}`, tags: {}, cordoned: false }));
    view.deploy({ web: { image: `web@sha256:${"0".repeat(64)}`, replicas: 20 } });
    const starts = (afterMs = 0) => {
      const effects = core.tick(view.nowMs + afterMs);
      for (const effect of effects) {
        if (effect.step.kind !== "write") continue;
        view.latest = { value: effect.step.rollout, ...view.origin()! };
        core.done(effect, view.nowMs);
      }
      return effects.filter(({ step }) => step.kind === "start");
    };
    return { core, starts, nowMs: view.nowMs };
  };
  assert.equal(rollOut(FEW_NODES).starts().length, 20);

  const { core, starts, nowMs } = rollOut(FEW_NODES + 1), first = starts();
  assert.deepEqual([first.length, starts().length], [MAX_STARTS_UNDER_WAY, 0]);
  core.done(first[0], nowMs);
  assert.equal(starts().length, 1);
  assert.equal(core.downloads(first[1], LARGE_LAYER_BYTES - 1), false);
  assert.equal(core.downloads(first[1], LARGE_LAYER_BYTES), true);
  assert.equal(starts().length, 1);
  assert.equal(starts(SLOW_START_MS - 1).length, 0);
  assert.equal(starts(SLOW_START_MS).length, MAX_STARTS_UNDER_WAY);
});

Deno.test("a start that failed while the clock was ahead is repeated after its correction", () => {
  const bench = new AppBench();
  const aheadMs = 365 * 86_400_000;
  bench.nowMs += aheadMs;
  bench.deploy({ web: { image: "web:v1" } });
  bench.advance(30_000);
  bench.capacity = 0;
  bench.instances.clear();
  bench.changed();
  bench.advance(120_000);
  assert.equal(bench.instances.size, 0);
  bench.capacity = Infinity;
  bench.nowMs -= aheadMs;
  bench.advance(120_000);
  assert.equal(bench.instances.size, 1);
});
