import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { MountSchema, ReplicaSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MACHINE_PROBE_MS } from "./limits.ts";
import { Bench, local, member, spawnRequest, START_MS, workload } from "./testing.ts";

Deno.test("rule 2b: a change reaches every other node immediately", () => {
  const bench = new Bench();
  const [a, b, c] = ["a", "b", "c"].map((id) => bench.add(id));
  bench.feed("a", a.localChanged(bench.nowMs, local([])));
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("0123456789ab")])));
  for (const each of [a, b, c]) {
    assert.deepEqual(each.list().map(({ nodeId, workload: { id } }) => [nodeId, id]), [[
      "a",
      "0123456789ab",
    ]]);
  }
  assert.deepEqual(b.routes().map(({ id, hostPort, target }) => ({ id, hostPort, target })), [
    { id: "0123456789ab", hostPort: 80, target: { kind: "node", nodeId: "a" } },
  ]);
  assert.deepEqual(a.routes()[0].target, { kind: "local" });
  bench.feed("a", a.localChanged(bench.nowMs, local([])));
  assert.deepEqual([b.list(), b.routes()], [[], []]);
});

Deno.test("rule 2d: a joining node fetches all states from one member", () => {
  const bench = new Bench();
  const a = bench.add("a");
  const b = bench.add("b");
  bench.advance(5_000);
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.feed("b", b.localChanged(bench.nowMs, local([workload("bbbbbbbbbbbb")])));
  const c = bench.add("c");
  bench.advance(1_000);
  assert.equal(bench.seen("c", "fetch-all").length, 1);
  assert.deepEqual(c.list().map(({ workload: { id } }) => id), ["aaaaaaaaaaaa", "bbbbbbbbbbbb"]);
});

Deno.test("a joining node learns at once that others have records", () => {
  const bench = new Bench();
  bench.add("a", { recordsDigest: () => 7n });
  bench.advance(5_000);
  const b = bench.add("b");
  while (!b.hasJoined) bench.advance(10);
  const compared = bench.seen("b", "compare-records").map(({ nodeId, digest }) => ({ nodeId, digest }));
  assert.deepEqual(compared, [{ nodeId: "a", digest: 7n }]);
});

Deno.test("a node has joined once it knows the state of every live node", () => {
  const bench = new Bench();
  bench.add("a");
  bench.advance(5_000);
  bench.cut.add("b");
  bench.add("b");
  const c = bench.add("c");
  bench.advance(3_000);
  // After a failure another node is asked.
  assert.deepEqual(bench.seen("c", "fetch-all").map(({ nodeId }) => nodeId), ["b", "a"]);
  assert.equal(c.hasJoined, false);
  bench.cut.delete("b");
  bench.advance(3_000);
  assert.equal(c.hasJoined, true);
});

Deno.test("rule 2c: missed versions are detected by the next heartbeat and fetched", () => {
  const bench = new Bench();
  const a = bench.add("a");
  const b = bench.add("b");
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.advance(2_000);
  bench.cut.add("b");
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa"), workload("cccccccccccc")])));
  bench.cut.delete("b");
  const before = bench.seen("b", "fetch").length;
  bench.advance(6_000);
  assert.equal(b.list().length, 2);
  const fetches = bench.seen("b", "fetch").slice(before);
  assert.equal(fetches.length, 1);
  assert.ok(fetches[0].since !== undefined);
});

Deno.test("rule 4a: a failed node's workload is rescheduled by exactly one node", () => {
  const bench = new Bench();
  const nodes = ["a", "b", "c", "d"].map((id) => bench.add(id));
  bench.feed("a", nodes[0].localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.advance(1_000);
  bench.cut.add("a");
  bench.setStatus("a", "failed");
  bench.advance(4_000);
  const starts = bench.log.filter(({ effect }) => effect.kind === "reschedule");
  assert.equal(starts.length, 1);
  const { nodeId, effect } = starts[0];
  assert.ok(effect.kind === "reschedule");
  assert.deepEqual([effect.id, effect.generation, effect.from], ["aaaaaaaaaaaa", 2n, "a"]);
  // The workload runs on b, so no other node starts it.
  const moved = workload("aaaaaaaaaaaa", { generation: 2n });
  bench.feed("b", nodes[1].localChanged(bench.nowMs, local([moved])));
  bench.feed(nodeId, bench.cores.get(nodeId)!.rescheduled(bench.nowMs, { id: effect.id, generation: 2n }));
  bench.advance(60_000);
  assert.equal(bench.log.filter(({ effect }) => effect.kind === "reschedule").length, 1);
  assert.deepEqual(nodes[2].routes()[0].target, { kind: "node", nodeId: "b" });
});

Deno.test("rule 5c: completed workloads and those without restarts or with data are not rescheduled", () => {
  const bench = new Bench();
  const [a] = ["a", "b", "c"].map((id) => bench.add(id));
  const volume = create(MountSchema, { type: "volume", source: "pg", target: "/data" });
  const directory = (fields: { readOnly?: boolean; pinned?: boolean }) =>
    spawnRequest({
      mounts: [create(MountSchema, { type: "bind", source: "/srv", target: "/data", ...fields })],
    });
  const workloads = [
    workload("folder000000", { sourceRequest: directory({}) }),
    workload("reader000000", { sourceRequest: directory({ readOnly: true }) }),
    workload("shared000000", { sourceRequest: directory({ pinned: false }) }),
    workload("completed000", { status: "completed" }),
    workload("failed000000", { status: "failed" }),
    workload("once00000000", { sourceRequest: spawnRequest({ restart: "no" }) }),
    workload("database0000", { sourceRequest: spawnRequest({ mounts: [volume] }) }),
    workload("service00000", { sourceRequest: spawnRequest({ restart: "on-failure" }) }),
  ];
  bench.feed("a", a.localChanged(bench.nowMs, local(workloads)));
  bench.advance(1_000);
  bench.cut.add("a");
  bench.setStatus("a", "failed");
  bench.advance(60_000);
  const started = ["b", "c"].flatMap((id) => bench.seen(id, "reschedule").map((effect) => effect.id));
  assert.deepEqual([...new Set(started)].sort(), ["reader000000", "service00000", "shared000000"]);
});

Deno.test("rule 4c: by default only replicas are rescheduled, and only with a majority", () => {
  const replica = create(ReplicaSchema, { application: "shop", service: "web", slot: 1 });
  const mounts = [create(MountSchema, { type: "volume", source: "pg", target: "/data" })];
  const workloads = [
    workload("standalone00"),
    workload("replica00000", { sourceRequest: spawnRequest({ replica }) }),
    workload("volume000000", { sourceRequest: spawnRequest({ replica, mounts }) }),
  ];
  for (const [failed, expected] of [[["a"], ["replica00000"]], [["a", "b"], []]]) {
    const bench = new Bench();
    const [a] = ["a", "b", "c"].map((id) => bench.add(id, { respawn: false, respawnQuorum: "majority" }));
    bench.feed("a", a.localChanged(bench.nowMs, local(workloads)));
    for (const id of ["b", "c"]) bench.feed(id, bench.cores.get(id)!.localChanged(bench.nowMs, local([])));
    bench.advance(1_000);
    for (const id of failed) bench.cut.add(id);
    for (const id of failed) bench.setStatus(id, "failed");
    bench.advance(60_000);
    const started = ["b", "c"].flatMap((id) => bench.seen(id, "reschedule").map((effect) => effect.id));
    assert.deepEqual([...new Set(started)], expected);
  }
});

Deno.test("rule 3d: after a partition the losing instance ends once the winner is running", () => {
  const bench = new Bench();
  const a = bench.add("a");
  const b = bench.add("b");
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.feed("b", b.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa", { generation: 2n })])));
  assert.equal(a.routes()[0].fallbacks.length, 1);
  bench.advance(2_900);
  assert.equal(bench.seen("a", "end-duplicate").length, 0);
  bench.advance(500);
  assert.deepEqual(bench.seen("a", "end-duplicate").map(({ id, winner }) => [id, winner]), [[
    "aaaaaaaaaaaa",
    "b",
  ]]);
  assert.equal(bench.seen("b", "end-duplicate").length, 0);
});

Deno.test("rule 3e: a node that missed a stop ends its instance", () => {
  const bench = new Bench();
  const a = bench.add("a");
  const b = bench.add("b");
  bench.feed("a", a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")])));
  bench.advance(1_000);
  bench.cut.add("a");
  bench.setStatus("a", "failed");
  bench.feed("b", b.tombstone(bench.nowMs, { id: "aaaaaaaaaaaa", generation: 1n }));
  bench.advance(60_000);
  assert.equal(bench.seen("b", "reschedule").length, 0);
  // The stopped workload is not listed, although its instance on the failed node may still run.
  assert.deepEqual(b.list(), []);
  for (const text of ["aaaaaaaaaaaa", "aaa"]) assert.equal(b.find(text).kind, "none");
  bench.cut.delete("a");
  bench.setStatus("a", "alive");
  bench.advance(10_000);
  assert.ok(bench.seen("a", "end-stopped").length > 0);
  assert.ok(bench.seen("b", "save-tombstones").length > 0);
});

Deno.test("rule 2c: a gap in the differences is repaired by a fetch within a second", () => {
  const bench = new Bench();
  const a = bench.add("a");
  const b = bench.add("b");
  bench.feed("a", a.localChanged(START_MS, local([workload("aaaaaaaaaaaa", { status: "starting" })])));
  bench.feed("b", b.localChanged(START_MS, local([])));
  bench.advance(10_000);
  const said = (["running", "starting", "backing-off"] as const).map((status) => {
    const effects = a.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa", { status })]));
    return effects.find((effect) => effect.kind === "event")!;
  });
  for (const { name, payload } of [said[2], said[0]]) {
    bench.feed("b", b.userEvent(bench.nowMs, name, payload));
  }
  assert.equal(b.list()[0].workload.status, "running");
  bench.advance(1_000);
  assert.equal(b.list()[0].workload.status, "backing-off");
});

Deno.test("rule 2e: no node of an idle cluster counts as silent", () => {
  const bench = new Bench();
  for (let i = 0; i < 10; i++) bench.add(`n${i}`);
  for (const [id, each] of bench.cores) bench.feed(id, each.localChanged(bench.nowMs, local([])));
  bench.advance(10 * 60_000);
  for (const each of bench.cores.values()) {
    assert.ok(each.nodes().every(({ life }) => life === "live"));
    assert.equal(each.sizes.fetches, 0);
  }
});

/** Returns two nodes that have been disconnected for nine seconds; `a` has a workload. */
function cutOff({ refuses }: { refuses: boolean }) {
  const bench = new Bench();
  bench.refuses = refuses;
  const a = bench.add("a");
  const b = bench.add("b");
  bench.feed("a", a.localChanged(START_MS, local([workload("aaaaaaaaaaaa")])));
  bench.feed("b", b.localChanged(START_MS, local([])));
  bench.advance(10_000);
  bench.cut.add("a");
  bench.advance(9_000);
  assert.equal(b.nodes()[1].life, "live");
  return { bench, b };
}

Deno.test("rule 2f: a silent node is queried, then marked stale and not routed to", () => {
  const { bench, b } = cutOff({ refuses: true });
  bench.advance(12_000);
  assert.equal(b.nodes()[1].life, "stale");
  assert.deepEqual(b.routes(), []);
  bench.cut.delete("a");
  bench.advance(6_000);
  assert.equal(b.nodes()[1].life, "live");
  assert.equal(b.routes().length, 1);
});

Deno.test("rule 2f: an unresponsive node is marked stale soon after three heartbeats", () => {
  const { bench, b } = cutOff({ refuses: false });
  bench.advance(8_000);
  assert.equal(b.nodes()[1].life, "stale");
});

Deno.test("rule 2f: a node whose machine is silent is stale after one late heartbeat", () => {
  const { bench, b } = cutOff({ refuses: false });
  const probes = () => bench.seen("b", "probe-machine");
  assert.deepEqual(probes().map(({ nodeId }) => nodeId), ["a"]);
  bench.feed("b", b.machineIsSilent(bench.nowMs, probes()[0]));
  assert.equal(probes()[0].withinMs + probes()[1].withinMs, MACHINE_PROBE_MS);
  b.machineIsSilent(bench.nowMs, probes()[0]);
  assert.equal(b.nodes()[1].life, "live", "only the second probe decides");
  b.machineIsSilent(bench.nowMs, probes()[1]);
  assert.equal(b.nodes()[1].life, "stale");
  bench.cut.delete("a");
  bench.advance(6_000);
  b.machineIsSilent(bench.nowMs, probes()[1]);
  assert.equal(b.nodes()[1].life, "live", "a later heartbeat outweighs the probe");
});

Deno.test("workloads of a node that left gracefully are not rescheduled", () => {
  const bench = new Bench();
  const a = bench.add("a");
  bench.add("b");
  bench.feed("a", a.localChanged(START_MS, local([workload("aaaaaaaaaaaa")])));
  bench.advance(1_000);
  bench.cut.add("a");
  bench.setStatus("a", "left");
  bench.advance(120_000);
  assert.equal(bench.seen("b", "reschedule").length, 0);
  assert.equal(bench.cores.get("b")!.list()[0].isLive, false);
});

Deno.test("members without the protocol need not send heartbeats", () => {
  const bench = new Bench();
  const a = bench.add("a");
  bench.feed("a", a.localChanged(START_MS, local([workload("aaaaaaaaaaaa")])));
  bench.members.set("go", member("go", { tags: {} }));
  bench.shareMembers();
  bench.advance(120_000);
  assert.equal(a.nodes()[1].life, "live");
});

Deno.test("the replicas of an application are indexed, and their changes reported", () => {
  const bench = new Bench();
  const core = bench.add("a");
  const replica = (id: string, application: string) =>
    workload(id, { sourceRequest: spawnRequest({ replica: create(ReplicaSchema, { application }) }) });
  const changed = (workloads: ReturnType<typeof workload>[]) =>
    core.localChanged(bench.nowMs, local(workloads)).flatMap((effect) =>
      effect.kind === "application" ? effect.name : []
    );
  const [a, b] = [replica("a", "shop"), replica("b", "shop")];
  assert.deepEqual(changed([a, b, workload("c")]), ["shop"]);
  assert.deepEqual(core.replicas("shop").map(({ workload: { id } }) => id), ["a", "b"]);
  assert.deepEqual(changed([a, b, workload("c", { restarts: 1 })]), []);
  assert.deepEqual(changed([replica("a", "blog"), b]), ["shop", "blog"]);
  assert.deepEqual(changed([]), ["blog", "shop"]);
  assert.deepEqual(core.replicas("shop"), []);
});

Deno.test("differences that overtake each other need no fetch", () => {
  const bench = new Bench();
  const [a, b] = ["a", "b"].map((id) => bench.add(id));
  bench.feed("a", a.localChanged(bench.nowMs, local([])));
  bench.advance(2_000);
  const changes = [1, 2, 3].map((restarts) =>
    a.localChanged(bench.nowMs, local([workload("w", { restarts })]))
  );
  const { statesFetched } = b.counters;
  for (const effects of changes.toReversed()) bench.feed("a", effects);
  bench.advance(2_000);
  assert.deepEqual([b.list()[0].workload.restarts, b.counters.statesFetched], [3, statesFetched]);
});
