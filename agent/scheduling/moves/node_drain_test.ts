import assert from "node:assert/strict";
import type { MoveEvent } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import type { StoredDrain } from "../../cluster/state/durable.ts";
import { PendingMoves } from "../placement/pending_moves.ts";
import { failedStep, type MoveStep } from "./mover.ts";
import { DRAIN_RETRY, MAX_FAILED_STARTS, NodeDrain, type NodeDrainOptions } from "./node_drain.ts";
import { refusal } from "./cluster_moves.ts";

const { signal } = new AbortController();
const HOUR_MS = 3_600_000;
const STEP_MS = 1_000;

/** Starts the drain loop of a node with the workload "web". Each attempt to move "web" takes the steps in `node.steps`. */
function scene(steps: MoveEvent["step"][], stored?: StoredDrain) {
  const node = { steps, attempts: 0, ids: ["web"], drain: stored, uncordoned: new AbortController() };
  const pendingMoves = new PendingMoves(() => {});
  const drain = new NodeDrain(fake<NodeDrainOptions>({
    durable: {
      get drain() {
        return node.drain;
      },
      finishDrain: () => Promise.resolve(node.drain = undefined),
    },
    local: {
      pendingMoves,
      cordon: (drain) => Promise.resolve(void (node.drain = drain)),
      get uncordoned() {
        return node.uncordoned.signal;
      },
    },
    cluster: { on: () => node.ids.map((id) => ({ id, generation: 1 })) },
    mover: {
      async *drain(_nodeId, { except, signal }): AsyncGenerator<MoveStep> {
        if (node.ids.every((id) => except!.has!(id))) return;
        node.attempts++;
        for (const step of node.steps) {
          await sleep(STEP_MS, signal as AbortSignal);
          if (step === "moved") node.ids = [];
          yield step === "failed"
            ? failedStep("web", refusal("web", "exhausted", "no node"))
            : { id: "web", step };
        }
      },
    },
    log: silentLog,
  }));
  drain.start();
  return {
    node,
    pending: () => pendingMoves.of("web"),
    request: (client = signal) => Array.fromAsync(drain.request({}, client), ({ step }) => step),
    steps: () => Array.fromAsync(drain.request({}, signal)),
    uncordon() {
      const { uncordoned } = node;
      Object.assign(node, { drain: undefined, uncordoned: new AbortController() });
      uncordoned.abort();
    },
    [Symbol.asyncDispose]: () => drain[Symbol.asyncDispose](),
  };
}

Deno.test("a drain finishes after its client has gone, and does not tell that client of success", async () => {
  using time = new FakeTime();
  await using drain = scene(["placing", "started", "moved"]);
  const client = new AbortController();
  const rejected = assert.rejects(drain.request(client.signal));
  await time.tick(STEP_MS);
  assert.equal(drain.pending()?.isBlocked, false);
  client.abort();
  await rejected;
  await time.tick(HOUR_MS);
  assert.deepEqual([drain.node.ids, drain.node.drain, drain.pending()], [[], undefined, undefined]);
});

Deno.test("each step says that the drain is stored, which the dashboard of 0.6.0 relies on", async () => {
  using time = new FakeTime();
  await using drain = scene(["placing", "started", "moved"]);
  const steps = drain.steps();
  await time.tick(HOUR_MS);
  assert.deepEqual((await steps).map(({ isStored }) => isStored), [true, true, true]);
});

Deno.test("a restarted agent reports its stored drain, and resumes it", async () => {
  using time = new FakeTime();
  await using drain = scene(["moved"], {});
  assert.match(drain.pending()!.reason, /restart/);
  await time.tick(DRAIN_RETRY.firstMs + STEP_MS);
  assert.deepEqual(drain.node.ids, []);
});

Deno.test("a drain keeps trying a move that starts nothing, ever more rarely", async () => {
  using time = new FakeTime();
  await using drain = scene(["placing", "failed"]);
  assert.deepEqual(await time.run(drain.request()), ["placing", "failed"]);
  await time.tick(HOUR_MS);
  assert.deepEqual([drain.pending()?.reason, drain.pending()?.isBlocked], ["no node", true]);
  assert(drain.node.attempts > MAX_FAILED_STARTS && drain.node.attempts < 20, `${drain.node.attempts}`);
  drain.node.steps = ["moved"];
  await time.tick(DRAIN_RETRY.maxMs + 3 * STEP_MS);
  assert.deepEqual(drain.node.ids, []);
});

Deno.test("a drain stops starting a workload in vain, until an operator repeats the drain", async () => {
  using time = new FakeTime();
  await using drain = scene(["started", "failed"]);
  await time.run(drain.request());
  await time.tick(HOUR_MS);
  assert.equal(drain.node.attempts, MAX_FAILED_STARTS);
  assert.equal(drain.pending()?.reason, "the drain has stopped trying after 3 attempts, because no node");
  drain.node.steps = ["moved"];
  assert.deepEqual(await time.run(drain.request()), ["moved"]);
});

Deno.test("a client that arrives during a round gets the outcome of a whole round", async () => {
  using time = new FakeTime();
  await using drain = scene(["placing", "failed"]);
  const first = drain.request();
  await time.tick(STEP_MS);
  assert.deepEqual(await time.run(drain.request()), ["placing", "failed"]);
  assert.deepEqual(await first, ["placing", "failed"]);
});

Deno.test("a drain does not report success while a workload that its round has skipped is left", async () => {
  using time = new FakeTime();
  await using drain = scene([]);
  assert.deepEqual(await time.run(drain.request()), ["failed"]);
  assert.notEqual(drain.node.drain, undefined);
});

Deno.test("uncordon cancels a drain, and its client fails", async () => {
  using time = new FakeTime();
  await using drain = scene(["placing", "moved"]);
  const rejected = assert.rejects(drain.request(), /the node was uncordoned meanwhile/);
  await time.tick(STEP_MS);
  drain.uncordon();
  await time.tick(HOUR_MS);
  await rejected;
  assert.deepEqual([drain.node.ids, drain.node.attempts, drain.pending()], [["web"], 1, undefined]);
});
