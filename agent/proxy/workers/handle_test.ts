import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { fake } from "../../../tests/support/fake.ts";
import { Counters } from "../telemetry/counters.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import { StubWorker } from "../testing/stub_worker.ts";
import type { ProxyStats } from "../types.ts";
import { WorkerHandle } from "./handle.ts";
import type { SupervisorCalls } from "./proxy_worker.ts";

const SETTINGS = {
  limits: DEFAULT_LIMITS,
  sites: { plainPorts: [], httpsPort: 443 },
  bindHosts: [],
  workers: 1,
};

Deno.test("the counters of a worker that crashes while they are fetched are reported once", async () => {
  const reports = [new Counters().snapshot()];
  const worker: StubWorker = new StubWorker(({ method }) =>
    method === "stats" ? reports.pop() ?? worker.crash() : ""
  );
  const reported: (ProxyStats | undefined)[] = [];
  const handle = new WorkerHandle({
    createWorker: () => fake<Worker>(worker),
    onDeath: (_reason, last) => reported.push(last),
    supervisor: fake<SupervisorCalls>({}),
  });
  await handle.start(SETTINGS);
  assert.ok(await handle.stats());
  reported.push(await handle.stats());
  assert.equal(reported.filter((stats) => stats !== undefined).length, 1);
});

Deno.test("a worker whose method throws is ended and reported", async () => {
  const reasons: string[] = [];
  const worker = new StubWorker(({ method }) => method === "start" ? "" : new Error("half done"));
  const handle = new WorkerHandle({
    createWorker: () => fake<Worker>(worker),
    onDeath: (reason) => reasons.push(reason),
    supervisor: fake<SupervisorCalls>({}),
  });
  await handle.start(SETTINGS);
  assert.equal(await handle.remote.closeReplaced(), undefined);
  assert.deepEqual(reasons, ["half done"]);
  assert.ok(worker.isTerminated);
});

Deno.test("a start does not time out while the process waits for a CPU", async () => {
  using time = new FakeTime();
  const starvedUntilMs = 100_000;
  using stack = new DisposableStack();
  stack.adopt(Deno.readTextFileSync, (original) => Deno.readTextFileSync = original);
  Deno.readTextFileSync = (path) => {
    const isStarved = path === `/proc/self/task/${Deno.readLinkSync("/proc/self")}/schedstat`;
    return `0 ${isStarved ? Math.min(time.nowMs, starvedUntilMs) * 1e6 : 0} 0`;
  };
  let isDead = false;
  const handle = new WorkerHandle({
    createWorker: () => fake<Worker>({ addEventListener() {}, postMessage() {}, terminate() {} }),
    onDeath: () => isDead = true,
    supervisor: fake<SupervisorCalls>({}),
  });
  const failure = assert.rejects(handle.start(SETTINGS), /no reply to "start"/);
  await time.tick(starvedUntilMs);
  assert.equal(isDead, false);
  await time.tick(60_000);
  await failure;
});
