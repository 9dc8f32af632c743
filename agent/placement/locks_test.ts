import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { Locks, type LocksOptions } from "./locks.ts";

const HELD = { granted: false, holder: "other", nodeId: "" };

/** Takes a lock on node "self", which is the second arbiter. `respond` sends the response of the first arbiter. */
function take() {
  const response = Promise.withResolvers<typeof HELD>();
  const lock = (_request: unknown, { signal }: { signal: AbortSignal }) => {
    signal.addEventListener("abort", () => response.reject(signal.reason));
    return response.promise;
  };
  const locks = new Locks({
    nodeId: "self",
    core: { arbiters: () => ["first", "self"] },
    network: { peer: () => ({ lock }) },
  } as unknown as LocksOptions);
  return { taken: locks.take("name/web", "mine"), respond: response.resolve };
}

Deno.test("a stalled node waits for the response of its arbiter", async () => {
  using time = new FakeTime();
  const { taken, respond } = take();
  await time.tick(5_000);
  respond(HELD);
  assert.deepEqual(await taken, { kind: "held", holder: "other" });
});

Deno.test("the next arbiter is asked if the first one does not respond for 2 s", async () => {
  using time = new FakeTime();
  const { taken, respond } = take();
  while (time.nowMs < 2_000) await time.tick(100);
  const lock = await taken;
  assert(lock.kind === "granted");
  respond(HELD);
  await lock.release();
});
