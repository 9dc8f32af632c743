import assert from "node:assert/strict";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { cannot, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { type AskNode, Claims, MAX_CLAIM_WAIT_MS } from "./claims.ts";

const signal = new AbortController().signal;

function claimsOf(ready: Record<string, number>): Claims {
  return new Claims({
    live: () => ["self", "a", "b", "c"],
    readyByNode: () => new Map(Object.entries(ready)),
  });
}

/** Returns the questions of a claim that each node refuses with a code, and the code of the claim's error. */
async function refused(
  ready: Record<string, number>,
  codes: Record<string, RuntimeErrorCode>,
): Promise<string[]> {
  const asked: string[] = [];
  const ask: AskNode = (nodeId, { waits }) => {
    asked.push(`${waits ? "wait" : "take"} ${nodeId}`);
    return Promise.reject(cannot("claim", codes[nodeId] ?? "unavailable", nodeId));
  };
  const code = await claimsOf(ready).claim("box", { ask, signal }).catch(({ code }) => code);
  return [...asked, code];
}

Deno.test("a claim takes a ready member before it waits, and asks nodes without members last", async () => {
  assert.deepEqual(
    await refused({ a: 1, b: 0, c: 3 }, {}),
    ["take c", "take a", "wait a", "wait b", "wait c", "wait self", "unavailable"],
  );
});

Deno.test("a claim is exhausted only after all nodes were asked, and a denial ends it at once", async () => {
  assert.deepEqual(await refused({}, { b: "exhausted" }), [
    "wait self",
    "wait a",
    "wait b",
    "wait c",
    "exhausted",
  ]);
  assert.deepEqual(await refused({}, { self: "denied" }), ["wait self", "denied"]);
});

Deno.test("a claim goes on after an outdated count and after a lost response", async () => {
  const ask: AskNode = (nodeId, { waits }) =>
    nodeId === "a"
      ? Promise.reject(cannot("claim", "timeout", "no response"))
      : Promise.resolve(waits ? nodeId : "");
  assert.equal(await claimsOf({ a: 2, b: 1 }).claim("box", { ask, signal }), "b");
});

Deno.test("waiting claims spread over the nodes, and time out", async () => {
  using time = new FakeTime();
  const claims = claimsOf({ self: 0, a: 0, b: 0 });
  const asked: string[] = [];
  const ask: AskNode = (nodeId, { signal }) => {
    asked.push(nodeId);
    return untilAborted(new Promise(() => {}), signal);
  };
  const codes = Array.from(
    { length: 6 },
    () => claims.claim("box", { ask, signal }).catch(({ code }) => code),
  );
  await time.tick(MAX_CLAIM_WAIT_MS);
  assert.deepEqual(await Promise.all(codes), Array(6).fill("timeout"));
  assert.deepEqual(asked, ["self", "a", "b", "self", "a", "b"]);
});
