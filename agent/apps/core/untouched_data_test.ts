import assert from "node:assert/strict";
import type { Footprint } from "../../../runtime/engine.ts";
import { UNREACHABLE_MS } from "./limits.ts";
import { AppBench, type Services } from "./testing.ts";

const UNTOUCHED: Footprint = { areFilesUnchanged: true, peers: [] };
const WRITTEN: Footprint = { areFilesUnchanged: false, peers: [] };
const ON_DB = [{ service: "db", condition: "started" }];
const DB = { image: "db:v1", volume: "data" };

function connectedTo(...peers: string[]): Footprint {
  return { areFilesUnchanged: true, peers };
}

/** Begins an update of an application whose service "db", if it has one, is a database. */
function begin(
  [before, after]: [Services, Services],
  { footprints, sideBySide = [] }: { footprints: Record<string, Footprint>; sideBySide?: string[] },
): AppBench {
  const bench = new AppBench();
  for (const [image, footprint] of Object.entries(footprints)) bench.footprints.set(image, footprint);
  bench.deploy(before);
  bench.advance(30_000);
  Object.assign(bench.revisions.get(bench.deploy(after))!, { databases: after.db ? ["db"] : [], sideBySide });
  return bench;
}

/** Returns the running replicas, other than of "db", after an update that must fail. */
function afterFailure(...update: Parameters<typeof begin>): string[] {
  const bench = begin(...update);
  bench.advance(90_000);
  assert.equal(bench.phase, "failed");
  return bench.running.filter((name) => !name.startsWith("db."));
}

function versions(site: (tag: string) => Services, tag = "crash"): [Services, Services] {
  return [site("v1"), site(tag)];
}

Deno.test("a failed update goes back only if the new replica has left its files unchanged", () => {
  const site = (tag: string) => ({ web: { image: `web:${tag}`, volume: "uploads" } });
  for (const tag of ["crash", "exit", "sick"]) {
    const outcome = (footprint: Footprint) =>
      afterFailure(versions(site, tag), { footprints: { [`web:${tag}`]: footprint } });
    assert.deepEqual(outcome(UNTOUCHED), ["web.1 v1"], tag);
    assert.deepEqual(
      outcome({ areFilesUnchanged: true }),
      ["web.1 v1"],
      "connections matter only with a database",
    );
    assert.deepEqual(outcome(WRITTEN), tag === "sick" ? ["web.1 sick"] : []);
  }
});

Deno.test("no old replica returns after a connection that may lead to its database", () => {
  const site = (tag: string) => ({
    db: DB,
    pool: { image: "pool:v1", dependsOn: ON_DB },
    proxy: { image: "proxy:v1" },
    web: { image: `web:${tag}`, replicas: 2, dependsOn: [{ service: "pool", condition: "started" }] },
  });
  const outcome = (footprint: Footprint) =>
    afterFailure(versions(site), { footprints: { "web:crash": footprint } }).filter((name) =>
      name.startsWith("web")
    );
  for (const footprint of [UNTOUCHED, connectedTo("203.0.113.7")]) {
    assert.deepEqual(outcome(footprint), ["web.1 v1", "web.2 v1"]);
  }
  for (const peer of ["shop/db", "shop/pool", "shop/proxy", "other/cache", "/", "192.168.127.5"]) {
    assert.deepEqual(outcome(connectedTo("203.0.113.7", peer)), [], peer);
  }
  assert.deepEqual(outcome({ areFilesUnchanged: true }), [], "the connections are unknown");
});

Deno.test("a way to the database that the node cannot watch counts as a connection", () => {
  const data = { type: "volume", source: "data", target: "/data" };
  const sockets = { type: "bind", source: "/srv/sockets", target: "/run/db" };
  const ways: Record<string, { db?: object; web?: object }> = {
    "a published port": { db: { ports: { 5432: 5432 } } },
    "a socket in a volume": { web: { mounts: [{ ...data, readOnly: true }] } },
    "a socket in a directory": {
      db: { mounts: [data, sockets] },
      web: { mounts: [{ ...sockets, readOnly: true }] },
    },
    "the node's network": { db: { networkMode: "host" } },
    "Docker's socket": { web: { mounts: [{ type: "docker-socket", target: "/var/run/docker.sock" }] } },
  };
  for (const [way, { db, web }] of [...Object.entries(ways), ["none", {}] as [string, typeof ways[string]]]) {
    const site = (tag: string) => ({
      db: { ...DB, template: { imageRef: DB.image, mounts: [data], ...db } },
      web: { image: `web:${tag}`, template: { imageRef: `web:${tag}`, ...web }, dependsOn: ON_DB },
    });
    const running = afterFailure(versions(site), { footprints: { "web:crash": connectedTo("203.0.113.7") } });
    assert.deepEqual(running, way === "none" ? ["web.1 v1"] : [], way);
  }
});

Deno.test("the footprint of a job decides for the services that wait for it", () => {
  const site = (job: string, web: string) => ({
    db: DB,
    migrate: { image: `migrate:${job}`, dependsOn: ON_DB },
    web: { image: `web:${web}`, dependsOn: [{ service: "migrate", condition: "completed" }] },
  });
  const outcome = (footprint: Footprint, sideBySide?: string[]) =>
    afterFailure([site("job", "v1"), site("exit", "v2")], {
      footprints: { "migrate:exit": footprint },
      sideBySide,
    });
  assert.deepEqual(outcome(UNTOUCHED), ["web.1 v1"]);
  assert.deepEqual(outcome(connectedTo("shop/db")), []);
  assert.deepEqual(outcome(connectedTo("shop/db"), ["web"]), ["web.1 v1"]);
});

Deno.test("a job that declares no dependency and keeps its image counts too", () => {
  const site = (tag: string) => ({
    db: DB,
    seed: { image: "seed:job", template: { imageRef: "seed:job", env: [`VERSION=${tag}`] } },
    web: { image: `web:${tag}`, dependsOn: ON_DB },
  });
  const outcome = (footprint: Footprint) =>
    afterFailure(versions(site), { footprints: { "web:crash": UNTOUCHED, "seed:job": footprint } });
  assert.deepEqual(outcome(UNTOUCHED), ["web.1 v1"]);
  assert.deepEqual(outcome(connectedTo("shop/db")), []);
});

Deno.test("new replicas that declare no data or have start-first stop before an old image returns", () => {
  const site = (web: string, other: string) => ({
    db: DB,
    seed: { image: `seed:${other}` },
    api: { image: `api:${other}`, dependsOn: ON_DB },
    web: { image: `web:${web}`, dependsOn: ON_DB },
  });
  const bench = begin([site("v1", "v1"), site("crash", "v2")], {
    footprints: { "web:crash": UNTOUCHED, "seed:v2": UNTOUCHED, "api:v2": UNTOUCHED },
    sideBySide: ["api"],
  });
  bench.check = () => {
    if (bench.phase === "failed") assert.deepEqual(bench.running.filter((name) => name.endsWith("v2")), []);
  };
  bench.advance(90_000);
  assert.deepEqual(
    [bench.phase, bench.running],
    ["failed", ["api.1 v1", "db.1 v1", "seed.1 v1", "web.1 v1"]],
  );
});

Deno.test("a service with start-first always goes back, but its migration holds back the others", () => {
  const site = (web: string, worker: string) => ({
    db: DB,
    web: { image: `web:${web}`, dependsOn: ON_DB },
    worker: { image: `worker:${worker}`, dependsOn: [{ service: "web", condition: "healthy" }] },
  });
  const running = afterFailure([site("v1", "v1"), site("crash", "v2")], {
    footprints: { "web:crash": connectedTo("shop/db") },
    sideBySide: ["web"],
  });
  assert.deepEqual(running, ["web.1 v1", "worker.1 v2"]);
});

Deno.test("a rolling update whose first replicas already serve goes back as a whole", () => {
  const site = (web: string, api: string) => ({
    db: DB,
    web: { image: `web:${web}`, replicas: 3, dependsOn: ON_DB, updateParallelism: 1 },
    api: { image: `api:${api}`, dependsOn: [{ service: "web", condition: "healthy" }] },
  });
  const running = afterFailure([site("v1", "v1"), site("v2", "crash")], {
    footprints: { "web:v2": UNTOUCHED, "api:crash": UNTOUCHED },
  });
  assert.deepEqual(running, ["api.1 v1", "web.1 v1", "web.2 v1", "web.3 v1"]);
});

Deno.test("a replica that keeps crashing is left stopped soon, although each attempt is healthy at first", () => {
  const site = (web: string, worker: string) => ({
    db: DB,
    web: { image: `web:${web}`, dependsOn: ON_DB },
    worker: { image: `worker:${worker}`, dependsOn: ON_DB },
  });
  // While "web" is starting, it may be the cause of the worker's crashes.
  for (const [web, ms, leftStopped] of [["crash", 20_000, 2], ["slow", 45_000, 1]] as const) {
    const bench = begin([site("v1", "v1"), site(web, "flaky")], { footprints: {} });
    bench.advance(ms);
    const worker = bench.replicas().find(({ workload }) =>
      workload.sourceRequest!.imageRef === "worker:flaky"
    );
    assert.deepEqual(
      [bench.phase, worker!.workload.status, bench.latest!.value.leftStoppedIds.length],
      ["failed", "stopped", leftStopped],
      web,
    );
  }
});

Deno.test("a replica on a dead node has no footprint", () => {
  const site = (tag: string) => ({ web: { image: `web:${tag}`, volume: "uploads" } });
  const bench = begin(versions(site, "slow"), { footprints: { "web:slow": UNTOUCHED } });
  bench.advance(2_000);
  bench.kill("n1");
  bench.advance(2 * UNREACHABLE_MS);
  assert.deepEqual(
    [bench.phase, bench.latest!.value.isUntouched, bench.serving],
    ["failed", false, ["web.1 slow"]],
  );
});

/** Returns a bench whose controller has crashed after it stopped a new replica for its final footprint. */
function interruptedInquiry(tag: string): AppBench {
  const site = (tag: string) => ({ web: { image: `web:${tag}`, volume: "uploads" } });
  const bench = begin(versions(site, tag), { footprints: { [`web:${tag}`]: UNTOUCHED } });
  bench.crashesInInquiry = true;
  for (let ms = 0; bench.controller === "n1" && ms < 90_000; ms += 100) bench.advance(100);
  assert.deepEqual([bench.controller, bench.phase, bench.running], ["n2", "rolling", []]);
  return bench;
}

Deno.test("the next controller completes an inquiry, and reports the first cause", () => {
  const stories = [
    { tag: "crash", footprint: UNTOUCHED, running: ["web.1 v1"], leftStopped: 0, cause: /restarted/ },
    { tag: "crash", footprint: WRITTEN, running: [], leftStopped: 1, cause: /restarted/ },
    { tag: "sick", footprint: UNTOUCHED, running: ["web.1 v1"], leftStopped: 0, cause: /unhealthy/ },
    { tag: "sick", footprint: WRITTEN, running: ["web.1 sick"], leftStopped: 0, cause: /unhealthy/ },
  ];
  for (const { tag, footprint, running, leftStopped, cause } of stories) {
    const bench = interruptedInquiry(tag);
    bench.footprints.set(`web:${tag}`, footprint);
    bench.advance(30_000);
    const { phase, leftStoppedIds, problem } = bench.latest!.value;
    assert.deepEqual([phase, bench.running, leftStoppedIds.length], ["failed", running, leftStopped]);
    assert.match(problem, cause);
  }
});

Deno.test("a replica that an inquiry has stopped runs again when its node returns", () => {
  const bench = interruptedInquiry("sick");
  bench.kill("n1");
  bench.advance(2 * UNREACHABLE_MS);
  assert.deepEqual([bench.phase, bench.latest!.value.suspendedIds], ["failed", []]);
  bench.down.clear();
  for (const instance of bench.replicas()) instance.isLive = true;
  bench.changed();
  bench.advance(1_000);
  assert.deepEqual([bench.running, bench.latest!.value.pausedIds], [["web.1 sick"], []]);
});

Deno.test("a running replica that has changed its data is not interrupted", () => {
  const site = (tag: string) => ({ web: { image: `web:${tag}`, volume: "uploads" } });
  const bench = begin(versions(site, "sick"), { footprints: { "web:sick": WRITTEN } });
  bench.crashesInInquiry = true;
  bench.advance(90_000);
  assert.deepEqual([bench.controller, bench.phase, bench.running], ["n1", "failed", ["web.1 sick"]]);
});
