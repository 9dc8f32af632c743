import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { READY_MS } from "./limits.ts";
import { AppBench, type Services } from "./testing.ts";

/** Returns a bench whose services use their whole limit. It fails if they exceed it by more than one replica. */
function atLimit(services: Services, check: (bench: AppBench) => void = () => {}): AppBench {
  const bench = new AppBench();
  bench.deploy(services);
  bench.advance(3_000);
  bench.limit = bench.instances.size;
  bench.check = () => {
    if (bench.instances.size > bench.limit + 1) assert.fail(bench.log.join(", "));
    check(bench);
  };
  return bench;
}

function namesOf(services: Services): string[] {
  return Object.entries(services).flatMap(([name, { image, replicas = 1 }]) =>
    Array.from({ length: Number(replicas) }, (_, at) => `${name}.${at + 1} ${image.split(":")[1]}`)
  ).sort();
}

const shop = (web: string, api = web): Services => ({
  web: { image: `web:${web}`, replicas: 3 },
  api: { image: `api:${api}` },
});

function allServe({ running, serving, log }: AppBench): void {
  if (serving.filter((name) => running.includes(name)).length < 4) assert.fail(log.join(", "));
}

Deno.test("an update at the limit replaces one replica of all its services at a time, and loses no capacity", () => {
  const bench = atLimit(shop("v1"), allServe);
  bench.deploy(shop("v2"));
  bench.advance(40_000);
  assert.deepEqual([bench.phase, bench.running], ["done", namesOf(shop("v2"))]);
});

Deno.test("an update at the limit that fails is taken back within the limit", () => {
  const bench = atLimit(shop("v1"), allServe);
  bench.deploy(shop("v2", "exit"));
  bench.advance(80_000);
  assert.ok(bench.log.includes("start web.3 v2"));
  assert.deepEqual([bench.phase, bench.running], ["failed", namesOf(shop("v1"))]);
});

Deno.test("a new service starts before the successors that need it", () => {
  const bench = atLimit({ web: { image: "web:v1", replicas: 2 } });
  bench.limit = 3;
  bench.deploy({ web: { image: "web:needy", replicas: 2 }, db: { image: "db:v1" } });
  bench.advance(60_000);
  assert.deepEqual([bench.phase, bench.running], ["done", ["db.1 v1", "web.1 needy", "web.2 needy"]]);
});

Deno.test("an update waits for another application's update, and fails with the reason if that takes too long", () => {
  const bench = atLimit(shop("v1"), allServe);
  bench.isSpareTaken = true;
  bench.deploy(shop("v2"));
  bench.advance(READY_MS + 5_000);
  assert.deepEqual([bench.phase, bench.running], ["failed", namesOf(shop("v1"))]);
  assert.match(bench.latest?.value.problem ?? "", /the scope is full/);
  bench.deploy(shop("v3"));
  bench.advance(60_000);
  bench.isSpareTaken = false;
  bench.advance(40_000);
  assert.deepEqual([bench.phase, bench.running], ["done", namesOf(shop("v3"))]);
});

Deno.test("any series of updates stays within the limit, and ends with one whole revision", () => {
  for (let seed = 1; seed <= 40; seed++) {
    const random = seededRandom(seed);
    const revision = (tag: string): Services =>
      Object.fromEntries(
        ["a", "b", "c"].filter((name) => name === "c" || random.int(3) > 0).map((name) => [name, {
          image: `${name}:${tag}`,
          ...[
            { replicas: 1 + random.int(3) },
            { replicas: 1 + random.int(3), stopFirst: true },
            { replicas: 3, updateParallelism: 1 + random.int(2) },
            { volume: `${name}_data` },
          ][random.int(4)],
        }]),
      );
    const [first, abandoned, last] = ["v1", "v2", "v3"].map(revision);
    const fails = seed % 3 === 0;
    if (fails) last.z = { image: "z:exit", dependsOn: [{ service: "c", condition: "healthy" }] };
    const bench = atLimit(first);
    bench.limit = Math.max(...[first, abandoned, last].map((each) => namesOf(each).length));
    bench.deploy(abandoned);
    bench.advance(random.int(20_000));
    bench.deploy(last);
    bench.advance(200_000);
    const message = `seed ${seed}: ${bench.log.join(", ")}`;
    assert.equal(bench.phase, fails ? "failed" : "done", message);
    assert.deepEqual(bench.running, fails ? bench.serving : namesOf(last), message);
  }
});
