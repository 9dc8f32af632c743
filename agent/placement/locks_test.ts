import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { type ClaimParts, Claims } from "./locks.ts";

const HELD = { granted: false, holder: "other", nodeId: "" };

/** Takes a claim on node "self", which is the second arbiter. `respond` sends the response of the first arbiter. */
function take() {
  const response = Promise.withResolvers<typeof HELD>();
  const claim = (_request: unknown, { signal }: { signal: AbortSignal }) => {
    signal.addEventListener("abort", () => response.reject(signal.reason));
    return response.promise;
  };
  const claims = new Claims({
    nodeId: "self",
    core: { arbiters: () => ["first", "self"] },
    network: { peer: () => ({ claim }) },
  } as unknown as ClaimParts);
  return { taken: claims.take("name/web", "mine"), respond: response.resolve };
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
  const claim = await taken;
  assert(claim.kind === "granted");
  respond(HELD);
  await claim.release();
});
