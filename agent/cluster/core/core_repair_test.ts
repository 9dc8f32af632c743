import assert from "node:assert/strict";
import { fromBinary } from "@bufbuild/protobuf";
import { NodeStateResponseSchema, Rank } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterCore } from "./cluster_core.ts";
import { HEARTBEAT_MS, QUORUM_REGAINED_MS, TAKEOVER_MS } from "./limits.ts";
import { encodeFragments } from "./broadcast/upstream_states.ts";
import { GOSSIP } from "./tags.ts";
import { Bench, core, local, member, spawnRequest, START_MS, workload } from "./testing.ts";

/** Lets a failed node that was removed from the membership return after three days. */
function returnAfterDays(bench: Bench, id: string): void {
  bench.nowMs += 3 * 24 * 3_600_000;
  bench.advance(60_000);
  bench.cut.delete(id);
  bench.members.set(id, member(id));
  bench.shareMembers();
  bench.advance(60_000);
}

Deno.test("rule 3e: a tombstone outlives its node and reaches nodes that were absent", () => {
  const bench = new Bench();
  const [a, b] = ["a", "b", "c", "d"].map((id) => bench.add(id));
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.advance(1_000);
  bench.cut.add("a");
  bench.setStatus("a", "failed");
  bench.feed("b", b.tombstone(bench.nowMs, { id: "aaaaaaaaaaaa", generation: 1n }));
  bench.advance(5_000);
  bench.cut.add("b");
  bench.setStatus("b", "failed");
  bench.advance(5_000);
  bench.cut.delete("a");
  bench.setStatus("a", "alive");
  bench.advance(60_000);
  assert.ok(bench.seen("a", "end-stopped").length > 0);
});

Deno.test("rule 3e: a tombstone applies to every generation", () => {
  const bench = new Bench();
  const [a, b] = ["a", "b"].map((id) => bench.add(id));
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa", { generation: 9n })])));
  bench.feed("b", b.tombstone(bench.nowMs, { id: "aaaaaaaaaaaa", generation: 1n }));
  bench.advance(1_000);
  assert.deepEqual(bench.seen("a", "end-stopped").map(({ id, generation }) => [id, generation]), [
    ["aaaaaaaaaaaa", 9n],
  ]);
  assert.equal(bench.cores.get("a")!.isStopped("aaaaaaaaaaaa"), true);
});

Deno.test("rule 3e: a stopped workload stays stopped when its node returns", () => {
  const bench = new Bench();
  const [a, b, c] = ["a", "b", "c"].map((id) => bench.add(id));
  const named = (id: string) => workload(id, { sourceRequest: spawnRequest({ name: "web" }) });
  const [old, next] = ["aaaaaaaaaaaa", "bbbbbbbbbbbb"];
  bench.feed("a", a.localChanged(bench.nowMs, local([named(old)])));
  bench.advance(1_000);
  bench.cut.add("a");
  bench.setStatus("a", "failed");
  bench.feed("b", b.tombstone(bench.nowMs, { id: old, generation: 1n }));
  bench.feed("c", c.localChanged(bench.nowMs, local([named(next)])));
  bench.advance(1_000);
  bench.cut.delete("a");
  bench.setStatus("a", "alive");
  const isRight = (each: ClusterCore) => {
    assert.deepEqual(each.list().map(({ workload }) => workload.id), [next]);
    assert.deepEqual(each.routes().map((route) => route.id), [next]);
    const found = each.find("web");
    assert.equal(found.kind === "found" && found.id, next);
    assert.equal(each.find(old).kind, "none");
    assert.equal(each.nodes().find((node) => node.id === "a")!.workloads, 0);
  };
  // The stopped instance on node a is still running.
  for (const each of [b, c]) isRight(each);
  // Node d learns the tombstone from c, which did not perform the stop.
  bench.feed("b", b.tombstone(bench.nowMs, { id: "cccccccccccc", generation: 1n }));
  const d = core("d");
  d.members(bench.nowMs, [...bench.members.values(), member("d")]);
  for (const update of c.updates()) d.learned(bench.nowMs, update, "c");
  isRight(d);
});

Deno.test("tombstones survive a restart of the agent", () => {
  const before = core("a");
  before.tombstone(START_MS, { id: "aaaaaaaaaaaa", generation: 1n });
  const again = core("a", { incarnation: 2_000n, tombstones: before.tombstones() });
  assert.deepEqual(again.ownUpdate().state!.tombstones.map(({ id }) => id), ["aaaaaaaaaaaa"]);
  assert.throws(() => core("a", { tombstones: "damaged" }), /Cannot read the tombstones/);
});

Deno.test("other nodes keep the routes to a restarted agent's workloads", () => {
  const bench = new Bench();
  const [a] = ["a", "b"].map((id) => bench.add(id));
  const all = Array.from({ length: 40 }, (_, i) => workload(`a${i}`.padEnd(12, "0")));
  bench.feed("a", a.localChanged(bench.nowMs, local(all)));
  bench.feed("a", a.tombstone(bench.nowMs, { id: "bbbbbbbbbbbb", generation: 1n }));
  bench.advance(10_000);
  bench.log.length = 0;
  // The members are known before the adopted workloads are published.
  const again = bench.add("a", { incarnation: 2_000n, tombstones: a.tombstones() });
  bench.feed("a", again.localChanged(bench.nowMs, local(all)));
  bench.advance(10_000);
  assert.equal(bench.cores.get("b")!.root("a")!.incarnation, 2_000n);
  assert.deepEqual(bench.seen("b", "routes"), []);
});

/** Simulates five nodes that need a majority for rescheduling; the given ones fail one after the other. */
function failing(...failed: string[]) {
  const bench = new Bench();
  for (const id of ["a", "b", "c", "d", "e"]) bench.add(id, { respawnQuorum: "majority" });
  bench.feed("a", bench.cores.get("a")!.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.advance(1_000);
  for (const id of failed) bench.cut.add(id);
  for (const id of failed) {
    bench.setStatus(id, "failed");
    bench.advance(3_000);
  }
  const started = () => bench.log.filter(({ effect }) => effect.kind === "reschedule").length;
  return { bench, started };
}

Deno.test("rule 4d: a minority never reschedules", () => {
  const { bench, started } = failing("a", "b", "c");
  assert.equal(started(), 0);
  bench.advance(120_000);
  assert.equal(started(), 0);
});

Deno.test("rule 4d: one node of a majority reschedules once most members were heard", () => {
  const { bench, started } = failing("a", "b");
  for (let waitedMs = 0; started() === 0; waitedMs += 500) {
    assert(waitedMs < HEARTBEAT_MS, "within a heartbeat");
    bench.advance(500);
  }
  assert.equal(started(), 1);
});

Deno.test("rule 4d: a side that regains a majority waits for other returning members", () => {
  for (const isBack of [true, false]) {
    const { bench } = failing("a", "b", "c");
    // c itself never learned that it was in a minority.
    const started = () => ["d", "e"].flatMap((id) => bench.seen(id, "reschedule")).length;
    const back = (id: string) => {
      bench.cut.delete(id);
      bench.setStatus(id, "alive");
    };
    back("c");
    bench.advance(QUORUM_REGAINED_MS - 1_000);
    assert.equal(started(), 0);
    if (isBack) back("a");
    bench.advance(3 * TAKEOVER_MS);
    assert.equal(started() > 0, !isBack);
  }
});

Deno.test("rule 4d: a node that returned in time is not replaced", () => {
  const bench = new Bench();
  const [a] = ["a", "b"].map((id) => bench.add(id));
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.advance(1_000);
  bench.setStatus("a", "failed");
  bench.advance(200);
  bench.setStatus("a", "alive");
  bench.advance(60_000);
  assert.equal(bench.seen("b", "reschedule").length, 0);
});

Deno.test("workloads of a failed and removed member are rescheduled, also sleeping ones", () => {
  const bench = new Bench();
  const [a] = ["a", "b"].map((id) => bench.add(id));
  const workloads = [workload("aaaaaaaaaaaa"), workload("bbbbbbbbbbbb", { status: "sleeping" })];
  bench.feed("a", a.localChanged(bench.nowMs, local(workloads)));
  bench.advance(1_000);
  bench.cut.add("a");
  bench.setStatus("a", "failed");
  bench.setStatus("a", "left");
  bench.advance(20_000);
  const ids = new Set(bench.seen("b", "reschedule").map(({ id }) => id));
  assert.deepEqual([...ids].sort(), ["aaaaaaaaaaaa", "bbbbbbbbbbbb"]);
});

Deno.test("pruning a member removes its workloads", () => {
  const bench = new Bench();
  const [a, b] = ["a", "b"].map((id) => bench.add(id));
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.cut.add("a");
  bench.members.delete("a");
  bench.shareMembers();
  bench.advance(20_000);
  assert.deepEqual([b.list(), b.routes(), b.nodes().length], [[], [], 1]);
});

Deno.test("a stopped workload stays stopped when its node returns after days", () => {
  for (const isForgotten of [false, true]) {
    const bench = new Bench();
    const [a, b] = ["a", "b"].map((id) => bench.add(id));
    bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
    bench.advance(1_000);
    bench.cut.add("a");
    bench.setStatus("a", "failed");
    const stop = () => bench.feed("b", b.tombstone(bench.nowMs, { id: "aaaaaaaaaaaa", generation: 1n }));
    if (!isForgotten) stop();
    bench.advance(5_000);
    bench.members.delete("a");
    bench.shareMembers();
    // Its replacement on another node is stopped.
    if (isForgotten) stop();
    returnAfterDays(bench, "a");
    assert.equal(bench.seen("a", "end-stopped")[0]?.id, "aaaaaaaaaaaa");
    assert.deepEqual(b.list(), []);
  }
});

Deno.test("a stopped workload stays stopped if all others restarted after its node failed", () => {
  const bench = new Bench();
  const [a, b] = ["a", "b"].map((id) => bench.add(id));
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.advance(1_000);
  bench.cut.add("a");
  bench.setStatus("a", "failed");
  bench.members.delete("a");
  const again = bench.add("b", { incarnation: 9_000n, tombstones: b.tombstones() });
  // Its replacement on another node is stopped.
  bench.feed("b", again.tombstone(bench.nowMs, { id: "aaaaaaaaaaaa", generation: 1n }));
  returnAfterDays(bench, "a");
  assert.equal(bench.seen("a", "end-stopped")[0]?.id, "aaaaaaaaaaaa");
});

Deno.test("rule 2e: setting the clock makes no node look silent", () => {
  const bench = new Bench();
  const a = bench.add("a");
  const b = bench.add("b");
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.feed("b", b.localChanged(bench.nowMs, local([])));
  bench.advance(10_000);
  b.tick(bench.nowMs + 3_600_000);
  b.tick(bench.nowMs + 3_600_500);
  assert.equal(b.nodes()[1].life, "live");
});

Deno.test("an agent whose clock was set back replaces its earlier state", () => {
  const bench = new Bench();
  bench.add("b");
  const a = bench.add("a", { incarnation: 5_000n });
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.advance(2_000);
  const again = bench.add("a", { incarnation: 3_000n });
  bench.feed("a", again.localChanged(bench.nowMs, local([workload("bbbbbbbbbbbb")])));
  bench.advance(10_000);
  assert.ok(again.version.incarnation > 5_000n);
  assert.deepEqual(bench.cores.get("b")!.list().map(({ workload: { id } }) => id), ["bbbbbbbbbbbb"]);
});

Deno.test("rule 9a: states are exchanged with Go nodes by fragments", () => {
  const a = core("a");
  a.localChanged(START_MS, local([workload("aaaaaaaaaaaa")]));
  a.members(START_MS, [member("a"), member("go", { name: "go", tags: {} })]);
  const sent = a.tick(START_MS + 5_000).filter(({ kind }) => kind === "event")
    .flatMap((effect) =>
      effect.kind === "event" && effect.name === GOSSIP.stateBroadcast ? [effect.payload] : []
    );
  assert.equal(sent.length, 1);
  const told = fromBinary(NodeStateResponseSchema, sent[0]);
  assert.equal(told.node!.id, "name-a");
  assert.match(
    told.node!.ip,
    /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}_complete$/,
  );
  assert.deepEqual(told.workloads.map(({ id }) => id), ["aaaaaaaaaaaa"]);
  const go = (ids: string[]) =>
    encodeFragments({ name: "go", uuid: "u", workloads: ids.map((id) => workload(id)) })
      .flatMap((payload) => a.userEvent(START_MS + 5_001, GOSSIP.stateBroadcast, payload));
  const routesTo = (id: string) => a.routes().filter((route) => route.id === id);
  go(["g1", "g2"]);
  assert.deepEqual(routesTo("g1").map(({ target }) => target), [{ kind: "node", nodeId: "go" }]);
  go(["g2"]);
  assert.deepEqual(a.list().map(({ workload: { id } }) => id).sort(), ["aaaaaaaaaaaa", "g2"]);
  a.members(START_MS + 5_002, [member("a"), member("go", { name: "go", tags: {}, status: "failed" })]);
  assert.deepEqual(routesTo("g2"), []);
});

Deno.test("arbitrary gossip input never throws", () => {
  const a = core("a");
  a.members(START_MS, [member("a"), member("b")]);
  for (const name of [GOSSIP.stateDelta, GOSSIP.heartbeat, GOSSIP.stateBroadcast, "deploy"]) {
    for (const payload of [new Uint8Array(), new Uint8Array([255]), new Uint8Array(2_000).fill(10)]) {
      a.userEvent(START_MS, name, payload);
    }
  }
  assert.ok(a.sizes.refused > 0);
  assert.equal(a.list().length, 0);
});

Deno.test("a message that cannot be handled is reported, but a flood of them only once", () => {
  const a = core("a"), malformed = Uint8Array.of(255);
  const effects = [a.userEvent(START_MS, GOSSIP.doubt, malformed), a.direct(START_MS, malformed)].flat();
  assert.deepEqual(effects.flatMap((each) => each.kind === "message-refused" ? each.name : []), [
    GOSSIP.doubt,
  ]);
  assert.equal(a.sizes.refused, 2);
});

Deno.test("a workload is found by id, name and unique id prefix", () => {
  const bench = new Bench();
  const [a, b] = ["a", "b"].map((id) => bench.add(id));
  const named = (id: string, name: string) => workload(id, { sourceRequest: spawnRequest({ name }) });
  bench.feed(
    "a",
    a.localChanged(bench.nowMs, local([named("aa1111111111", "web"), workload("aa2222222222")])),
  );
  bench.feed(
    "b",
    b.localChanged(bench.nowMs, local([named("bb1111111111", "db"), named("bb2222222222", "aa")])),
  );
  const find = (text: string) => {
    const found = b.find(text);
    return found.kind === "found" ? found.id : found.kind === "ambiguous" ? found.ids : undefined;
  };
  assert.equal(find("aa1111111111"), "aa1111111111");
  assert.equal(find("web"), "aa1111111111");
  assert.equal(find("aa2"), "aa2222222222");
  assert.equal(find("aa"), "bb2222222222");
  assert.deepEqual(find("bb"), ["bb1111111111", "bb2222222222"]);
  assert.equal(find("cc"), undefined);
  assert.equal(find(""), undefined);
});

Deno.test("a restarted workload is found where it runs, not where its move has failed", () => {
  const bench = new Bench();
  const [a, b] = ["a", "b"].map((id) => bench.add(id));
  const id = "aaaaaaaaaaaa";
  bench.feed("b", b.localChanged(bench.nowMs, local([workload(id, { generation: 2n, status: "starting" })])));
  const resumed = (generation: bigint) => workload(id, { generation, rank: Rank.RESUMED });
  bench.feed("a", a.localChanged(bench.nowMs, local([resumed(1n)])));
  const listed = () => [a, b].map((each) => each.list()[0].nodeId);
  assert.deepEqual(listed(), ["b", "b"], "a successor is listed while it starts");
  bench.feed("a", a.localChanged(bench.nowMs, local([resumed(2n)])));
  bench.advance(1_000);
  assert.deepEqual(listed(), ["a", "a"]);
});

Deno.test("an instance does not end in favor of one that its node cannot confirm", () => {
  const bench = new Bench();
  const [a, b] = ["a", "b"].map((id) => bench.add(id));
  bench.advance(1_000);
  const id = "aaaaaaaaaaaa";
  bench.feed("a", a.localChanged(bench.nowMs, local([workload(id)])));
  bench.feed("b", b.localChanged(bench.nowMs, local([workload(id, { generation: 2n })])));
  bench.advance(1_000);
  // Node b may end its instance now, without a's knowledge.
  bench.cut.add("b");
  bench.advance(60_000);
  assert.deepEqual(bench.seen("a", "end-duplicate"), []);
  bench.cut.delete("b");
  bench.advance(20_000);
  assert.equal(bench.seen("a", "end-duplicate")[0].winner, "b");
});
