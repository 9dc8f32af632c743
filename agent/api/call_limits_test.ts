import assert from "node:assert/strict";
import {
  CallLimits,
  MAX_CALL_BURST,
  MAX_CALL_RATE,
  MAX_OPEN_CALLS,
  MAX_RECORDED_BURST,
  MAX_RECORDED_RATE,
  RESERVED_FOR_CHANGES,
} from "./call_limits.ts";
import { OpenCalls } from "./open_calls.ts";
import { LOCAL } from "../rpc/principal.ts";

const TRIES = 5_000;
const CHANGE = { recorded: { fields: [] } };
const ENTRY = { from: "127.0.0.1", call: "ClusterService/Stop", result: "ok" };

Deno.test("rule 8: the calls of each token are limited in rate and number", () => {
  let nowMs = 0;
  const open = new OpenCalls();
  const limits = new CallLimits(open, () => nowMs);
  const admitted = (name: string, isRecorded: boolean, length = TRIES) =>
    Array.from({ length }, () => {
      const refusal = limits.admit({ name, role: "admin" }, isRecorded ? CHANGE : {});
      if (isRecorded) limits.countEntry({ ...ENTRY, who: name, result: refusal ? "rate_limited" : "ok" });
      return refusal;
    }).filter((refusal) => refusal === undefined).length;
  assert.deepEqual([admitted("ann", false), admitted("bob", true)], [MAX_CALL_BURST, MAX_RECORDED_BURST]);
  nowMs += 3_000;
  assert.deepEqual(
    [admitted("ann", false), admitted("bob", true, 10)],
    [3 * MAX_CALL_RATE, 3 * MAX_RECORDED_RATE],
  );
  assert.equal(admitted("bob", false, 10), 10, "it can still read");
  assert.equal(admitted(LOCAL.name, true), TRIES);
  nowMs += 86_400_000;
  assert.equal(admitted("bob", true), MAX_RECORDED_BURST);

  using calls = new DisposableStack();
  for (let i = 1; i < MAX_OPEN_CALLS; i++) calls.use(open.hold("eve", () => true));
  assert.equal(admitted("eve", false, 1), 1);
  calls.use(open.hold("eve", () => true));
  assert.deepEqual([admitted("eve", false, 1), admitted("ann", false, 1)], [0, 1]);
  calls.dispose();
  assert.equal(admitted("eve", false, 1), 1);
});

Deno.test("a token whose commands have reached the limit learns when to retry, and can still make changes", () => {
  let nowMs = 0;
  const limits = new CallLimits(new OpenCalls(), () => nowMs);
  const ann = { name: "ann", role: "operate" } as const;
  const command = () => limits.admit(ann, { ...CHANGE, entersWorkload: true });
  for (let i = 0; i < MAX_RECORDED_BURST - RESERVED_FOR_CHANGES + 4; i++) {
    limits.countEntry({ ...ENTRY, who: "ann" });
    limits.countEntry({ ...ENTRY, who: "ann", via: "a-node" });
  }
  assert.deepEqual([command()?.retryAfterSeconds, limits.admit(ann, CHANGE)], [5, undefined]);
  nowMs += 5_000;
  assert.equal(command(), undefined);
});
