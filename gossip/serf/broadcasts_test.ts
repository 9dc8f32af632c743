import assert from "node:assert/strict";
import { SerfType } from "../codec/serf_messages.ts";
import { NO_BYTES } from "../codec/text.ts";
import { MessageType } from "../codec/types.ts";
import { BACKLOG } from "../memberlist/gossip.ts";
import { Bench } from "../testing.ts";
import { MAX_SENT_TO_ALL, MIN_SENT_TO_ALL } from "./broadcasts.ts";
import { CLOCK_SYNC_INTERVAL } from "./queries.ts";

/** Returns a quiet cluster, and functions that count the transmitted events and queries, and the members that have got one. */
function cluster(size: number) {
  const bench = new Bench();
  const cores = Array.from(
    { length: size },
    (_, i) => bench.add(`n${i}`, 1_000 + i, { serf: { sentToAll: ["state"] } }),
  );
  for (let i = 1; i < size; i++) bench.join(`n${i}`, "n0");
  bench.advance(20_000);
  let copies = 0;
  const types: number[] = [SerfType.userEvent, SerfType.query];
  bench.onPacket = (_from, _to, messages) => {
    copies += messages.filter(([outer, inner]) => outer === MessageType.user && types.includes(inner)).length;
  };
  return {
    bench,
    cores,
    copies: () => copies,
    receivers: (name: string) =>
      [...bench.events].filter(([, events]) => events.some((each) => "name" in each && each.name === name))
        .map(([member]) => member),
    send(name: string) {
      cores[0].userEvent(bench.nowMs, name, NO_BYTES, { coalesce: false });
      bench.settle();
      bench.advance(1);
    },
  };
}

Deno.test("an event that is sent to all reaches each member in one packet", () => {
  const { send, copies, receivers } = cluster(20);
  send("state");
  assert.deepEqual([receivers("state").length, copies()], [20, 19]);
  send("other");
  assert.ok(copies() > 19 + 3 * 20, `${copies()} copies`);
});

Deno.test("gossip brings such an event to a member whose packet was lost", () => {
  const { bench, send, receivers } = cluster(20);
  bench.deafen("n7");
  send("state");
  assert.equal(receivers("state").length, 19);
  bench.deafen("n7", false);
  bench.advance(2_000);
  assert.equal(receivers("state").length, 20);
});

Deno.test("very small and large clusters forward such an event like any other", () => {
  for (const size of [MIN_SENT_TO_ALL - 1, MAX_SENT_TO_ALL + 1]) {
    const { send, copies } = cluster(size);
    send("state");
    assert.ok(copies() > 3 * size, `${copies()} copies among ${size}`);
  }
});

Deno.test("a direct query reaches only the named members, but keeps all clocks close", () => {
  const { bench, cores, copies, receivers } = cluster(20);
  const ask = () => {
    const filters = [{ kind: "nodes" as const, nodes: ["n1", "n2"] }];
    cores[0].query(bench.nowMs, "offer", NO_BYTES, { filters, isDirect: true, handler: { onDone() {} } });
    bench.settle();
    bench.advance(1);
  };
  ask();
  bench.advance(2_000);
  assert.deepEqual([receivers("offer"), copies()], [["n1", "n2"], 2]);
  for (let i = 0; i < 3 * CLOCK_SYNC_INTERVAL; i++) ask();
  bench.advance(2_000);
  const times = cores.map(({ queries }) => queries.log.clock.time);
  assert.ok(Math.max(...times) - Math.min(...times) <= CLOCK_SYNC_INTERVAL, `${times}`);
});

Deno.test("a restarted member answers those whose clocks direct queries have left behind", () => {
  const { bench, cores, receivers } = cluster(8);
  const ask = (from: number, name: string, to: string) => {
    const filters = [{ kind: "nodes" as const, nodes: [to] }];
    cores[from].query(bench.nowMs, name, NO_BYTES, { filters, isDirect: true, handler: { onDone() {} } });
    bench.settle();
  };
  for (let i = 0; i < 10; i++) ask(0, "offer", "n1");
  cores[0].resume({ member: 0, event: 0, query: cores[0].queries.log.clock.time });
  bench.join("n0", "n1");
  bench.advance(100);
  ask(5, "later", "n0");
  assert.deepEqual(receivers("later"), ["n0"]);
});

Deno.test("two members keep up with ten large events a second", () => {
  const { bench, cores } = cluster(2);
  for (let i = 0; i < 600; i++) {
    cores[0].userEvent(bench.nowMs, "state", new Uint8Array(450), { coalesce: false });
    bench.settle();
    bench.advance(100);
  }
  for (const { sizes } of cores) assert.ok(sizes.eventQueue < 2 * BACKLOG, `${sizes.eventQueue} are queued`);
});
