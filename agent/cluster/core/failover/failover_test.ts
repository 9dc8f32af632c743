import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  BackupPolicySchema,
  JobSchema,
  MountSchema,
  ReplicaSchema,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MAX_HEARTBEAT_GAP_MS } from "../../../../runtime/mirror/contract.ts";
import { AGENT_GRACE_MS } from "../../../spec/failover.ts";
import { QUORUM_REGAINED_MS, REQUEST_SWEEP_MS, TAKEOVER_MS } from "../limits.ts";
import { Bench, local, member, spawnRequest, START_MS, workload } from "../testing.ts";
import type { ProbeResults } from "../liveness/conditions.ts";

const ID = "aaaaaaaaaaaa";
const DIGEST = `sha256:${"a".repeat(64)}`;
const replica = create(ReplicaSchema, { application: "shop", service: "web", slot: 1 });
const mounts = [create(MountSchema, { type: "volume", source: "pg", target: "/data" })];
const backup = create(BackupPolicySchema, { everySeconds: 900 });

const withSecret = (init: Parameters<typeof spawnRequest>[0] = {}) =>
  workload(ID, { sourceRequest: spawnRequest({ env: ["KEY=***"], imageDigest: DIGEST, ...init }) });
const database = () => workload(ID, { sourceRequest: spawnRequest({ replica, mounts }), mirrored: true });

/** Starts or restarts the agent of a node with these workloads. */
function start(bench: Bench, id: string, workloads: WorkloadState[] = []): void {
  const isJoining = bench.requests.members.has(id);
  bench.cut.delete(id);
  bench.add(id, { respawnQuorum: "majority", isJoining, incarnation: BigInt(bench.nowMs) });
  run(bench, id, workloads);
}

function run(bench: Bench, id: string, workloads: WorkloadState[]): void {
  bench.feed(id, bench.cores.get(id)!.localChanged(bench.nowMs, local(workloads)));
}

/** Returns a cluster in which node "a" runs these workloads. */
function cluster(workloads: WorkloadState[], others = ["b", "c"]): Bench {
  const bench = new Bench();
  bench.wholeRequests.set(ID, spawnRequest({ env: ["KEY=value"] }));
  for (const id of ["a", ...others]) start(bench, id, id === "a" ? workloads : []);
  bench.advance(1_000);
  return bench;
}

function fail(bench: Bench, id: string): void {
  bench.cut.add(id);
  bench.setStatus(id, "failed");
}

/** Lets all nodes lose power, and then starts those in `returning`. */
function outage(bench: Bench, returning: string[]): void {
  for (const id of bench.cores.keys()) bench.cut.add(id);
  bench.members.clear();
  for (const id of returning) start(bench, id);
}

function revoke(bench: Bench, id: string): void {
  bench.requests.members.delete(id);
  bench.members.delete(id);
  bench.shareMembers();
}

const started = ({ log }: Bench) => log.flatMap(({ effect }) => effect.kind === "reschedule" ? effect : []);
const stored = ({ requests }: Bench, id: string) => [...requests.ofNode(id)?.instances.keys() ?? []];
const notes = (bench: Bench, id: string) => bench.seen(id, "note").map(({ text }) => text).join("\n");

Deno.test("rule 4e: a workload with secrets is rescheduled with its stored request", () => {
  const bench = cluster([withSecret()]);
  fail(bench, "a");
  bench.advance(8_000);
  const [{ request }] = started(bench);
  assert.deepEqual([request.env, request.imageDigest], [["KEY=value"], DIGEST]);
});

Deno.test("a failed takeover is repeated if the old node returns and gives the workload up", () => {
  for (const keepsIt of [false, true]) {
    const spawned = { ...withSecret({ mounts }), mirrored: true }, bench = cluster([spawned]);
    fail(bench, "a");
    bench.advance(4_000);
    const [{ nodeId }] = bench.log.filter(({ effect }) => effect.kind === "reschedule");
    const result = { id: ID, generation: 2n, error: new Error("too few copies") };
    bench.feed(nodeId, bench.cores.get(nodeId)!.rescheduled(bench.nowMs, result));
    start(bench, "a", [spawned]);
    bench.advance(keepsIt ? 120_000 : 10_000);
    assert.equal(started(bench).length, 1);
    run(bench, "a", []);
    bench.advance(10_000);
    assert.deepEqual(
      started(bench).slice(1).map(({ request }) => request.env),
      keepsIt ? [] : [["KEY=value"]],
    );
  }
});

Deno.test("a mirrored replica stays if a service of its group has a pinned directory", () => {
  for (const pinned of [true, false]) {
    const bench = cluster([database()]);
    const directory = create(MountSchema, { type: "bind", source: "/srv", pinned });
    bench.requests.sharersOf = () => [spawnRequest({ mounts: [...mounts, directory] })];
    fail(bench, "a");
    bench.advance(8_000);
    assert.equal(started(bench).length === 0, pinned);
  }
});

Deno.test("rule 4e: a replica without volumes is rescheduled from its revision", () => {
  const bench = cluster([withSecret({ replica, hostname: "0123456789ab" })]);
  bench.requests.templates.set(ID, spawnRequest({ env: ["KEY=template"] }));
  assert.deepEqual(stored(bench, "a"), []);
  fail(bench, "a");
  bench.advance(8_000);
  const [{ request }] = started(bench);
  assert.deepEqual([request.env, request.imageDigest, request.replica], [["KEY=template"], DIGEST, replica]);
  assert.equal(request.hostname, "0123456789ab");
});

Deno.test("rule 4e: a replica whose request is not stored yet gets that of its revision", () => {
  const bench = cluster([{ ...withSecret({ replica, mounts }), status: "starting", mirrored: true }]);
  bench.requests.templates.set(ID, spawnRequest({ env: ["KEY=template"], mounts }));
  assert.deepEqual(stored(bench, "a"), []);
  fail(bench, "a");
  bench.advance(8_000);
  assert.deepEqual(started(bench)[0]?.request.env, ["KEY=template"]);
});

Deno.test("upstream nodes are no witnesses, and are not needed as such", () => {
  const bench = cluster([withSecret()]);
  for (const id of ["go1", "go2", "go3"]) bench.members.set(id, member(id, { tags: {} }));
  fail(bench, "a");
  bench.advance(8_000);
  const asked = bench.log.flatMap(({ effect }) => effect.kind === "ask-witness" ? effect.nodeId : []);
  assert.deepEqual([started(bench).length > 0, asked.filter((id) => id.startsWith("go"))], [true, []]);
});

Deno.test("a workload whose secrets were not stored is not rescheduled", () => {
  const bench = cluster([withSecret()]);
  fail(bench, "a");
  bench.requests.nodes.clear();
  bench.advance(120_000);
  assert.deepEqual(started(bench), []);
  assert.equal(notes(bench, "b").match(/does not have its configuration/g)?.length, 1);
});

Deno.test("only requests of workloads that can fail over are stored, until these end", () => {
  const never = [
    workload("starting0000", { status: "starting" }),
    workload("once00000000", { sourceRequest: spawnRequest({ restart: "no" }) }),
    workload("bound0000000", { sourceRequest: spawnRequest({ node: "name-a" }) }),
    workload("volume000000", { sourceRequest: spawnRequest({ mounts }) }),
    workload("replica00000", { sourceRequest: spawnRequest({ replica, mounts }), backupAtMs: 1n }),
  ];
  // Only `node lost` starts this one elsewhere.
  const saved = workload("saved0000000", { sourceRequest: spawnRequest({ mounts }), backupAtMs: 1n });
  const bench = cluster([...never, database(), workload("service00000"), saved]);
  assert.deepEqual(stored(bench, "a"), [ID, "service00000", "saved0000000"]);
  run(bench, "a", [database(), workload("service00000", { status: "completed" })]);
  bench.advance(1_000);
  assert.deepEqual(stored(bench, "a"), [ID]);
  assert.deepEqual(stored(cluster([withSecret()], []), "a"), [], "no other node could take it over");
});

Deno.test("rule 4f: after an outage of all nodes, those that return replace the others", () => {
  const bench = cluster([withSecret()]);
  outage(bench, ["b", "c"]);
  bench.advance(QUORUM_REGAINED_MS);
  assert.deepEqual(started(bench), []);
  const listed = bench.cores.get("b")!.list().map(({ nodeName, isLive }) => [nodeName, isLive]);
  assert.deepEqual(listed, [["name-a", false]]);
  bench.advance(3_000);
  const starts = started(bench).map(({ from, generation, request }) => [from, generation, request.env]);
  assert.deepEqual(starts, [["a", 2n, ["KEY=value"]]]);
});

Deno.test("rule 4f: nodes that start at different times do not both replace a workload", () => {
  for (const [first, second] of [["b", "c"], ["c", "b"]]) {
    const bench = cluster([withSecret()]);
    outage(bench, [first]);
    bench.advance(2 * REQUEST_SWEEP_MS);
    start(bench, second);
    while (started(bench).length === 0) bench.advance(500);
    bench.advance(TAKEOVER_MS - 2_000);
    assert.equal(started(bench).length, 1);
  }
});

Deno.test("after a clean shutdown of all nodes, volumes wait for a late node", () => {
  for (const end of ["revoked", "returns and fails"]) {
    const bench = cluster([database(), workload("service00000")]);
    const awaited = new Map(["b", "c"].map((id) => [id, bench.cores.get(id)!.leftBehind]));
    outage(bench, []);
    for (const id of awaited.keys()) {
      bench.cut.delete(id);
      const restarted = { isJoining: true, incarnation: BigInt(bench.nowMs), awaited: awaited.get(id) };
      bench.add(id, { respawnQuorum: "majority", ...restarted });
      run(bench, id, []);
    }
    // Mirrors that have restarted cannot tell whether their primary still writes.
    bench.mirrors.idleMs = "unknown";
    const hasFailedOver = () => started(bench).some(({ id }) => id === ID);
    bench.advance(AGENT_GRACE_MS / 2);
    assert.deepEqual([started(bench).length > 0, hasFailedOver()], [true, false]);
    assert(bench.cores.get("b")!.leftBehind.includes("a"), "also after another restart");
    if (end === "revoked") revoke(bench, "a");
    else {
      start(bench, "a", [database()]);
      bench.advance(5_000);
      fail(bench, "a");
    }
    bench.advance(AGENT_GRACE_MS / 3);
    assert(hasFailedOver(), end);
  }
});

Deno.test("rule 4f: after an outage the wait for a late node begins with the majority", () => {
  for (const isBack of [false, true]) {
    const bench = cluster([database()]);
    outage(bench, ["b"]);
    bench.advance(2 * AGENT_GRACE_MS);
    start(bench, "c");
    bench.advance(QUORUM_REGAINED_MS - 1_000);
    assert.deepEqual(started(bench), []);
    if (isBack) start(bench, "a", [database()]);
    bench.advance(30_000);
    assert.equal(started(bench).length > 0, !isBack);
    assert.deepEqual(bench.cores.get("b")!.list().map(({ isLive }) => isLive), [isBack]);
  }
});

Deno.test("rule 4h: a workload with only a backup waits, whatever happens to its node", () => {
  const backedUp = workload(ID, { sourceRequest: spawnRequest({ mounts, backup }), backupAtMs: 1n });
  const faults: ((bench: Bench) => void)[] = [
    (bench) => run(bench, "a", [{ ...backedUp, givenUp: "no disk" }]),
    (bench) => probed(bench, "a", { failed: ["network"] }),
    (bench) => fail(bench, "a"),
    (bench) => outage(bench, ["b", "c"]),
  ];
  for (const fault of faults) {
    const bench = cluster([backedUp]);
    fault(bench);
    bench.advance(2 * AGENT_GRACE_MS);
    assert.deepEqual([started(bench), bench.cores.get("b")!.list().length], [[], 1]);
  }
});

Deno.test("rule 4f: nodes that start in a minority of all members replace nothing", () => {
  const bench = cluster([withSecret()], ["b", "c", "d", "e"]);
  outage(bench, ["b", "c"]);
  bench.advance(120_000);
  assert.deepEqual(started(bench), []);
  assert.equal(notes(bench, "b").match(/2 of 5 members can be reached.*revoke/g)?.length, 1);
  for (const id of ["d", "e"]) revoke(bench, id);
  bench.advance(QUORUM_REGAINED_MS + 3_000);
  assert.equal(started(bench).length, 1);
});

Deno.test("rule 4f: the workloads of a revoked node are rescheduled", () => {
  for (const others of [["b"], ["b", "c"]]) {
    const bench = cluster([database()], others);
    fail(bench, "a");
    revoke(bench, "a");
    assert.deepEqual(started(bench), []);
    bench.advance(60_000);
    assert.equal(started(bench)[0]?.from, "a");
  }
});

Deno.test("nodes that start later do not replace one that has left gracefully", () => {
  const bench = cluster([withSecret()]);
  bench.requests.nodes.set("a", { ...bench.requests.ofNode("a")!, hasLeft: true });
  outage(bench, ["b", "c"]);
  bench.advance(120_000);
  assert.deepEqual([started(bench), bench.cores.get("b")!.list().length], [[], 1]);
});

Deno.test("a failed node's request is removed once its workload is stopped or stored elsewhere", () => {
  for (const isStopped of [true, false]) {
    const bench = cluster([database()]);
    outage(bench, ["b", "c"]);
    bench.advance(60_000);
    run(bench, "b", [{ ...database(), generation: 2n, status: "starting" }]);
    bench.advance(2 * REQUEST_SWEEP_MS);
    assert.deepEqual(stored(bench, "a"), [ID]);
    if (isStopped) bench.feed("c", bench.cores.get("c")!.tombstone(bench.nowMs, { id: ID, generation: 2n }));
    run(bench, "b", isStopped ? [] : [{ ...database(), generation: 2n }]);
    bench.advance(3 * REQUEST_SWEEP_MS);
    assert.deepEqual([stored(bench, "a"), stored(bench, "b")], [[], isStopped ? [] : [ID]]);
    assert.equal(bench.cores.get("c")!.sizes.absentNodes, 0);
  }
});

const ADDRESS = "10.48.1.2";
const mirrored = (status: WorkloadState["status"] = "running") => {
  const publish = [{ hostPort: 5432, port: 5432, protocol: "tcp" }];
  const sourceRequest = create(VmSpawnRequestSchema, { replica, mounts, publish });
  return workload(ID, { sourceRequest, mirrored: true, status, address: ADDRESS });
};
const targets = (bench: Bench, id: string) =>
  bench.cores.get(id)!.routePlan.published().flatMap(({ targets }) => targets.map(({ address }) => address));

/** Returns a cluster in which a mirrored database has just lost its agent, and still writes. */
function unattended(status: "left" | "failed"): Bench {
  const bench = cluster([mirrored()]);
  bench.mirrors.idleMs = 0;
  bench.cut.add("a");
  bench.setStatus("a", status);
  return bench;
}

function assertWaitsForGrace(bench: Bench): void {
  bench.advance(AGENT_GRACE_MS - 2_000);
  assert.deepEqual([started(bench), targets(bench, "b")], [[], [ADDRESS]]);
  bench.advance(4_000);
  assert.equal(started(bench).length, 1);
}

Deno.test("a mirrored workload keeps its ports without its agent, and fails over after two minutes", () => {
  for (const status of ["left", "failed"] as const) {
    const bench = unattended(status);
    assertWaitsForGrace(bench);
    assert.equal(notes(bench, "b").match(/stays on its node/g)?.length, 1);
  }
});

Deno.test("a mirror takes over as soon as the writes of a node without an agent cease", () => {
  for (const status of ["left", "failed"] as const) {
    const bench = unattended(status);
    for (const idleMs of [0, "unanswered", MAX_HEARTBEAT_GAP_MS + 1] as const) {
      bench.mirrors.idleMs = idleMs;
      bench.advance(10_000);
    }
    assert.deepEqual(started(bench), []);
    bench.mirrors.idleMs = 2 * MAX_HEARTBEAT_GAP_MS + 1;
    bench.advance(1_500);
    assert.equal(started(bench).length, 1);
  }
});

Deno.test("a slow flush during the restart of an agent causes no failover", () => {
  const bench = unattended("left");
  for (let awayMs = 0; awayMs < 6_000; awayMs += 500) {
    bench.mirrors.idleMs = MAX_HEARTBEAT_GAP_MS + awayMs;
    bench.advance(500);
  }
  assert.deepEqual(started(bench), []);
  bench.advance(3_000);
  assert.equal(started(bench).length, 1);
});

Deno.test("the wait for an agent begins anew when a majority returns", () => {
  const bench = unattended("left");
  bench.advance(AGENT_GRACE_MS - 10_000);
  bench.mirrors.hasMajority = false;
  bench.advance(AGENT_GRACE_MS);
  bench.mirrors.hasMajority = true;
  assertWaitsForGrace(bench);
});

Deno.test("a restarted agent forwards to a mirrored workload until it has the state of its node", () => {
  const bench = cluster([mirrored()]);
  outage(bench, ["b"]);
  bench.feed("b", bench.cores.get("b")!.beginServing(bench.nowMs));
  assert.deepEqual(targets(bench, "b"), [ADDRESS]);
  bench.advance(2 * REQUEST_SWEEP_MS);
  bench.members.set("a", member("a"));
  bench.shareMembers();
  assert.deepEqual(targets(bench, "b"), [ADDRESS]);
  start(bench, "a");
  bench.advance(2 * REQUEST_SWEEP_MS);
  assert.deepEqual(targets(bench, "b"), []);
});

Deno.test("a crash-looping agent loses a mirrored workload only if that is down", () => {
  for (const status of ["running", "backing-off", "completed"] as const) {
    const bench = cluster([mirrored()]);
    bench.mirrors.idleMs = 0;
    for (let ms = 0; ms < AGENT_GRACE_MS + 20_000; ms += 10_000) {
      if (ms <= AGENT_GRACE_MS) assert.deepEqual(bench.seen("b", "relieve"), []);
      if (status === "running") fail(bench, "a");
      bench.advance(5_000);
      start(bench, "a", [mirrored(status)]);
      bench.advance(5_000);
    }
    assert.deepEqual(
      [started(bench), bench.seen("b", "relieve").length],
      [[], Number(status === "backing-off")],
    );
  }
});

const expiring = (expiresAtMs: number) => ({
  ...withSecret({ ttlSeconds: 60, expiresAtMs: BigInt(expiresAtMs), mounts }),
  mirrored: true,
});

Deno.test("a workload fails over with the time to live of its latest extension", () => {
  const bench = cluster([expiring(START_MS + 2_000)]);
  run(bench, "a", [expiring(START_MS + 600_000)]);
  bench.advance(1_000);
  fail(bench, "a");
  bench.advance(8_000);
  assert.equal(Number(started(bench)[0].request.expiresAtMs), START_MS + 600_000);
});

Deno.test("an expired workload of a failed node is removed instead of rescheduled", () => {
  for (const others of [["b", "c"], ["b"]]) {
    const bench = cluster([expiring(START_MS + 1_001)], others), hasMajority = others.length > 1;
    fail(bench, "a");
    bench.advance(60_000);
    assert.deepEqual(started(bench), []);
    assert.equal(bench.cores.get("b")!.isStopped(ID), hasMajority);
    assert.deepEqual(stored(bench, "a"), hasMajority ? [] : [ID]);
    assert.equal(/time to live has passed/.test(others.map((id) => notes(bench, id)).join()), hasMajority);
  }
});

Deno.test("rule 4k: a workload with a time to live and no volume does not fail over, and is listed until it expires", () => {
  const expiresAtMs = BigInt(START_MS + 120_000);
  const bench = cluster([withSecret({ ttlSeconds: 120, expiresAtMs })]);
  fail(bench, "a");
  bench.advance(118_000);
  assert.deepEqual(started(bench), []);
  assert.equal(bench.cores.get("b")!.isStopped(ID), false);
  bench.advance(30_000);
  assert.equal(bench.cores.get("b")!.isStopped(ID), true);
});

Deno.test("a sandbox does not expire while its node is away, because the node may have paused it", () => {
  const expiresAtMs = BigInt(START_MS + 60_000);
  const bench = cluster([
    withSecret({ ttlSeconds: 60, expiresAtMs, job: create(JobSchema, { pool: "base" }) }),
  ]);
  fail(bench, "a");
  bench.advance(180_000);
  assert.equal(bench.cores.get("b")!.isStopped(ID), false);
});

Deno.test("an extension during a move reaches the new instance", () => {
  const bench = cluster([expiring(START_MS + 60_000)]);
  run(bench, "b", [{ ...expiring(START_MS + 60_000), generation: 2n, status: "starting" }]);
  run(bench, "a", [expiring(START_MS + 90_000)]);
  bench.advance(1_000);
  assert.deepEqual(bench.seen("b", "extend")[0], { kind: "extend", id: ID, untilMs: START_MS + 90_000 });
  assert.deepEqual(bench.seen("a", "extend"), []);
});

function probed(bench: Bench, id: string, results: Partial<ProbeResults>): void {
  bench.feed(id, bench.cores.get(id)!.probed(bench.nowMs, { failed: [], inDoubt: [], ...results }));
}

Deno.test("rule 4g: an evicted workload waits for a node whose own probes pass", () => {
  const bench = cluster([withSecret()]);
  for (const id of ["b", "c"]) probed(bench, id, { inDoubt: ["disk"] });
  run(bench, "a", [{ ...withSecret(), givenUp: "no disk" }]);
  bench.advance(60_000);
  assert.deepEqual(started(bench), []);
  probed(bench, "c", {});
  bench.advance(2 * TAKEOVER_MS);
  assert.deepEqual(started(bench).map(({ id, from }) => [id, from]), [[ID, "a"]]);
});

Deno.test("a bad link that all nodes have prevents neither admissions nor the failover of a dead node", () => {
  const bench = cluster([withSecret()]), b = bench.cores.get("b")!;
  for (const id of ["a", "c"]) probed(bench, id, { inDoubt: ["network"] });
  probed(bench, "b", { failed: ["network"] });
  assert.deepEqual(b.barringConditions, ["network"]);
  for (const id of ["a", "c"]) probed(bench, id, { failed: ["network"] });
  bench.advance(10_000);
  assert.deepEqual(b.barringConditions, []);
  fail(bench, "a");
  bench.advance(8_000);
  assert.equal(started(bench)[0]?.id, ID);
});

Deno.test("a workload of a failed node does not expire while its scope is suspended", () => {
  const bench = cluster([withSecret({ ttlSeconds: 60, expiresAtMs: BigInt(START_MS + 60_000) })], []);
  let isSuspended = true;
  for (const id of ["b", "c"]) bench.add(id, { respawnQuorum: "majority", isSuspended: () => isSuspended });
  for (const id of ["b", "c"]) run(bench, id, []);
  bench.advance(1_000);
  fail(bench, "a");
  bench.advance(180_000);
  assert.equal(bench.cores.get("b")!.isStopped(ID), false);
  isSuspended = false;
  bench.advance(30_000);
  assert.equal(bench.cores.get("b")!.isStopped(ID), true);
});
