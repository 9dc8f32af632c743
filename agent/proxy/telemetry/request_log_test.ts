import assert from "node:assert/strict";
import { parseRequestLog } from "../process/reports.ts";
import { MAX_MESSAGE_BYTES } from "../rpc/socket_transport.ts";
import { requestEntry } from "../testing/request_entry.ts";
import { MAX_KEPT_REQUESTS, MAX_PENDING_REQUESTS, ownerOf, RequestLog } from "./request_log.ts";
import { MAX_ENTRY_CHARS } from "./request_tally.ts";

function sizes(log: RequestLog): Record<string, number> {
  const groups = Map.groupBy(log.list(), (entry) => `${ownerOf(entry)} ${entry.kind}`);
  return Object.fromEntries(groups.entries().map(([key, { length }]) => [key, length]));
}

Deno.test("rule 8: an application's failures displace only its own older failures", () => {
  const log = new RequestLog();
  log.add(requestEntry({ service: "blog/web" }));
  log.add(requestEntry({ kind: "slow" }));
  for (let atMs = 1; atMs <= 2 * MAX_PENDING_REQUESTS; atMs++) {
    log.add(requestEntry({ service: `shop/web${atMs % 50}`, atMs }));
  }
  assert.deepEqual(sizes(log), { "blog failed": 1, "shop slow": 1, "shop failed": MAX_KEPT_REQUESTS });
  assert.equal(log.list().at(-MAX_KEPT_REQUESTS)!.atMs, 2 * MAX_PENDING_REQUESTS - MAX_KEPT_REQUESTS + 1);
});

Deno.test("rule 8: in a full request log, the application with the most entries loses its oldest", () => {
  const log = new RequestLog(10);
  const add = (service: string, count: number) => {
    for (let i = 0; i < count; i++) log.add(requestEntry({ service }));
  };
  add("a/web", 8);
  add("b/web", 2);
  add("c/web", 100);
  assert.deepEqual(sizes(log), { "a failed": 4, "b failed": 2, "c failed": 4 });
  log.retain((entry) => ownerOf(entry) !== "a");
  add("c/web", 100);
  assert.deepEqual(sizes(log), { "b failed": 2, "c failed": 8 });
  for (let i = 0; i < 100; i++) add(`one${i}`, 1);
  assert.equal(log.take().length, 10);
  add("a/web", 10);
  assert.deepEqual(sizes(log), { "a failed": 10 });
});

Deno.test("the pending entries fit into one message, and the agent accepts only well-formed ones", () => {
  const text = '"'.repeat(MAX_ENTRY_CHARS);
  const entry = requestEntry({ id: text, method: text, host: text, path: text, cause: text, service: text });
  assert(JSON.stringify(entry).length * MAX_PENDING_REQUESTS < MAX_MESSAGE_BYTES);
  assert.deepEqual(parseRequestLog([entry]), [entry]);
  for (const wrong of [{ kind: "other" }, { status: "502" }, { atMs: -1 }, { path: undefined }]) {
    assert.throws(() => parseRequestLog([{ ...entry, ...wrong }]), /malformed/);
  }
});
