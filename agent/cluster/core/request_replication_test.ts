import assert from "node:assert/strict";
import { MAX_REPLICAS, MAX_REPLICATIONS, REPLICA_KEEP_MS, REPLICATION_RETRY_MS } from "./limits.ts";
import { Rendezvous } from "./rendezvous.ts";
import { spawnRequest } from "./testing.ts";
import { RequestReplicas, RequestReplication } from "./request_replication.ts";

Deno.test("rule 8: replicated requests are limited and removed with their workload", () => {
  const store = new RequestReplicas();
  const request = spawnRequest({ env: ["KEY=secret"] });
  for (let i = 0; i < MAX_REPLICAS; i++) assert.equal(store.keep(`w${i}`, "a", request), undefined);
  assert.match(store.keep("more", "a", request)!, /kept already/);
  assert.equal(store.keep("w0", "b", request), undefined);
  store.sweep(0, (id) => id === "w0");
  store.sweep(REPLICA_KEEP_MS - 1, (id) => id === "w0");
  assert.equal(store.size, MAX_REPLICAS);
  store.sweep(REPLICA_KEEP_MS, (id) => id === "w0");
  assert.deepEqual([store.size, store.get("w0")?.env], [1, ["KEY=secret"]]);
  const huge = spawnRequest({ env: ["X=".padEnd(1 << 20, "x")] });
  let refusal: string | undefined;
  for (let i = 0; i < 100 && refusal === undefined; i++) refusal = store.keep(`h${i}`, "a", huge);
  assert.match(refusal!, /bytes/);
});

Deno.test("requests are replicated to the first three candidates", () => {
  const replication = new RequestReplication();
  const incarnations = new Map([["a", 1n], ["b", 1n], ["c", 1n], ["d", 1n]]);
  const incarnationOf = (nodeId: string) => incarnations.get(nodeId);
  const plan = (nodes: string[]) =>
    replication.plan(["w"], {
      rankingOf: () => new Rendezvous(["self", ...nodes]),
      selfId: "self",
      nowMs: 0,
      incarnationOf,
    });
  const give = (nowMs: number) => {
    const to = replication.due(nowMs, incarnationOf).get("w") ?? [];
    for (const nodeId of to) replication.done("w", nodeId, { ok: true, nowMs });
    return to;
  };
  plan(["a", "b", "c", "d"]);
  const first = give(0);
  assert.equal(first.length, 3);
  assert.deepEqual(give(1), []);
  incarnations.set(first[0], 2n);
  plan(["a", "b", "c", "d"]);
  assert.deepEqual(give(2), [first[0]]);
  const fourth = ["a", "b", "c", "d"].find((nodeId) => !first.includes(nodeId))!;
  plan(["a", "b", "c", "d"].filter((nodeId) => nodeId !== first[1]));
  assert.deepEqual(give(3), [fourth]);
  replication.plan([], { rankingOf: () => new Rendezvous([]), selfId: "self", nowMs: 0, incarnationOf });
  assert.equal(replication.size, 0);
});

Deno.test("failed replications are retried with limited concurrency", () => {
  const replication = new RequestReplication();
  const ids = Array.from({ length: 40 }, (_, i) => `w${i}`);
  const options = {
    rankingOf: () => new Rendezvous(["self", "a"]),
    selfId: "self",
    nowMs: 0,
    incarnationOf: () => 1n,
  };
  replication.plan(ids, options);
  const due = replication.due(0, () => 1n);
  assert.equal(due.size, MAX_REPLICATIONS);
  assert.equal(replication.due(1, () => 1n).size, 0);
  for (const id of due.keys()) replication.done(id, "a", { ok: id !== "w0", nowMs: 10 });
  assert.equal(replication.due(11, () => 1n).size, 40 - MAX_REPLICATIONS);
  assert.deepEqual([...replication.due(10 + REPLICATION_RETRY_MS, () => 1n).keys()][0], "w0");
});
