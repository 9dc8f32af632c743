import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { MAX_LOCKS, RELEASED_LOCK_MS } from "../core/limits.ts";
import { type LockAnswer, type LockRequest, Locks, type LocksOptions, LockTable } from "./locks.ts";

const HELD = { granted: false, holder: "other", nodeId: "" };

/** Takes a lock on node "self", the second lock manager. `respond` sends the first lock manager's response. */
function take() {
  const response = Promise.withResolvers<typeof HELD>();
  const lock = (_request: unknown, { signal }: { signal: AbortSignal }) => {
    signal.addEventListener("abort", () => response.reject(signal.reason));
    return response.promise;
  };
  const locks = new Locks(fake<LocksOptions>({
    nodeId: "self",
    core: { lockManagers: () => ["first", "self"] },
    network: { peer: () => ({ lock }) },
  }));
  return { taken: locks.take("name/web", "mine"), respond: response.resolve };
}

Deno.test("a stalled node waits for the response of its lock manager", async () => {
  using time = new FakeTime();
  const { taken, respond } = take();
  await time.stall(5_000);
  respond(HELD);
  assert.deepEqual(await taken, { kind: "held", holder: "other" });
});

Deno.test("the next lock manager is asked if the first one does not respond for 2 s", async () => {
  using time = new FakeTime();
  const { taken, respond } = take();
  while (time.nowMs < 2_000) await time.tick(100);
  const lock = await taken;
  assert(lock.kind === "granted");
  respond(HELD);
  await lock.release();
});

const LEASE_MS = 1_000;
const FREE: LockAnswer = { granted: true, holder: "", nodeId: "" };

function request(token: string, fields: Partial<LockRequest> = {}): LockRequest {
  return { key: "name/web", token, holder: `of ${token}`, leaseMs: LEASE_MS, nodeId: "", ...fields };
}

Deno.test("rule 6f: a key has at most one lock until it is released or expires", () => {
  const ledger = new LockTable();
  assert.deepEqual(ledger.handle(0, request("a")), FREE);
  assert.deepEqual(ledger.handle(1, request("b")), { granted: false, holder: "of a", nodeId: "" });
  assert.deepEqual(ledger.handle(1, request("b", { key: "name/db" })), FREE);
  assert.deepEqual(ledger.handle(LEASE_MS - 1, request("a")), FREE, "it is renewed");
  assert.equal(ledger.handle(LEASE_MS, request("b")).granted, false);
  assert.equal(ledger.handle(2 * LEASE_MS, request("b")).granted, true, "it has lapsed");
  assert.equal(ledger.handle(2 * LEASE_MS, request("a", { leaseMs: 0 })).granted, false, "another has it");
  ledger.handle(2 * LEASE_MS, request("b", { leaseMs: 0 }));
  assert.deepEqual(ledger.handle(2 * LEASE_MS, request("a")), FREE);
});

Deno.test("the next lock holder learns which node the last one changed", () => {
  const ledger = new LockTable();
  ledger.handle(0, request("a"));
  ledger.handle(0, request("a", { leaseMs: 0, nodeId: "n3" }));
  assert.deepEqual(ledger.handle(1, request("b")), { granted: true, holder: "", nodeId: "n3" });
  ledger.handle(2, request("b", { leaseMs: 0 }));
  assert.equal(ledger.handle(3, request("c", { leaseMs: 0 })).nodeId, "n3", "b changed nothing");
  assert.deepEqual(ledger.handle(3 + RELEASED_LOCK_MS, request("d")), FREE);
});

Deno.test("rule 8: the number of locks is limited; the oldest is evicted", () => {
  const ledger = new LockTable();
  for (let i = 0; i <= MAX_LOCKS; i++) {
    ledger.handle(0, request("a", { key: `name/${i}` }));
    // The entry of a released lock, which only remembers a node, is evicted first.
    if (i === 5) ledger.handle(0, request("a", { key: "name/5", leaseMs: 0, nodeId: "n3" }));
  }
  assert.equal(ledger.size, MAX_LOCKS);
  assert.equal(ledger.handle(0, request("b", { key: "name/0" })).granted, false);
  ledger.handle(0, request("b", { key: "name/more" }));
  assert.equal(ledger.size, MAX_LOCKS);
  assert.equal(ledger.handle(0, request("b", { key: "name/0" })).granted, true);
});
