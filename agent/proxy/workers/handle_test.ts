import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { fake } from "../../../tests/support/fake.ts";
import { Counters } from "../telemetry/counters.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import type { ProxyStats } from "../types.ts";
import { WorkerHandle } from "./handle.ts";
import type { WorkerCall } from "./proxy_worker.ts";

const SETTINGS = {
  limits: DEFAULT_LIMITS,
  sites: { plainPorts: [], httpsPort: 443 },
  bindHosts: [],
  workers: 1,
};
const CALLBACKS = { onNotice() {}, onWanted() {}, verify: () => Promise.resolve(false) };

/** A worker that reports its counters once and then crashes. */
class CrashingWorker extends EventTarget {
  #reports = 0;

  postMessage({ type, id }: WorkerCall): void {
    const reply = (result?: ProxyStats) =>
      this.dispatchEvent(new MessageEvent("message", { data: { type: "result", id, result } }));
    if (type !== "stats") reply();
    else if (this.#reports++ === 0) reply(new Counters().snapshot());
    else this.dispatchEvent(new ErrorEvent("error", { message: "crash" }));
  }

  terminate(): void {}
}

Deno.test("the counters of a worker that crashes while they are fetched are reported once", async () => {
  const reported: (ProxyStats | undefined)[] = [];
  const handle = new WorkerHandle({
    createWorker: () => fake<Worker>(new CrashingWorker()),
    onDeath: (_reason, last) => reported.push(last),
    ...CALLBACKS,
  });
  await handle.start(SETTINGS);
  assert.ok(await handle.stats());
  reported.push(await handle.stats());
  assert.equal(reported.filter((stats) => stats !== undefined).length, 1);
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
    ...CALLBACKS,
  });
  const failure = assert.rejects(handle.start(SETTINGS), /no reply to "start"/);
  await time.tick(starvedUntilMs);
  assert.equal(isDead, false);
  await time.tick(60_000);
  await failure;
});
