import assert from "node:assert/strict";
import { DependencyWatch } from "./dependency_watch.ts";
import { AppBench } from "./testing.ts";

Deno.test("a replica is restarted early once, when the last of its dependencies is back", () => {
  const bench = new AppBench(), watch = new DependencyWatch();
  const after = (...names: string[]) => names.map((service) => ({ service, condition: "started" }));
  const { services } = bench.revisions.get(bench.deploy({
    web: { image: "web:1", dependsOn: after("migrate", "cache") },
    migrate: { image: "web:job", dependsOn: after("db") },
    db: { image: "db:1" },
    cache: { image: "cache:1" },
    other: { image: "other:1" },
  }))!;
  bench.advance(10_000);
  const without = (...down: string[]) =>
    watch.observe("shop", {
      releases: () => services,
      instances: bench.replicas().map((instance) => {
        const { service } = instance.workload.sourceRequest!.replica!;
        return { ...instance, isSelf: service === "web", isLive: !down.includes(service) };
      }),
    });
  assert.deepEqual(
    [without(), without("db", "cache"), without("db"), without("other"), without()],
    [[], [], [], services[0].replicaIds, []],
  );
});
