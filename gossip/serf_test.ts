import assert from "node:assert/strict";
import { FakeTime } from "../tests/support/fake_time.ts";
import { freePort } from "../tests/support/free_port.ts";
import {
  createSerf,
  type ProbeOutcome,
  type Serf,
  SerfError,
  type SerfEvent,
  type SerfOptions,
} from "./mod.ts";
import { DEFAULT_SERF_CONFIG } from "./serf/config.ts";

const LOOPBACK = { host: "127.0.0.1", port: 0 };
/** Steps of the fake clock in which a response arrives long before the timeout of its query. */
const STEPS = { stepMs: 10 };

function member(name: string, options: Partial<SerfOptions> = {}): Promise<Serf> {
  return createSerf({ name, bind: LOOPBACK, profile: "lan", ...options });
}

function at(serf: Serf): string {
  return `127.0.0.1:${serf.local.port}`;
}

/** Resolves with the first event of a kind. */
function next<K extends SerfEvent["kind"]>(serf: Serf, kind: K): Promise<Extract<SerfEvent, { kind: K }>> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error("it did not happen within 60 s")), 60_000);
    const stop = serf.listen((event) => {
      if (event.kind !== kind) return;
      clearTimeout(timer);
      stop();
      resolve(event as Extract<SerfEvent, { kind: K }>);
    });
  });
}

Deno.test("leave ends at its timeout without responses, and is idempotent", async () => {
  await using a = await member("a");
  const b = await member("b");
  await b.join([at(a)]);
  await b[Symbol.asyncDispose]();
  const first = a.leave({ timeoutMs: 50 });
  assert.equal(a.leave(), first);
  await first;
});

Deno.test("stopping a node ends its pending leaves and join retries", async () => {
  const a = await member("a");
  await using b = await member("b");
  await a.join([at(b)]);
  const force = a.forceLeave("nobody");
  const leave = a.leave();
  const retry = a.retryJoin(["127.0.0.1:1"]);
  const refused = assert.rejects(() => retry, new SerfError("Cannot use gossip: this node is stopping"));
  await a[Symbol.asyncDispose]();
  await Promise.all([force, leave, refused]);
  await a.leave();
});

Deno.test("a retried join succeeds once a member is running", async () => {
  await using a = await member("a");
  const port = freePort();
  const joining = a.retryJoin([`localhost:${port}`, at(a)], { firstPauseMs: 20, longestPauseMs: 40 });
  await using _late = await member("b", { bind: { host: "127.0.0.1", port } });
  assert.equal(await joining, 1);
  assert.equal(a.isAlive("b"), true);
});

Deno.test("changed tags arrive as a member update", async () => {
  await using a = await member("a");
  await using b = await member("b", { tags: { role: "db" } });
  await b.join([at(a)]);
  const update = next(a, "member-update");
  b.setTags({ role: "db", dc: "east" });
  const { members: [changed] } = await update;
  assert.deepEqual([changed.name, [...changed.tags]], ["b", [["role", "db"], ["dc", "east"]]]);
  assert.throws(() => b.setTags({ big: "x".repeat(600) }), RangeError);
});

Deno.test("reachability lists responsive and unresponsive members", async () => {
  using time = new FakeTime();
  // Prevents the detection of the stopped node.
  const timing = { probeIntervalMs: 3_600_000 };
  await using a = await member("a", { timing });
  await using b = await member("b", { timing });
  const c = await member("c", { timing });
  await b.join([at(a)]);
  await c.join([at(a)]);
  const all = await time.run(a.reachability({ timeoutMs: 3_600_000 }), STEPS);
  assert.deepEqual([all.members, all.acks.sort(), all.missing], [3, ["a", "b", "c"], []], "it ends early");
  await c[Symbol.asyncDispose]();
  const result = await time.run(a.reachability({ timeoutMs: 300 }), STEPS);
  assert.deepEqual([result.acks.sort(), result.missing], [["a", "b"], ["c"]]);
  assert.deepEqual([a.isAlive("c"), a.isAlive("nobody"), a.aliveCount], [true, false, 3]);
});

Deno.test("events, queries and responses may nearly fill their limits, but not exceed them", async () => {
  using time = new FakeTime();
  await using a = await member("a", { serf: { userEventSizeLimit: 2_048 } });
  a.userEvent("deploy", new Uint8Array(2_000));
  assert.throws(() => a.userEvent("deploy", new Uint8Array(2_016)), SerfError);
  const filters = [{ kind: "nodes" as const, nodes: ["a", "b"] }];
  const ask = (bytes: number) => a.query("ask", { payload: new Uint8Array(bytes), filters, timeoutMs: 1 });
  await time.run(ask(876), STEPS);
  assert.throws(() => ask(908), SerfError);
  a.listen((event) => event.kind === "query" && a.respond(event, new Uint8Array(968)));
  const { responses } = await time.run(a.query("ask", { timeoutMs: 300 }), STEPS);
  assert.equal(responses[0].payload.length, 968);
});

Deno.test("probe outcomes report round-trip times and failures", async () => {
  const timing = { probeIntervalMs: 100, probeTimeoutMs: 40 };
  await using a = await member("a", { timing });
  const b = await member("b");
  await b.join([at(a)]);
  const outcomes: ProbeOutcome[] = [];
  const told = (via: ProbeOutcome["via"]) =>
    new Promise<void>((resolve) => {
      const stop = a.listenProbes((outcome) => {
        outcomes.push(outcome);
        if (outcome.via !== via) return;
        stop();
        resolve();
      });
    });
  await told("direct");
  const direct = outcomes.at(-1)!;
  assert.ok(direct.node === "b" && direct.rttMs !== undefined && direct.rttMs >= 0);
  const failed = told("failed");
  await b[Symbol.asyncDispose]();
  await failed;
  assert.equal(outcomes.at(-1)!.rttMs, undefined);
  assert.equal(a.core.reportProbes, false, "nobody listens any more");
});

Deno.test("key operations emit events and list members without a response", async () => {
  using time = new FakeTime();
  const [old, fresh] = [1, 2].map((fill) => new Uint8Array(32).fill(fill));
  await using a = await member("a", { keys: [old] });
  const b = await member("b", { keys: [old] });
  await using plain = await member("plain");
  assert.equal(plain.keys(), undefined);
  await b.join([at(a)]);
  const changed = next(b, "keyring");
  assert.ok((await time.run(a.installKey(fresh, { timeoutMs: 60_000 }), STEPS)).ok);
  assert.deepEqual((await changed).keys, [old, fresh]);
  assert.ok((await time.run(a.useKey(fresh, { timeoutMs: 60_000 }), STEPS)).ok);
  assert.deepEqual(b.keys(), [fresh, old]);
  await b[Symbol.asyncDispose]();
  const result = await time.run(a.removeKey(old, { timeoutMs: 300 }), STEPS);
  assert.deepEqual([result.ok, result.answers, result.missing, result.errors.size], [false, 1, ["b"], 0]);
});

Deno.test("queue depth counts queued messages and returns to zero", async () => {
  using time = new FakeTime();
  await using a = await member("a", { eager: false, timing: { gossipIntervalMs: 20 } });
  await using b = await member("b");
  await b.join([at(a)]);
  a.userEvent("one");
  a.setTags({ a: "b" });
  const { membership, events, total } = a.queueDepth;
  assert.ok(membership >= 1 && events === 1 && total >= 2);
  for (const end = performance.now() + 60_000; a.queueDepth.total > 0;) {
    assert.ok(performance.now() < end, "the queues do not drain");
    await time.tick(20);
  }
});

Deno.test("only messages that do not fit into the queue count as dropped", async () => {
  await using a = await member("a", { eager: false });
  await using b = await member("b");
  await b.join([at(a)]);
  const sendEvents = (count: number) => Array.from({ length: count }, (_, n) => a.userEvent(`e${n}`));
  sendEvents(DEFAULT_SERF_CONFIG.maxQueueDepth);
  assert.equal(a.droppedBroadcasts, 0);
  sendEvents(5);
  assert.equal(a.droppedBroadcasts, 5);
});
