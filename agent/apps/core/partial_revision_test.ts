import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { SharedDataSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { MISSING_MS, READY_MS, UNREACHABLE_MS } from "./limits.ts";
import { earlierRevision } from "./plan.ts";
import { AppBench, type Services } from "./testing.ts";

const SETTLED_MS = 30_000;

/** Returns a bench on which these versions were deployed in turn. Its log has the steps of the last one. */
function after(...versions: Services[]): AppBench {
  const bench = new AppBench();
  for (const services of versions) update(bench, services);
  return bench;
}

function update(bench: AppBench, services: Services): void {
  bench.log.length = 0;
  bench.deploy(services);
  bench.advance(SETTLED_MS);
}

/** Rolls out the services of the serving revision again, as a repair or a change of nodes does. */
function repair(bench: AppBench): void {
  const { services } = bench.revisions.get(bench.latest!.value.serving)!;
  bench.log.length = 0;
  bench.revisions.get(bench.deploy({}))!.services = services;
  bench.advance(SETTLED_MS);
}

function shop(db: string, web = "v1"): Services {
  return { db: { image: `db:${db}`, volume: "data" }, web: { image: `web:${web}` } };
}

Deno.test("a failed update keeps what runs with data, and undoes the rest", () => {
  const cases = [
    ["sick", "v2", "sick"],
    ["voter", "v2", "voter"],
    ["v2", "crash", "v2"],
    ["slow", "crash", "slow"],
    ["missing", "v2", "v1"],
  ];
  for (const [db, web, kept] of cases) {
    const bench = after(shop("v1"), shop(db, web));
    bench.controller = "n2";
    bench.latest!.writer = "n2";
    bench.advance(READY_MS + SETTLED_MS);
    const expected = [`db.1 ${kept}`, "web.1 v1"];
    assert.deepEqual(
      [bench.phase, bench.running, bench.serving],
      ["failed", expected, expected],
      `${db} ${web}`,
    );
  }
});

Deno.test("a removed service never runs beside one that has its data under another name", () => {
  for (
    const [tag, survivor] of [["v2", "new.1 v2"], ["sick", "new.1 sick"], ["missing", "old.1 v1"], ["exit"]]
  ) {
    const bench = after({ old: { image: "db:v1", volume: "before" } });
    const revision = bench.revisions.get(bench.deploy({ new: { image: `db:${tag}`, volume: "after" } }))!;
    revision.sharedData = [create(SharedDataSchema, { service: "new", earlierService: "old" })];
    for (let elapsedMs = 0; elapsedMs < 2 * SETTLED_MS; elapsedMs += 100) {
      bench.advance(100);
      assert(bench.running.length <= 1, `${tag}: ${bench.running}`);
    }
    assert.deepEqual(bench.running, survivor === undefined ? [] : [survivor]);
  }
});

Deno.test("a kept replica that is lost starts again in its new version", () => {
  const bench = after(shop("v1"), shop("v2", "crash"));
  bench.instances.clear();
  bench.kill("n1");
  bench.advance(2 * MISSING_MS);
  assert.deepEqual(bench.running, ["db.1 v2", "web.1 v1"]);
});

Deno.test("a new replica with data is kept while its node is unreachable", () => {
  const bench = after(shop("v1"), shop("voter"));
  bench.kill("n1");
  bench.advance(2 * UNREACHABLE_MS);
  assert.deepEqual([bench.phase, bench.serving[0]], ["failed", "db.1 voter"]);
});

Deno.test("the next update leaves a kept replica alone, or returns to it if it fails", () => {
  const versions = [shop("v1"), shop("v2", "crash")];
  assert.deepEqual(after(...versions, shop("v2", "v2")).log, ["start web.1 v2", "stop web.1 v1"]);
  const misconfigured = { ...shop("v2"), db: { ...shop("v2").db, command: "exit" } };
  assert.deepEqual(after(...versions, misconfigured).running, ["db.1 v2", "web.1 v1"]);
});

Deno.test("an update that replaces one under way and fails does not downgrade its data", () => {
  const bench = after(shop("v1"), shop("voter"), shop("missing"));
  assert.deepEqual([bench.phase, bench.running], ["failed", ["db.1 voter", "web.1 v1"]]);
  assert.ok(!bench.log.some((step) => step.endsWith("voter")));
});

Deno.test("a rollback returns to the last revision that has served as a whole", () => {
  const bench = after(shop("v1"), shop("v2", "crash"), shop("sick"));
  const revisions = Array.from(bench.revisions, ([key, value]) => ({ key, value })).reverse();
  assert.equal(
    earlierRevision(revisions, { desired: bench.app!.revision, rollout: bench.latest!.value })?.number,
    1n,
  );
  for (const each of [bench, after(shop("v1"), shop("voter"))]) {
    update(each, shop("v1"));
    assert.deepEqual([each.phase, each.running], ["done", ["db.1 v1", "web.1 v1"]]);
  }
});

Deno.test("a service that shares the data waits for the migration, in its new version", () => {
  const dependsOn = [{ service: "db", condition: "healthy" }];
  const worker = (tag: string) => ({ image: `worker:${tag}`, volume: "data", dependsOn });
  const bench = after({ ...shop("v1"), worker: worker("v1") }, { ...shop("sick"), worker: worker("v2") });
  bench.advance(2 * MISSING_MS);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["db.1 sick", "web.1 v1"]]);
  for (const { workload } of bench.replicas()) workload.health = "healthy";
  bench.changed();
  bench.advance(2_000);
  const expected = ["db.1 sick", "web.1 v1", "worker.1 v2"];
  assert.deepEqual([bench.running, bench.serving], [expected, expected]);
});

Deno.test("a renamed service keeps the data, and the new services that it depends on", () => {
  const bench = after(shop("v1"), {
    store: { image: "db:v2", volume: "data", dependsOn: [{ service: "cache", condition: "started" }] },
    cache: { image: "cache:v1" },
    web: { image: "web:crash" },
  });
  assert.deepEqual([bench.phase, bench.running], ["failed", ["cache.1 v1", "store.1 v2", "web.1 v1"]]);
});

Deno.test("an old replica without data stays until its kept successor is healthy", () => {
  const bench = after({ db: { image: "db:v1" } }, { db: { image: "db:sick", volume: "data" } });
  assert.deepEqual([bench.running, bench.serving], [["db.1 sick", "db.1 v1"], ["db.1 sick"]]);
  repair(bench);
  assert.deepEqual(bench.running, ["db.1 sick", "db.1 v1"]);
  for (const { workload } of bench.replicas()) workload.health = "healthy";
  bench.changed();
  bench.advance(SETTLED_MS);
  assert.deepEqual(bench.running, ["db.1 sick"]);
});

Deno.test("a new service with data outlasts a repair after its update has failed", () => {
  const bench = after({ web: { image: "web:v1" } }, shop("v1", "crash"));
  bench.advance(READY_MS);
  assert.equal(bench.phase, "failed");
  repair(bench);
  assert.deepEqual([bench.phase, bench.running, bench.log], ["done", ["db.1 v1", "web.1 v1"], []]);
});

Deno.test("an update of a replica that only reads its volume is undone", () => {
  const mounts = [{ type: "volume", source: "pages", target: "/pages", readOnly: true }];
  const site = (image: string) => ({ web: { image, template: { imageRef: image, mounts } } });
  assert.deepEqual(after(site("web:v1"), site("web:sick")).running, ["web.1 v1"]);
});

Deno.test("a failed update goes no further among replicas that each have their own data", () => {
  const bench = new AppBench();
  bench.liveNodes = () => ["n1", "n2", "n3"].map((id) => ({ id, name: id, tags: {}, cordoned: false }));
  const store = (tag: string) => ({ db: { image: `db:${tag}`, volume: "data", isGlobal: true } });
  update(bench, store("v1"));
  update(bench, store("sick"));
  bench.instances.clear();
  bench.changed();
  bench.advance(READY_MS);
  const images = bench.replicas().map(({ workload }) => workload.sourceRequest!.imageRef).sort();
  assert.deepEqual([bench.phase, images], ["failed", ["db:sick", "db:v1", "db:v1"]]);
  update(bench, store("v2"));
  assert.deepEqual(bench.running, ["db.1 v2", "db.2 v2", "db.3 v2"]);
});
