import assert from "node:assert/strict";
import { Keyring } from "../codec/keyring.ts";
import { utf8 } from "../codec/text.ts";
import { Bench } from "../testing.ts";
import { SINGLE_NODE_QUEUE_DEPTH } from "./broadcasts.ts";
import { SerfError } from "./queries.ts";

const OLD_KEY = Uint8Array.from({ length: 32 }, (_, i) => i);

function cluster(names: readonly string[], options: Parameters<Bench["add"]>[2] = {}): Bench {
  const bench = new Bench();
  for (const [i, name] of names.entries()) {
    bench.add(name, 1000 + i, options);
    if (i > 0) assert.equal(bench.join(name, names[0]), undefined);
  }
  bench.advance(1000);
  return bench;
}

function status(bench: Bench, observer: string, name: string): string | undefined {
  return bench.cores.get(observer)!.members.get(name)?.snapshot().status;
}

function kinds(bench: Bench, name: string): string[] {
  return bench.events.get(name)!.map((event) => event.kind);
}

Deno.test("serf distinguishes members that left from failed ones", () => {
  const bench = cluster(["a", "b", "c"]);
  let left = false;
  bench.cores.get("b")!.leave(bench.nowMs, () => left = true);
  bench.advance(5_000);
  assert.ok(left);
  bench.cut("c");
  bench.advance(60_000);
  assert.deepEqual([status(bench, "a", "b"), status(bench, "a", "c")], ["left", "failed"]);
});

Deno.test("a forced leave changes a failed member to left, or prunes it", () => {
  const bench = cluster(["a", "b", "c", "d"]);
  bench.cut("c");
  bench.cut("d");
  bench.advance(90_000);
  bench.cores.get("a")!.forceLeave(bench.nowMs, "c", { prune: false }, () => {});
  bench.cores.get("a")!.forceLeave(bench.nowMs, "d", { prune: true }, () => {});
  bench.advance(5_000);
  assert.deepEqual([status(bench, "b", "c"), status(bench, "b", "d")], ["left", undefined]);
});

Deno.test("serf refutes a leave intent about a node that is not leaving", () => {
  const bench = cluster(["a", "b", "c"]);
  bench.cores.get("a")!.forceLeave(bench.nowMs, "b", { prune: false }, () => {});
  bench.advance(5_000);
  assert.equal(status(bench, "a", "b"), "alive");
});

Deno.test("serf delivers each event once to all members, even above the packet size", () => {
  const bench = cluster(["a", "b", "c", "d"], { serf: { userEventSizeLimit: 4_000 } });
  bench.cores.get("a")!.userEvent(bench.nowMs, "small", utf8("x"), { coalesce: false });
  bench.cores.get("b")!.userEvent(bench.nowMs, "large", new Uint8Array(3_000), { coalesce: false });
  bench.advance(30_000);
  for (const name of bench.cores.keys()) {
    const events = bench.events.get(name)!.flatMap((event) => event.kind === "user" ? [event.name] : []);
    assert.deepEqual(events.sort(), ["large", "small"], name);
  }
});

Deno.test("a lone node keeps few events, and a joining node receives the latest", () => {
  const bench = cluster(["a"]);
  for (let i = 0; i < 300; i++) {
    bench.cores.get("a")!.userEvent(bench.nowMs, `e${i}`, utf8("x"), { coalesce: false });
    bench.advance(1_000);
  }
  const { eventQueue, dropped } = bench.cores.get("a")!.sizes;
  assert.deepEqual([eventQueue, dropped], [SINGLE_NODE_QUEUE_DEPTH, 0]);
  bench.add("b", 1001);
  const to = bench.cores.get("a")!.memberlist.self.endpoint;
  bench.cores.get("b")!.join(
    bench.nowMs,
    to,
    { ignoreOld: false },
    (error) => assert.equal(error, undefined),
  );
  bench.advance(5_000);
  const heard = bench.events.get("b")!.flatMap((event) => event.kind === "user" ? [event.name] : []);
  assert.ok(heard.includes("e299"), `${heard.length} events were heard`);
});

Deno.test("serf refuses events and queries above their size limits", () => {
  const bench = cluster(["a"]);
  const [core] = bench.cores.values();
  const send = () => core.userEvent(0, "big", new Uint8Array(600), { coalesce: true });
  assert.throws(send, new SerfError('Cannot send event "big": 603 bytes exceed the limit of 512'));
  const ask = () => core.query(0, "big", new Uint8Array(1000), { handler: { onDone() {} } });
  assert.throws(ask, /Cannot send query "big": \d+ bytes exceed the limit of 1024/);
});

Deno.test("serf refuses a query with an invalid regular expression", () => {
  const bench = cluster(["a"]);
  const [core] = bench.cores.values();
  const filters = [{ kind: "tag" as const, tag: "zone", expr: "us-[" }];
  const ask = () => core.query(0, "ask", utf8("?"), { filters, handler: { onDone() {} } });
  assert.throws(
    ask,
    /^SerfError: Cannot send query "ask": tag "zone": "us-\[" is not a regular expression: /,
  );
  assert.equal(core.sizes.openQueries, 0);
});

Deno.test("matching members answer a query once before its deadline", () => {
  const bench = cluster(["a", "b", "c"]);
  const got: string[] = [];
  let done = false;
  bench.cores.get("a")!.query(bench.nowMs, "ask", utf8("?"), {
    filters: [{ kind: "tag", tag: "name", expr: "^[bc]$" }, { kind: "nodes", nodes: ["a", "b"] }],
    requestAck: true,
    timeoutMs: 2_000,
    handler: {
      onAck: (from) => got.push(`ack ${from}`),
      onResponse: (from, payload) => got.push(`${from} ${new TextDecoder().decode(payload)}`),
      onDone: () => done = true,
    },
  });
  bench.settle();
  assert.deepEqual(kinds(bench, "c").filter((kind) => kind === "query"), []);
  const query = bench.events.get("b")!.find((event) => event.kind === "query")!;
  assert.ok(query.kind === "query");
  bench.cores.get("b")!.respond(bench.nowMs, query, utf8("!"));
  assert.throws(() => bench.cores.get("b")!.respond(bench.nowMs, query, utf8("!")), SerfError);
  bench.settle();
  assert.deepEqual([got, done], [["ack b", "b !"], false]);
  bench.advance(2_001);
  assert.ok(done);
  assert.equal(bench.cores.get("a")!.sizes.openQueries, 0);
  assert.equal(bench.cores.get("b")!.sizes.unansweredQueries, 0);
});

Deno.test("a partition heals after both sides have removed each other's members", () => {
  const forgetful = { serf: { reconnectTimeoutMs: 60_000, tombstoneTimeoutMs: 60_000 } };
  const bench = cluster(["a", "b"], forgetful);
  bench.cut("b");
  bench.advance(30 * 3_600_000);
  assert.equal(status(bench, "a", "b"), undefined, "it is long forgotten");
  bench.cut("b", false);
  bench.advance(120_000);
  assert.deepEqual([status(bench, "a", "b"), status(bench, "b", "a")], ["alive", "alive"]);
});

Deno.test("clusters with different labels or keys do not merge", () => {
  const bench = new Bench();
  bench.add("a", 1000, { label: "blue" });
  bench.add("b", 1001, { label: "green" });
  bench.add("c", 1002, { keyring: new Keyring([OLD_KEY]) });
  bench.add("d", 1003, { label: "blue" });
  assert.match(bench.join("b", "a")!, /has the label of another cluster/);
  assert.match(bench.join("c", "a")!, /Cannot decode/);
  assert.equal(bench.join("d", "a"), undefined);
});

Deno.test("a direct message reaches only its receivers, and must fit into a packet", () => {
  const bench = cluster(["a", "b", "c"]), a = bench.cores.get("a")!;
  a.sendDirect(["b", "unknown"], utf8("hello"));
  bench.advance(5_000);
  const received = (name: string) => bench.events.get(name)!.filter(({ kind }) => kind === "direct");
  assert.deepEqual(["a", "b", "c"].map(received), [[], [{ kind: "direct", payload: utf8("hello") }], []]);
  assert.throws(() => a.sendDirect(["b"], new Uint8Array(a.packetMessageBytes)), SerfError);
});
