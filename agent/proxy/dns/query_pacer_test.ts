import assert from "node:assert/strict";
import { MAX_QUERY_PACKETS } from "../../../runtime/network/egress/packet_rates.ts";
import { MAX_QUERY_BURST, MAX_QUERY_RATE, MAX_QUERY_WAIT_MS, QueryPacer } from "./query_pacer.ts";

Deno.test("rule 8: the queries of a container pass, then wait, then are dropped", () => {
  const pacer = new QueryPacer(), query = { cost: 1, nowMs: 0 };
  const waits = Array.from({ length: 10_000 }, () => pacer.admit("busy", query));
  assert.equal(waits.lastIndexOf(0), MAX_QUERY_BURST - 1);
  assert.equal(waits.indexOf(undefined), MAX_QUERY_BURST + MAX_QUERY_RATE * MAX_QUERY_WAIT_MS / 1_000);
  assert.equal(pacer.admit("neighbor", query), 0);
  assert.equal(pacer.admit("busy", { cost: 1, nowMs: MAX_QUERY_WAIT_MS + 1 }), 0);
});

Deno.test("a thousand clients that wait for their answers lose no query", () => {
  const pacer = new QueryPacer(), answeredMs = new Array<number>(1_000).fill(0);
  for (let sent = 1; sent <= 20_000; sent++) {
    const nowMs = answeredMs.shift()!, waitMs = pacer.admit("php", { cost: 1, nowMs });
    assert.ok(waitMs !== undefined);
    assert.ok(sent <= MAX_QUERY_PACKETS.burst + MAX_QUERY_PACKETS.perSecond * nowMs / 1_000);
    answeredMs.push(nowMs + waitMs);
  }
});
