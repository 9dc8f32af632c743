import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { DoubtSchema } from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { ClusterCore } from "../cluster_core.ts";
import type { ClusterEffect } from "../contract.ts";
import {
  HEARTBEAT_MS,
  MAX_DOUBTS,
  MAX_MACHINE_PROBES,
  MAX_WATCHED,
  MISSED_HEARTBEATS,
  WATCHERS,
} from "../limits.ts";
import { GOSSIP, TAG } from "../tags.ts";
import { Bench, core, local, member, START_MS, workload } from "../testing.ts";
import { AFTERMATH_MS, MANY_DEATHS } from "./failure_detector.ts";

const ids = (count: number) => Array.from({ length: count }, (_, i) => `n${String(i).padStart(3, "0")}`);
const doubt = (nodeId: string) => toBinary(DoubtSchema, create(DoubtSchema, { nodeId, silentMs: 6_200 }));

function settled(nodes: number): Bench {
  const bench = new Bench();
  for (const id of ids(nodes)) bench.add(id);
  for (const [id, each] of bench.cores) bench.feed(id, each.localChanged(bench.nowMs, local([])));
  bench.advance(20_000);
  return bench;
}

/** Returns a node that hears from none of the other members. */
function deaf(nodes: number): ClusterCore {
  const self = core("n000");
  self.localChanged(START_MS, local([]));
  self.members(START_MS, ids(nodes).map((id) => member(id)));
  return self;
}

Deno.test("an idle cluster gossips nothing, and each node watches three others", () => {
  const bench = settled(12), { eventBytes, log: { length } } = bench;
  bench.advance(120_000);
  assert.deepEqual([bench.eventBytes, bench.log.slice(length).filter(isCheck)], [eventBytes, []]);
  for (const each of bench.cores.values()) assert.equal(each.sizes.watchedNodes, WATCHERS);
});

Deno.test("rule 2f: no node becomes stale by a doubt alone", () => {
  const bench = settled(8);
  for (const [id, each] of bench.cores) {
    bench.feed(id, each.userEvent(bench.nowMs, GOSSIP.doubt, doubt("n007")));
  }
  bench.advance(60_000);
  assert.deepEqual(bench.log.filter(({ effect }) => effect.kind === "note"), []);
  for (const each of bench.cores.values()) assert.equal(each.sizes.watchedNodes, WATCHERS);
});

Deno.test("a member with another protocol does not fail by its silence, or by a doubt", () => {
  const bench = settled(4);
  bench.members.set("silent", member("silent"));
  bench.members.set("refused", member("refused", { tags: { [TAG.protocol]: "2", [TAG.id]: "refused" } }));
  bench.shareMembers();
  for (const [id, each] of bench.cores) {
    bench.feed(id, each.userEvent(bench.nowMs, GOSSIP.doubt, doubt("refused")));
  }
  bench.advance(300_000);
  for (const each of bench.cores.values()) {
    assert.deepEqual(each.unreachable(["refused", "silent"]), ["silent"]);
  }
});

Deno.test("all nodes date a failure by the last heartbeat, also those that get none", () => {
  const bench = settled(12);
  bench.advance(60_000);
  const diedMs = bench.nowMs;
  bench.cut.add("n003");
  bench.advance(30_000);
  for (const [id, each] of bench.cores) {
    const earlyMs = diedMs - each.reads.presence("n003").lastAliveMs!;
    assert.ok(id === "n003" || earlyMs >= 0 && earlyMs <= HEARTBEAT_MS, `${id}: ${earlyMs}`);
  }
});

Deno.test("rule 2c: a node finds a change that it has missed by comparing summaries", () => {
  const bench = settled(12), owner = bench.cores.get("n000")!;
  // Not even the owner's watchers receive the change, or the heartbeat that follows it.
  owner.localChanged(bench.nowMs, local([workload("aaaaaaaaaaaa")]));
  owner.tick(bench.nowMs + HEARTBEAT_MS);
  bench.advance(5 * HEARTBEAT_MS);
  for (const each of bench.cores.values()) assert.equal(each.list().length, 1);
});

Deno.test("a node that joins after an agent has fallen silent finds that too", () => {
  const bench = new Bench();
  bench.cut.add("n003");
  for (const id of ids(12)) bench.feed(id, bench.add(id).localChanged(bench.nowMs, local([])));
  bench.advance(30_000);
  const late = bench.add("n099");
  bench.feed("n099", late.localChanged(bench.nowMs, local([])));
  bench.advance(20_000);
  assert.deepEqual([late.lifeOf("n003"), late.hasJoined], ["stale", true]);
});

/** Returns how long after its last heartbeat a silent agent is stale, in milliseconds, if `deaths` machines die together with it. */
function timeUntilStale(deaths: number): number {
  const bench = settled(12), self = bench.cores.get("n000")!, diedMs = bench.nowMs;
  const dead = ["n002", "n005", "n008"].slice(0, deaths);
  for (const id of [...dead, "n011"]) bench.cut.add(id);
  while (self.lifeOf("n011") === "live") {
    bench.advance(200);
    for (const { nodeId, effect } of bench.log.splice(0)) {
      if (effect.kind !== "probe-machine" || !dead.includes(effect.nodeId)) continue;
      bench.feed(nodeId, bench.cores.get(nodeId)!.machineIsSilent(bench.nowMs, effect));
    }
  }
  for (const id of dead) assert.equal(self.lifeOf(id), "stale");
  return bench.nowMs - diedMs;
}

Deno.test("rule 2f: after many deaths, a silent agent on a machine that answers gets more time", () => {
  const usualMs = timeUntilStale(MANY_DEATHS - 1), longerMs = timeUntilStale(MANY_DEATHS);
  assert(usualMs <= (MISSED_HEARTBEATS + 1) * HEARTBEAT_MS, `${usualMs}`);
  assert(longerMs > AFTERMATH_MS && longerMs <= AFTERMATH_MS + usualMs, `${longerMs}`);
});

Deno.test("rule 8: a node that hears nobody watches more nodes, but gossips few doubts", () => {
  const self = deaf(300);
  let [doubts, most] = [0, 0], pending: ClusterEffect[] = [];
  for (let nowMs = START_MS; nowMs < START_MS + 20_000; nowMs += 700) {
    const probes = pending.filter((effect) => effect.kind === "probe-machine");
    pending = [...probes.flatMap((probe) => self.machineIsSilent(nowMs, probe)), ...self.tick(nowMs)];
    doubts += pending.filter((effect) => effect.kind === "event" && effect.name === GOSSIP.doubt).length;
    most = Math.max(most, self.sizes.watchedNodes);
  }
  assert.deepEqual([self.hasMajority, doubts], [false, MAX_DOUBTS]);
  assert(most >= MAX_WATCHED && most <= 2 * MAX_WATCHED + WATCHERS);
});

Deno.test("rule 8: the number of machines that are probed at a time is limited", () => {
  const self = deaf(MAX_MACHINE_PROBES + 11), nowMs = START_MS + 3_000;
  const probes = (effects: ClusterEffect[]) => effects.filter(({ kind }) => kind === "probe-machine").length;
  const first = ids(MAX_MACHINE_PROBES + 11).flatMap((id) => self.userEvent(nowMs, GOSSIP.doubt, doubt(id)));
  assert.deepEqual([probes(first), probes(self.tick(nowMs + 1_300))], [MAX_MACHINE_PROBES, 10]);
});

function isCheck({ effect: { kind } }: { effect: ClusterEffect }): boolean {
  return kind === "fetch" || kind === "probe-machine";
}
