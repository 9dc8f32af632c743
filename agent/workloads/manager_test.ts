import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { PreviewRequestSchema } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { cannot, RuntimeError } from "../../runtime/lib/errors.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { workloadState } from "./convert.ts";
import { MAX_CONCURRENT_STARTS, MAX_DRAIN_MS, MAX_HOST_PORTS } from "../spec/limits.ts";
import { PORT_RETRY_MAX_MS } from "./routes.ts";
import { drain, DRAIN_MS, FakeClock, FakeProxy, request, settle, startManager } from "./testing.ts";
import type { Workload } from "./workload.ts";

Deno.test("a spawned workload runs, is routed and is marked complete", async () => {
  const { manager, engine, proxy } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(request({ name: "web" }));
  assert.equal(workload.phase, "running");
  assert.equal(manager.url(workload), "http://web.example.com:8080");
  assert.deepEqual(proxy.routes.map((route) => [route.id, route.aliases, route.hostPort]), [[workload.id, [
    "web",
  ], 8080]]);
  assert.equal((await engine.get(workload.id)).labels["hypercore.agent/complete"], "1");
  assert.deepEqual(proxy.reserved, []);
  assert.equal(manager.get("web"), workload);
});

Deno.test("refused spawns are counted as failed ones", async () => {
  const outcomes: string[] = [];
  const { manager } = await startManager({
    vcpus: 1,
    observe: (observation) => void (observation.kind === "spawn" && outcomes.push(observation.outcome)),
  });
  await using _manager = manager;
  await manager.spawn(request({ cores: 1 }));
  await assert.rejects(manager.spawn(request({ cores: 1 })), { code: "exhausted" });
  assert.deepEqual(outcomes, ["ok", "failed"]);
});

Deno.test("a failed spawn leaves nothing behind", async () => {
  const { manager, engine, proxy } = await startManager();
  await using _manager = manager;
  engine.failNext("create", new RuntimeError("not-found", "Cannot pull image"));
  await assert.rejects(manager.spawn(request()), { code: "not-found" });
  proxy.takenPorts.add(8080);
  await assert.rejects(manager.spawn(request()), { code: "precondition", message: /8080/ });
  assert.deepEqual(manager.list(), []);
  assert.equal(manager.usage.workloads, 0);
  assert.deepEqual(await engine.list(), []);
});

Deno.test("a node accepts a workload whose older instance is still ending", async () => {
  const { manager } = await startManager({ vcpus: 1 });
  await using _manager = manager;
  const { id } = await manager.spawn(request({ cores: 1, name: "web" }));
  await manager.dryRun(request({ cores: 1, name: "web", workloadId: id }));
  await assert.rejects(manager.dryRun(request({ cores: 1, name: "web" })), { code: "exhausted" });
});

Deno.test("a spawn whose last step fails is rolled back", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await using _manager = manager;
  proxy.failures = [{ hostPort: 8080, reason: "taken" }];
  await assert.rejects(manager.spawn(request()), /taken/);
  await letStopsEnd(clock);
  engine.failNext("setLabels", new RuntimeError("unavailable", "gone"));
  proxy.failures = [];
  await assert.rejects(manager.spawn(request()), /gone/);
  await letStopsEnd(clock);
  assert.deepEqual(await engine.list(), []);
  assert.equal(manager.usage.workloads, 0);
  assert.deepEqual(proxy.routes, []);
});

Deno.test("rule 6d: concurrent spawns never exceed the node's capacity", async () => {
  const { manager } = await startManager({ vcpus: 3 });
  await using _manager = manager;
  const results = await Promise.allSettled(
    Array.from({ length: 10 }, () => manager.spawn(request({ cores: 1 }))),
  );
  assert.equal(results.filter((result) => result.status === "fulfilled").length, 3);
  assert.equal(manager.usage.milliCpus, 3000);
});

Deno.test("rule 8: concurrent starts are limited, and others are queued", async () => {
  const { manager, engine } = await startManager({ vcpus: 1000 });
  await using _manager = manager;
  let [under, most] = [0, 0];
  const full = Promise.withResolvers<void>();
  const gate = Promise.withResolvers<void>();
  engine.onStep = async (_id, step) => {
    if (step !== "network") return;
    most = Math.max(most, ++under);
    if (under === MAX_CONCURRENT_STARTS) full.resolve();
    await gate.promise;
    under--;
  };
  const small = () => request({ memory: 16, ports: {} });
  const spawns = Array.from({ length: MAX_CONCURRENT_STARTS * 2 }, () => manager.spawn(small()));
  await full.promise;
  await settle();
  const leave = new AbortController();
  const waiting = manager.spawn(small(), { signal: leave.signal });
  leave.abort(cannot("go on", "canceled", "the client left"));
  await assert.rejects(waiting, { code: "canceled" });
  gate.resolve();
  await Promise.all(spawns);
  assert.equal(most, MAX_CONCURRENT_STARTS);
  assert.equal(manager.usage.workloads, spawns.length);
});

Deno.test("moves that wait for their health delay no other starts", async () => {
  const { manager, clock } = await startManager({ vcpus: 1000 });
  const small = () => request({ memory: 16, ports: {} });
  const moves = Array.from(
    { length: MAX_CONCURRENT_STARTS },
    () => manager.spawn(small(), { takenFrom: "n2" }),
  );
  const ended = Promise.allSettled(moves);
  const other = manager.spawn(small());
  await settle();
  assert(manager.list().some(({ record, phase }) => record.takenFrom === undefined && phase === "running"));
  await drain(clock, Promise.all([manager[Symbol.asyncDispose](), ended, other]), { stepMs: 1_000 });
});

Deno.test("a preview counts the host ports of all requests together", async () => {
  const { manager } = await startManager();
  await using _manager = manager;
  const requests = Array.from(
    { length: MAX_HOST_PORTS / 64 + 1 },
    (_, n) =>
      request({ ports: Object.fromEntries(Array.from({ length: 64 }, (_, k) => [20_000 + 64 * n + k, 80])) }),
  );
  const { verdicts } = await manager.preview(create(PreviewRequestSchema, { requests }));
  assert.deepEqual(verdicts.map(({ refusal }) => /1024 host ports/.test(refusal)), [
    ...Array(16).fill(false),
    true,
  ]);
});

Deno.test("a dry run allocates nothing", async () => {
  const { manager, engine, proxy } = await startManager({ vcpus: 1 });
  await using _manager = manager;
  await manager.dryRun(request({ cores: 1 }));
  await assert.rejects(manager.dryRun(request({ cores: 2 })), { code: "exhausted" });
  proxy.takenPorts.add(8080);
  await assert.rejects(manager.dryRun(request({ cores: 1 })), { code: "precondition" });
  assert.deepEqual([await engine.list(), manager.usage.workloads, proxy.reserved], [[], 0, []]);
});

Deno.test("rule 3a: an exited container restarts with its id and backoff", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  for (const [index, pauseMs] of [0, 1000, 2000].entries()) {
    engine.exit(id, 3);
    await settle();
    assert.equal(manager.get(id).phase, "backing-off");
    assert.match(manager.get(id).reason, /exit code 3/);
    assert.deepEqual(proxy.routes, []);
    assert.deepEqual(clock.pending, [pauseMs]);
    clock.advance(pauseMs);
    await settle();
    assert.equal(manager.get(id).phase, "running");
    assert.equal(manager.get(id).record.restarts, index + 1);
    assert.equal(manager.get(id).record.generation, index + 2);
    assert.equal(proxy.routes.length, 1);
  }
  clock.advance(600_000);
  engine.oom(id);
  await settle();
  assert.deepEqual(clock.pending, [0], "ten minutes up begin anew");
});

Deno.test("the return of a dependency ends one backoff, also that of a run that fails just afterwards", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  for (const [returns, pauseMs] of [["", 0], ["after", 0], ["before", 0], ["", 4_000]] as const) {
    if (returns === "before") manager.endBackoff(id);
    engine.exit(id, 3);
    await settle();
    if (returns === "after") manager.endBackoff(id);
    await settle();
    assert.deepEqual(clock.pending, [pauseMs]);
    clock.advance(pauseMs);
    await settle();
  }
});

Deno.test("an exit during the spawn is reported after it", async () => {
  const proxy = new FakeProxy();
  const { manager, engine } = await startManager({ proxy });
  await using _manager = manager;
  const update = proxy.update.bind(proxy);
  proxy.update = async (changes) => {
    for (const { id } of changes.values().flatMap(({ routes }) => routes)) engine.exit(id, 3);
    await settle();
    return update(changes);
  };
  const told: string[] = [];
  const leave = new AbortController();
  const watching = (async () => {
    for await (const { type } of manager.watch(leave.signal)) told.push(type);
  })();
  await manager.spawn(request());
  await settle();
  leave.abort();
  await watching.catch(() => {}); // the watch was canceled
  assert.deepEqual(told, ["spawned", "exited", "restart-scheduled"]);
});

Deno.test("an unreachable containerd does not increase the backoff of restarts", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  engine.exit(id, 1);
  await settle();
  engine.failNext("restart", new RuntimeError("unavailable", "away"));
  engine.failNext("restart", new RuntimeError("failed", "broken"));
  clock.advance(1000);
  await settle();
  assert.deepEqual(clock.pending, [1000]);
  clock.advance(1000);
  await settle();
  assert.match(manager.get(id).reason, /broken/);
  assert.deepEqual(clock.pending, [2000]);
  clock.advance(2000);
  await settle();
  assert.equal(manager.get(id).phase, "running");
});

Deno.test("a restart whose answer is lost is not repeated", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(request());
  const { restart } = engine;
  engine.restart = async (...args) => {
    await restart.apply(engine, args);
    throw new RuntimeError("timeout", "containerd does not answer in time");
  };
  engine.exit(workload.id, 1);
  await settle();
  clock.advance(0);
  await settle();
  assert.deepEqual([workload.phase, workload.record.restarts, proxy.routes.length], ["running", 1, 1]);
});

Deno.test("rule 7c: a stop withdraws the route before it stops the container", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await using _manager = manager;
  const { id, container } = await manager.spawn(request({ stopGraceMs: 2 * MAX_DRAIN_MS }));
  const steps: unknown[] = [];
  proxy.drain = async (...args) => {
    steps.push(proxy.routes.length);
    await Promise.resolve(); // the removal must wait
    steps.push(args);
  };
  const remove = engine.remove.bind(engine);
  engine.remove = (...args) => {
    steps.push("remove");
    return remove(...args);
  };
  await drain(clock, Promise.all([manager.stop(id), manager.stop(id)]));
  assert.deepEqual(steps, [0, [container!.address, MAX_DRAIN_MS], "remove"]);
  assert.deepEqual(clock.pending, [], "without a pause");
  steps.length = 0;
  const inNetwork = manager.stop((await manager.spawn(request({ networks: ["shop"] }))).id);
  await settle();
  assert.deepEqual(
    [steps, clock.pending],
    [[], [DRAIN_MS]],
    "others may still connect in its private network",
  );
  clock.advance(DRAIN_MS);
  await inNetwork;
  assert.throws(() => manager.get(id), { code: "not-found" });
  assert.deepEqual([await engine.list(), manager.usage.workloads], [[], 0]);
  assert.throws(() => manager.stop(id), { code: "not-found" });
});

Deno.test("only a caller in a hurry shortens the drain, and no short grace period", async () => {
  const { manager, proxy, clock } = await startManager();
  await using _manager = manager;
  const timeouts: number[] = [];
  proxy.drain = (_address, timeoutMs) => Promise.resolve(void timeouts.push(timeoutMs));
  for (const graceMs of [undefined, 0]) {
    const { id } = await manager.spawn(request({ stopGraceMs: 1_000 }));
    await manager.suspend((await manager.spawn(request({ stopGraceMs: 1_000 }))).id, { graceMs });
    await drain(clock, manager.stop(id, { graceMs }));
  }
  assert.deepEqual(timeouts, [MAX_DRAIN_MS, MAX_DRAIN_MS, 0, 0]);
});

Deno.test("a stop aborts a start in progress", async () => {
  const { manager, engine, clock } = await startManager({ ids: ["0000000000aa"] });
  await using _manager = manager;
  const entered = Promise.withResolvers<void>();
  const gate = Promise.withResolvers<void>();
  engine.onStep = (_id, step) => {
    if (step !== "network") return;
    entered.resolve();
    return gate.promise;
  };
  const spawning = manager.spawn(request());
  spawning.catch(() => {});
  await entered.promise;
  const stopping = manager.stop("0000000000aa");
  gate.resolve();
  await drain(clock, stopping);
  await assert.rejects(spawning, { code: "canceled" });
  assert.deepEqual([manager.list(), await engine.list()], [[], []]);
});

Deno.test("a failed stop is retried", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  engine.failNext("remove", new RuntimeError("unavailable", "away"));
  await assert.rejects(drain(clock, manager.stop(id)), /away/);
  assert.equal(manager.get(id).phase, "stopping");
  clock.advance(1000);
  await letStopsEnd(clock);
  assert.deepEqual(manager.list(), []);
});

Deno.test("opening ports is retried with backoff", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  engine.setReachable(false);
  proxy.failures = [{ hostPort: 8080, reason: "taken" }];
  engine.setReachable(true);
  await settle();
  for (const pauseMs of [1_000, 2_000, 4_000]) {
    assert.deepEqual(clock.pending, [pauseMs]);
    clock.advance(pauseMs);
    await settle();
  }
  proxy.failures = [];
  clock.advance(8_000);
  await settle();
  assert.deepEqual(clock.pending, [], "they are open");
  assert.equal(manager.get(id).phase, "running");
});

Deno.test("the backoff for ports is limited, and dispose ends the retries", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await manager.spawn(request());
  proxy.failures = [{ hostPort: 8080, reason: "taken" }];
  engine.setReachable(false);
  engine.setReachable(true);
  await settle();
  for (let i = 0; i < 10; i++) {
    clock.advance(clock.pending[0]);
    await settle();
  }
  assert.deepEqual(clock.pending, [PORT_RETRY_MAX_MS]);
  await manager[Symbol.asyncDispose]();
  assert.deepEqual(clock.pending, []);
});

Deno.test("rule 5b: a workload in backoff keeps its last exit code when its agent restarts", async () => {
  const clock = new FakeClock();
  const engine = new MemoryEngine({ nowMs: () => clock.nowMs });
  const first = await startManager({ engine, clock });
  const { id } = await first.manager.spawn(request());
  engine.exit(id, 7);
  await settle();
  assert.deepEqual(shown(first.manager.get(id)), ["backing-off", 7]);
  await first.manager[Symbol.asyncDispose]();
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  await settle();
  assert.deepEqual(shown(manager.get(id)), ["backing-off", 7]);
  clock.advance(1_000);
  await settle();
  assert.deepEqual(shown(manager.get(id)), ["running", 7]);
  function shown(workload: Workload) {
    const { status, exitCode } = workloadState(workload, "");
    return [status, exitCode];
  }
});

Deno.test("rule 1b: the next agent adopts, restarts and cleans up", async () => {
  const clock = new FakeClock();
  const engine = new MemoryEngine({ nowMs: () => clock.nowMs });
  const first = await startManager({ engine, clock });
  const [runs, died, stops] = [
    await first.manager.spawn(request()),
    await first.manager.spawn(request()),
    await first.manager.spawn(request({ name: "going" })),
  ];
  engine.exit(died.id, 1);
  await settle();
  clock.advance(1000);
  await settle();
  await first.manager[Symbol.asyncDispose]();
  engine.exit(died.id, 9);
  await engine.setLabels(stops.id, { "hypercore.agent/stopping": "1" });
  const half = { ...(await engine.get(runs.id)).labels, "hypercore.agent/complete": "0" };
  await engine.create({ ...bare("00000000ffff"), labels: half });
  await engine.create({ ...bare("foreign"), labels: {} });

  const { manager, proxy } = await startManager({ engine, clock, ids: ["0000000000bb"] });
  await using _manager = manager;
  for (let i = 0; i < 4; i++) {
    await settle();
    clock.advance(0);
  }
  assert.equal(manager.get(runs.id).phase, "running");
  assert.equal(manager.get(died.id).phase, "backing-off");
  assert.equal(manager.get(died.id).record.restarts, 1);
  assert.deepEqual(clock.pending, [1000], "the back-off goes on where it was");
  assert.deepEqual((await engine.list()).map((each) => each.id).sort(), [died.id, "foreign", runs.id].sort());
  assert.deepEqual(proxy.routes.map((route) => route.id), [runs.id]);
  clock.advance(2000);
  await settle();
  assert.equal(manager.get(died.id).record.generation, 3);
});

Deno.test("changes during an outage of containerd are detected afterwards", async () => {
  const { manager, engine, clock, proxy } = await startManager();
  await using _manager = manager;
  const [a, b] = [await manager.spawn(request()), await manager.spawn(request())];
  await engine.remove(b.id);
  await settle();
  engine.setReachable(false);
  engine.setReachable(true);
  await settle();
  assert.deepEqual(manager.list().map((each) => each.id), [a.id]);
  clock.advance(10_000);
  await settle();
  assert.deepEqual(proxy.routes.map((route) => route.id), [a.id]);
});

Deno.test("a late exit event of an earlier run is ignored", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  engine.exit(id, 1);
  await settle();
  clock.advance(1000);
  await settle();
  const { pid } = manager.get(id).container!;
  engine.setReachable(false);
  engine.setReachable(true);
  await settle();
  assert.equal(manager.get(id).container!.pid, pid);
  assert.equal(manager.get(id).phase, "running");
});

async function letStopsEnd(clock: FakeClock): Promise<void> {
  for (let i = 0; i < 4; i++) {
    await settle();
    clock.advance(0);
  }
}

function bare(id: string) {
  return {
    id,
    image: "web:1",
    milliCpus: 1000,
    memoryBytes: 1,
    pidsLimit: 1,
    env: [],
    args: [],
    tty: false,
    stdin: false,
    hostname: id,
    runtime: { name: "runc", options: {} },
  };
}

Deno.test("a service needs its reservation and free memory, and a spawn its limit", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  engine.memory.sizeBytes = 600 << 20;
  const service = (reservedMib: bigint) =>
    manager.spawn(
      request({ exceedsDefaults: true, memory: 512, cores: 8, memoryReservationBytes: reservedMib << 20n }),
    );
  const use = ({ id }: { id: string }, mib: number) => {
    engine.memory.used.set(id, mib << 20);
    clock.advance(1_000);
  };
  const [first] = await Promise.all(Array.from({ length: 12 }, () => service(0n)));
  const reserved = await service(200n);
  await manager.spawn(request({ memory: 300 }));
  await assert.rejects(service(101n), /101 MiB of memory are requested, and 100 of/);
  use(reserved, 150);
  assert.equal(manager.room().memoryBytes, 100 << 20, "use within a reservation counts once");
  use(first, 95);
  await assert.rejects(service(0n), /8 MiB of memory are requested, and 5 of/);
});
