import assert from "node:assert/strict";
import { GroupCommit } from "./isolation.ts";

Deno.test("changes that arrive during a transaction are committed together", async () => {
  const transactions: string[] = [];
  const changes = new GroupCommit((script) => {
    transactions.push(script);
    return Promise.resolve();
  });
  await Promise.all(["a", "b", "c"].map((script) => changes.change(script)));
  await changes.change("d");
  assert.deepEqual(transactions, ["a", "bc", "d"]);
});

Deno.test("a change that fails does not affect the others of its transaction", async () => {
  const committed: string[] = [];
  const changes = new GroupCommit((script) => {
    if (script.includes("x")) return Promise.reject(new Error(`invalid: ${script}`));
    committed.push(script);
    return Promise.resolve();
  });
  const results = await Promise.allSettled(["a", "b", "x", "c"].map((script) => changes.change(script)));
  assert.deepEqual(results.map(({ status }) => status), ["fulfilled", "fulfilled", "rejected", "fulfilled"]);
  assert.match(String((results[2] as PromiseRejectedResult).reason), /invalid: x$/);
  assert.deepEqual(committed, ["a", "b", "c"]);
});
