import assert from "node:assert/strict";
import { MISSING_MS, READY_MS } from "./limits.ts";
import { AppBench, type Services } from "./testing.ts";

/** Returns a bench on which these versions were deployed in turn. Its log has the steps of the last one. */
function after(...versions: Services[]): AppBench {
  const bench = new AppBench();
  for (const services of versions) {
    bench.log.length = 0;
    bench.deploy(services);
    bench.advance(60_000);
  }
  return bench;
}

/** Returns all replicas with their images and states, such as `db:v1 running`. */
function states(bench: AppBench): string[] {
  return bench.replicas().map(({ workload }) => `${workload.sourceRequest!.imageRef} ${workload.status}`)
    .sort();
}

function shop(db: string, web = "v1"): Services {
  return { db: { image: `db:${db}`, volume: "data" }, web: { image: `web:${web}` } };
}

Deno.test("an old image does not return to data on which a new image has started", () => {
  for (const [tag, state] of [["crash", "stopped"], ["exit", "failed"]]) {
    const bench = after(shop("v1"), shop(tag, "v2"));
    assert.deepEqual([bench.phase, states(bench)], ["failed", [`db:${tag} ${state}`, "web:v1 running"]]);
    // The loss of all containers and of the controller starts neither version.
    bench.instances.clear();
    bench.kill("n1");
    bench.advance(2 * MISSING_MS);
    assert.deepEqual(states(bench), ["web:v1 running"]);
  }
});

Deno.test("writable bind mounts and the volumes of an image count as data", () => {
  const site = (tag: string, mounts: object[]) => ({
    db: { image: `db:${tag}`, template: { imageRef: `db:${tag}`, mounts } },
  });
  const bind = { type: "bind", source: "/srv/shop/data", target: "/data" };
  assert.deepEqual(states(after(site("v1", [bind]), site("crash", [bind]))), ["db:crash stopped"]);
  const readOnly = [{ ...bind, readOnly: true }];
  assert.deepEqual(states(after(site("v1", readOnly), site("crash", readOnly))), ["db:v1 running"]);
  const bench = after(site("v1", []));
  bench.declaredBy = () => ["declared"];
  bench.deploy(site("crash", []));
  bench.advance(READY_MS);
  assert.deepEqual(states(bench), ["db:crash stopped"]);
});

Deno.test("an update is rolled back if no other image has started on the data", () => {
  const updates: Services[] = [
    shop("missing"),
    shop("v1", "crash"),
    { ...shop("v1"), db: { image: "db:v1", volume: "data", command: "crash" } },
    { ...shop("v1"), db: { image: "db:crash", volume: "other" } },
    {
      db: { image: "db:v2", volume: "data", dependsOn: [{ service: "web", condition: "healthy" }] },
      web: { image: "web:crash" },
    },
  ];
  for (const update of updates) {
    const bench = after(shop("v1"), update);
    assert.deepEqual([bench.phase, states(bench)], ["failed", ["db:v1 running", "web:v1 running"]]);
  }
});

Deno.test("an old image does not return to data that another service has migrated", () => {
  const dependsOn = [{ service: "migrate", condition: "completed" }];
  const bench = after(
    { web: { image: "web:v1", volume: "data" } },
    {
      migrate: { image: "web:job", volume: "data" },
      web: { image: "web:missing", volume: "data", dependsOn },
    },
  );
  assert.deepEqual([bench.phase, states(bench)], ["failed", ["web:job completed"]]);
  assert.equal(bench.latest!.value.suspendedIds.length, 1);
});

Deno.test("an update that replaces a crashing one and fails does not return to the image before", () => {
  const bench = after(shop("v1"));
  bench.deploy(shop("crash"));
  while (!states(bench).includes("db:crash backing-off")) bench.advance(100);
  bench.deploy(shop("missing"));
  bench.advance(READY_MS);
  assert.deepEqual([bench.phase, bench.running], ["failed", ["web.1 v1"]]);
});
