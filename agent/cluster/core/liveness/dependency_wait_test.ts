import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { Dependency } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  MountSchema,
  ReplicaSchema,
  type WorkloadState,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DEPENDENCY_READY_MS, DEPENDENCY_START_MS, TAKEOVER_MS } from "../limits.ts";
import { Bench, local, spawnRequest, workload } from "../testing.ts";

/** Time in which a candidate begins a failover that waits for nothing, milliseconds. */
const SOON_MS = 3 * TAKEOVER_MS;
const mounts = [create(MountSchema, { type: "volume", source: "pg", target: "/data" })];

function replica(service: string, state: Partial<WorkloadState> = {}): WorkloadState {
  const sourceRequest = spawnRequest({
    replica: create(ReplicaSchema, { application: "shop", service, slot: 1 }),
    mounts: state.mirrored ? mounts : [],
  });
  return workload(service, { sourceRequest, ...state });
}

/** Returns three nodes with these workloads. "web" depends on "db". */
function shop(placed: Record<string, WorkloadState[]>, condition: Dependency["condition"] = "healthy") {
  const bench = new Bench();
  bench.requests.dependenciesOf = ({ service }) => service === "web" ? [{ service: "db", condition }] : [];
  for (const { id, sourceRequest } of Object.values(placed).flat()) {
    bench.requests.templates.set(id, sourceRequest!);
  }
  const run = (id: string, ...workloads: WorkloadState[]) => {
    bench.feed(id, bench.cores.get(id)!.localChanged(bench.nowMs, local(workloads)));
  };
  for (const id of ["a", "b", "c"]) {
    bench.add(id);
    run(id, ...placed[id] ?? []);
  }
  bench.advance(1_000);
  const fail = (id: string) => {
    bench.cut.add(id);
    bench.setStatus(id, "failed");
  };
  const startsWithin = (ms: number) => {
    bench.advance(ms);
    return bench.log.some(({ effect }) => effect.kind === "reschedule" && effect.id === "web");
  };
  return { bench, run, fail, startsWithin };
}

Deno.test("rule 4i: a replica fails over once its dependency meets the condition", () => {
  const steps = [
    { status: "starting" as const },
    { health: "starting" as const },
    { health: "healthy" as const },
    { status: "completed" as const },
  ];
  for (const [condition, metAt] of [["started", 1], ["healthy", 2], ["completed", 3]] as const) {
    const { run, fail, startsWithin } = shop({ a: [replica("db"), replica("web")] }, condition);
    fail("a");
    assert(!startsWithin(SOON_MS));
    steps.forEach((state, index) => {
      run("b", replica("db", { generation: 2n, ...state }));
      assert.equal(startsWithin(SOON_MS), index >= metAt, `${condition}, step ${index}`);
    });
  }
});

Deno.test("a failover waits for a limited time, also for a dependency on a node that lives", () => {
  const cases = [
    { limitMs: DEPENDENCY_START_MS, placed: { a: [replica("web"), replica("db")], b: [] } },
    {
      limitMs: DEPENDENCY_READY_MS,
      placed: { a: [replica("web")], b: [replica("db", { health: "starting" })] },
    },
  ];
  for (const { limitMs, placed } of cases) {
    const { fail, startsWithin } = shop(placed);
    fail("a");
    assert(!startsWithin(limitMs - 1_000));
    assert(startsWithin(SOON_MS));
  }
});

Deno.test("a failover waits neither for a dependency that serves, nor for one that may never", () => {
  const web = replica("web");
  const cases: Record<string, WorkloadState[]>[] = [
    { a: [web], b: [replica("db", { health: "healthy" })] },
    { a: [web, replica("db")], b: [replica("db", { id: "db2", health: "healthy" })] },
    { a: [web], b: [replica("db", { health: "unhealthy" })] },
    { a: [web], b: [replica("db", { status: "backing-off" })] },
    { a: [web, replica("db", { status: "stopped" })] },
    { a: [web, { ...replica("db", { mirrored: true }), mirrored: false }] },
  ];
  cases.forEach((placed, index) => {
    const { fail, startsWithin } = shop(placed);
    fail("a");
    assert(startsWithin(SOON_MS), `case ${index}`);
  });
});

Deno.test("a replica that leaves a live node waits for the new instance of its dependency", () => {
  const web = replica("web", { mirrored: true });
  const db = replica("db", { mirrored: true, health: "healthy" });
  const { bench, run, startsWithin } = shop({ a: [web, db] });
  const core = bench.cores.get("b")!;
  bench.feed("b", core.evacuate(bench.nowMs, { ids: ["web", "db"], from: "a" }));
  assert(!startsWithin(SOON_MS));
  run("b", { ...db, generation: 2n, health: "starting" });
  bench.feed("b", core.rescheduled(bench.nowMs, { id: "db", generation: 2n }));
  assert(!startsWithin(DEPENDENCY_START_MS));
  run("b", { ...db, generation: 2n });
  assert(startsWithin(SOON_MS));
});
