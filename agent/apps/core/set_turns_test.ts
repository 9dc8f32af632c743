import assert from "node:assert/strict";
import { MIN_UPTIME_MS } from "../../spec/limits.ts";
import { MEMBER_WAIT_MS } from "../../storage/volumes/stateful_sets.ts";
import { READY_MS } from "./limits.ts";
import { AppBench, type Services } from "./testing.ts";

/** Long enough for three slow members, and too short for a wait that ends by its limit, milliseconds. */
const SETTLED_MS = MEMBER_WAIT_MS - 10_000;

/** Returns the services `a`, `b` and `c` with a volume each. */
function members(image: string, more: Record<string, object> = {}): Services {
  return Object.fromEntries(["a", "b", "c"].map((name) => [name, { image, volume: name, ...more[name] }]));
}

const all = (tag: string) => ["a", "b", "c"].map((name) => `${name}.1 ${tag}`);

/** Returns a bench with a deployed application, which fails from now on if fewer than `least` replicas are healthy. */
function deployed(services: Services, least = 2): AppBench {
  const bench = new AppBench();
  bench.deploy(services);
  bench.advance(SETTLED_MS);
  assert.equal(bench.phase, "done");
  bench.log.length = 0;
  bench.check = () => {
    const healthy = bench.replicas().filter(({ isLive, workload: { status, health } }) =>
      isLive && status === "running" && ["healthy", ""].includes(health)
    );
    assert.ok(healthy.length >= least, bench.log.join(", "));
  };
  return bench;
}

function instanceOf(bench: AppBench, service: string) {
  return bench.replicas().find(({ workload }) => workload.sourceRequest!.replica!.service === service)!;
}

function until(bench: AppBench, holds: () => boolean): void {
  for (const endMs = bench.nowMs + SETTLED_MS; !holds(); bench.advance(100)) {
    assert.ok(bench.nowMs < endMs, bench.log.join(", "));
  }
}

function ends(bench: AppBench, phase: string, running: string[]): void {
  bench.advance(SETTLED_MS);
  assert.deepEqual([bench.phase, bench.running], [phase, running], bench.log.join(", "));
}

Deno.test("a stateful set starts together, and is recreated and updated one at a time", () => {
  const bench = deployed(members("etcd:voter"));
  bench.deploy(members("etcd:voter"), { isRenewed: () => true });
  ends(bench, "done", all("voter"));
  assert.equal(bench.log.filter((step) => step.startsWith("halt")).length, 3);
  bench.deploy(members("other/etcd:slow", { b: { image: "third/etcd:slow" } }));
  ends(bench, "done", all("slow"));
});

Deno.test("a member without a health check must run for a while before the next one stops", () => {
  const bench = deployed(members("etcd:v1"));
  bench.deploy(members("etcd:plain"));
  bench.advance(MIN_UPTIME_MS);
  assert.deepEqual(bench.running, ["a.1 plain", "b.1 v1", "c.1 v1"]);
  ends(bench, "done", all("plain"));
});

Deno.test("a failed update of a stateful set goes no further, also if it is repeated", () => {
  const bench = deployed(members("etcd:slow"));
  for (const _attempt of [1, 2]) {
    bench.deploy(members("etcd:sick"));
    ends(bench, "failed", ["a.1 sick", "b.1 slow", "c.1 slow"]);
  }
  assert.deepEqual(bench.log.filter((step) => step.startsWith("halt")), ["halt a.1 slow"]);
  bench.deploy(members("etcd:v2", { c: { image: "etcd:exit" } }));
  ends(bench, "failed", ["a.1 v2", "b.1 v2"]);
  bench.deploy(members("etcd:slow"));
  ends(bench, "done", all("slow"));
});

Deno.test("a stateful set keeps its turns if its update is replaced or taken over at any moment", () => {
  for (let afterMs = 100; afterMs < 3_500; afterMs += 100) {
    for (const tag of ["v1", "v2", "v3"]) {
      const bench = deployed(members("etcd:v1"));
      bench.deploy(members("etcd:v2"));
      bench.advance(afterMs);
      bench.controller = "n2";
      bench.deploy(members(`etcd:${tag}`));
      until(bench, () => bench.phase === "done");
      assert.deepEqual(bench.running, all(tag), `${afterMs} ms: ${bench.log}`);
    }
  }
});

Deno.test("an update replaces the broken members of a stateful set first, and together", () => {
  const bench = deployed(members("etcd:v1"));
  instanceOf(bench, "c").workload.health = "unhealthy";
  bench.deploy(members("etcd:v2"));
  ends(bench, "done", all("v2"));
  bench.check = () => {};
  for (const { workload } of bench.replicas()) workload.health = "unhealthy";
  bench.deploy(members("etcd:voter"));
  ends(bench, "done", all("voter"));
});

Deno.test("an update waits only for a while for a broken member that it cannot replace first", () => {
  for (const c of [{ image: "etcd:v1" }, { dependsOn: [{ service: "a", condition: "healthy" }] }]) {
    const bench = deployed(members("etcd:v1"), 1);
    instanceOf(bench, "c").workload.health = "unhealthy";
    bench.deploy(members("etcd:v2", { c }));
    ends(bench, "rolling", all("v1"));
    ends(bench, "done", ["a.1 v2", "b.1 v2", "image" in c ? "c.1 v1" : "c.1 v2"]);
  }
});

Deno.test("a failed update takes no member back, also when a lost node returns", () => {
  const bench = deployed(members("etcd:v1"));
  const { workload: { id } } = instanceOf(bench, "c");
  bench.instances.set(id, { ...instanceOf(bench, "c"), nodeId: "n3" });
  bench.deploy({
    ...members("etcd:v2", { c: { image: "etcd:v1" } }),
    web: { image: "web:exit", dependsOn: [{ service: "b", condition: "healthy" }] },
  });
  until(bench, () => bench.log.includes("start web.1 exit"));
  bench.kill("n3");
  bench.advance(2 * READY_MS);
  ends(bench, "failed", ["a.1 v2", "b.1 v2"]);
  bench.instances.set(id, { ...instanceOf(bench, "c"), isLive: true });
  ends(bench, "failed", ["a.1 v2", "b.1 v2", "c.1 v1"]);
});

Deno.test("members take turns in the order of their dependencies, each with its group", () => {
  const services = (tag: string) => ({
    ...members(`etcd:${tag}`, { a: { dependsOn: [{ service: "c", condition: "healthy" }] } }),
    backup: { image: `backup:${tag}`, volume: "b" },
  });
  const bench = deployed(services("v1"));
  bench.deploy(services("v2"));
  ends(bench, "done", [...all("v2"), "backup.1 v2"].sort());
  const halts = bench.log.filter((step) => step.startsWith("halt"));
  assert.deepEqual(halts, ["b", "backup", "c", "a"].map((name) => `halt ${name}.1 v1`));
});

Deno.test("services of different images do not take turns", () => {
  const services = (tag: string) =>
    members(`a:${tag}`, { b: { image: `b:${tag}` }, c: { image: `c:${tag}` } });
  const bench = deployed(services("v1"), 0);
  bench.deploy(services("slow"));
  bench.advance(3_000);
  assert.deepEqual(bench.running, all("slow"));
});
