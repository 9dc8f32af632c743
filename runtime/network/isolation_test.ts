import assert from "node:assert/strict";
import type { RunCommand } from "../lib/command.ts";
import { hasNameServerChains, nameServerChains } from "./egress/name_server.ts";
import { GroupCommit, Isolation } from "./isolation.ts";
import { parseSubnet } from "./subnet.ts";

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

Deno.test("queries stay with the name server of 0.4.0 until the new one listens", async () => {
  /** Returns whether queries are redirected after the first change of the table, and once the name server listens. */
  const redirections = async (table?: string) => {
    const run: RunCommand = ({ stdin }) => {
      if (typeof stdin === "string") table = stdin;
      const missing = { code: 1, stdout: "", stderr: "No such file or directory" };
      return Promise.resolve(table === undefined ? missing : { code: 0, stdout: table, stderr: "" });
    };
    const isolation = new Isolation({ subnet: parseSubnet("10.88.0.0/24"), run });
    await isolation.apply([]);
    const atFirst = hasNameServerChains(table!);
    await isolation.redirectQueries([]);
    return [atFirst, hasNameServerChains(table!)];
  };
  assert.deepEqual(await redirections("table inet old {}"), [false, true]);
  assert.deepEqual(await redirections(nameServerChains("10.88.0.1")), [true, true]);
  assert.deepEqual(await redirections(), [true, true]);
});
