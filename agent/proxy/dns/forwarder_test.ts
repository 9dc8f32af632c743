import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import { type Attempt, GRACE_MS, NEXT_SERVER_MS, nextStep, PATIENCE_MS, type Step } from "./attempts.ts";
import { Forwarder, MAX_SILENT_SERVERS, RESPONSE_MS } from "./forwarder.ts";

const QUERY = new Uint8Array([0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 2, 100, 98, 0, 0, 1, 0, 1]);
/** Responses, as far as their headers go. The two with records differ in their number. */
const FOUND = QUERY.with(7, 1), OTHER = QUERY.with(7, 2);
const SERVFAIL = QUERY.with(3, 2), UNKNOWN = QUERY.with(3, 3), REFUSED = QUERY.with(3, 5);

/** Starts a forwarder, and name servers at `hosts` that respond only when the test tells them to. Time stands still. */
function start(hosts = ["127.0.0.1", "127.0.0.2"]) {
  const stack = new DisposableStack(), closing = new AbortController(), port = freePort();
  const time = stack.use(new FakeTime());
  const servers = hosts.map((hostname) => {
    const socket = stack.adopt(Deno.listenDatagram({ transport: "udp", hostname, port }), (it) => it.close());
    /** Waits for the next query. Returns a function that responds to it. */
    return async () => {
      const [query, from] = await socket.receive();
      return (response: Uint8Array) => socket.send(response.with(0, query[0]).with(1, query[1]), from);
    };
  });
  stack.defer(() => closing.abort());
  const forwarder = new Forwarder({ signal: closing.signal, port });
  const ask = (servers = hosts) => forwarder.forward(QUERY, { servers, isTcp: false });
  return Object.assign(stack, { time, servers, ask });
}

Deno.test("a late response counts, and without any the query ends", async () => {
  using lab = start(["127.0.0.1"]);
  const late = lab.ask(), respond = await lab.servers[0]();
  await lab.time.tick(RESPONSE_MS - 1);
  await respond(FOUND);
  assert.deepEqual(await late, FOUND);
  assert.equal(await lab.time.run(lab.ask(), { stepMs: RESPONSE_MS }), undefined);
});

Deno.test("the next name server is asked if one refuses a query", async () => {
  using lab = start();
  for (const [second, expected] of [[FOUND, FOUND], [SERVFAIL, REFUSED]]) {
    const response = lab.ask();
    await (await lab.servers[0]())(REFUSED);
    await (await lab.servers[1]())(second);
    assert.deepEqual(await response, expected);
  }
});

Deno.test("a silent server delays one query, and is preferred again when it is back", async () => {
  using lab = start();
  const [first, second] = lab.servers;
  /** Resolves a name by the second server. Returns the function with which the first one would respond. */
  const bySecond = async (delayMs: number) => {
    const response = lab.ask(), respond = await first();
    await lab.time.tick(delayMs);
    await (await second())(OTHER);
    assert.deepEqual(await response, OTHER);
    return respond;
  };
  await bySecond(NEXT_SERVER_MS);
  await bySecond(0);
  await lab.time.tick(NEXT_SERVER_MS);
  await (await bySecond(0))(FOUND);
  // Then the second server gets the marker as its next query, and not the one before it.
  await until("its response is noticed", async () => {
    const response = lab.ask(), respond = await first(), marker = lab.ask(["127.0.0.2"]);
    await (await second())(OTHER);
    if (await Promise.race([marker.then(() => true), response.then(() => false)])) {
      await respond(FOUND);
      assert.deepEqual(await response, FOUND);
      return true;
    }
    await (await second())(OTHER);
  });
});

Deno.test("rule 8: the silence of the oldest name servers is forgotten", async () => {
  using lab = start();
  const [first, second] = lab.servers;
  void lab.ask(["127.0.0.1"]);
  await first();
  await lab.time.tick(NEXT_SERVER_MS);
  for (let i = 0; i < MAX_SILENT_SERVERS; i++) void lab.ask([`127.1.${i >> 8}.${i & 255}`]);
  void lab.ask();
  await first();
  const marker = lab.ask(["127.0.0.2"]);
  await (await second())(OTHER);
  assert.deepEqual(await marker, OTHER, "the query before it has not gone to the second server");
});

Deno.test("responses of a name server are accepted however its IPv6 address is written", async () => {
  using lab = start(["::1"]);
  const response = lab.ask(["0:0:0:0:0:0:0:1"]);
  await (await lab.servers[0]())(FOUND);
  assert.deepEqual(await response, FOUND);
});

Deno.test("a later server's denial waits for an earlier one that may know the name", () => {
  const pending = (silentSinceMs = 0): Attempt => ({ askedMs: 0, silentSinceMs, isPending: true });
  const ended = (response?: Attempt["response"]): Attempt => ({ ...pending(), isPending: false, response });
  const cases: [Attempt[], nowMs: number, Step][] = [
    [[pending(), ended(UNKNOWN)], NEXT_SERVER_MS, { type: "wait", untilMs: PATIENCE_MS }],
    [[pending(), ended(QUERY)], NEXT_SERVER_MS, { type: "wait", untilMs: PATIENCE_MS }],
    [[ended(FOUND), ended(UNKNOWN)], 3_000, { type: "end", response: FOUND }],
    [[pending(), ended(UNKNOWN)], PATIENCE_MS, { type: "end", response: UNKNOWN }],
    [[pending(-60_000), ended(UNKNOWN)], 1, { type: "wait", untilMs: GRACE_MS }],
    [[ended(SERVFAIL), ended(UNKNOWN)], 1, { type: "end", response: UNKNOWN }],
    [[ended(UNKNOWN), pending()], 1, { type: "end", response: UNKNOWN }],
    [[pending(), ended(REFUSED)], PATIENCE_MS, { type: "wait", untilMs: Infinity }],
  ];
  for (const [attempts, nowMs, step] of cases) {
    assert.deepEqual(nextStep(attempts, { servers: 2, nowMs }), step);
  }
});
