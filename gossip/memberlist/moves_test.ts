import assert from "node:assert/strict";
import { encodeAlive, encodeDead, encodeSuspect } from "../codec/messages.ts";
import { encodeLeave } from "../codec/serf_messages.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { MessageType, NodeState } from "../codec/types.ts";
import { Endpoint } from "../endpoint.ts";
import { Bench } from "../testing.ts";
import { type MemberlistConfig, PROFILES } from "./config.ts";

const FROM = new Endpoint(new Uint8Array([127, 0, 0, 9]), 9);
const USER = new Uint8Array([MessageType.user]);
/** Settings with which a core behaves like a stock agent. */
const STOCK: Partial<MemberlistConfig> = {
  verifyMoves: false,
  lastCall: false,
  deadNodeReclaimMs: undefined,
  eager: undefined,
  // Prevents suspicions during the test.
  probeIntervalMs: 60_000,
};

function cluster(size: number): Bench {
  const bench = new Bench();
  for (let i = 0; i < size; i++) {
    bench.add(`n${i}`, 1000 + i);
    if (i > 0) assert.equal(bench.join(`n${i}`, "n0"), undefined);
  }
  bench.advance(5_000);
  return bench;
}

function inject(bench: Bench, to: string, packet: Uint8Array): void {
  bench.cores.get(to)!.memberlist.receivePacket(bench.nowMs, FROM, packet);
}

/** Makes a node refute a suspicion, which raises its incarnation to `incarnation`. */
function raise(bench: Bench, name: string, incarnation: number): void {
  inject(bench, name, encodeSuspect({ incarnation: incarnation - 1, node: name, from: "x" }));
  bench.advance(2_000);
}

function view(bench: Bench, of: string, node: string) {
  const { state, incarnation, endpoint } = bench.cores.get(of)!.memberlist.node(node)!;
  return { state, incarnation, port: endpoint.port };
}

for (const size of [3, 5, 12, 30]) {
  for (const incarnation of [1, 9]) {
    Deno.test(`${size} nodes, incarnation ${incarnation}: a node moves without a failure event`, () => {
      const bench = cluster(size);
      if (incarnation > 1) raise(bench, "n2", incarnation);
      for (const events of bench.events.values()) events.length = 0;
      bench.add("n2", 2002);
      assert.equal(bench.join("n2", "n0"), undefined);
      bench.advance(20_000);
      for (const [name, events] of bench.events) {
        const gone = events.filter(({ kind }) => kind === "member-failed" || kind === "member-leave");
        assert.deepEqual(gone, [], name);
        const { state, port } = view(bench, name, "n2");
        assert.deepEqual([state, port], [NodeState.alive, 2002], name);
      }
    });
  }
}

Deno.test("an unannounced leave is a suspicion that a running node refutes", () => {
  const bench = cluster(4);
  const goodbye = encodeDead({ incarnation: 1, node: "n2", from: "n2" });
  inject(bench, "n0", goodbye);
  assert.equal(view(bench, "n0", "n2").state, NodeState.suspect);
  bench.advance(2_000);
  assert.deepEqual(view(bench, "n0", "n2"), { state: NodeState.alive, incarnation: 2, port: 1002 });
  bench.cut("n2");
  inject(bench, "n0", encodeDead({ incarnation: 2, node: "n2", from: "n2" }));
  bench.advance(20_000);
  assert.equal(bench.cores.get("n0")!.members.get("n2")!.snapshot().status, "failed");
});

Deno.test("an unannounced leave is forwarded once for stock agents", () => {
  const bench = cluster(4);
  const goodbye = encodeDead({ incarnation: 7, node: "n3", from: "n3" });
  bench.cut("n3");
  const passedOn = new Set<string>();
  bench.onPacket = (from, _to, messages) => {
    if (messages.some((message) => message.join() === goodbye.join())) passedOn.add(from);
  };
  inject(bench, "n0", goodbye);
  bench.advance(1_000);
  assert.deepEqual([...passedOn].sort(), ["n0", "n1", "n2"]);
  passedOn.clear();
  bench.advance(1_000);
  assert.deepEqual([...passedOn], []);
});

Deno.test("a leave or death at a former address does not affect a moved node", () => {
  const bench = cluster(3);
  raise(bench, "n2", 5);
  const { memberlist, members } = bench.cores.get("n0")!;
  const moved = bench.add("n2", 2002).memberlist.self.toAlive();
  inject(bench, "n0", encodeAlive(moved));
  bench.advance(600);
  const here = { state: NodeState.alive, incarnation: 1, port: 2002 };
  assert.deepEqual(view(bench, "n0", "n2"), here);
  const leave = encodeLeave({ ltime: members.clock.time, node: "n2", prune: false });
  inject(bench, "n0", concatBytes([USER, leave]));
  assert.equal(members.get("n2")!.snapshot().status, "leaving");
  for (const from of ["n2", "n1"]) inject(bench, "n0", encodeDead({ incarnation: 5, node: "n2", from }));
  assert.deepEqual(view(bench, "n0", "n2"), here);
  inject(bench, "n0", encodeAlive({ ...moved, incarnation: 6 }));
  inject(bench, "n0", encodeDead({ incarnation: 6, node: "n2", from: "n2" }));
  assert.equal(memberlist.node("n2")!.state, NodeState.left, "but one of afterwards does");
});

Deno.test("a node that moves and fails before refuting its old incarnation is detected", () => {
  const bench = cluster(3);
  raise(bench, "n2", 5);
  inject(bench, "n0", encodeAlive(bench.add("n2", 2002).memberlist.self.toAlive()));
  bench.advance(600);
  assert.deepEqual(view(bench, "n0", "n2"), { state: NodeState.alive, incarnation: 1, port: 2002 });
  bench.cut("n2");
  bench.advance(20_000);
  assert.equal(view(bench, "n0", "n2").state, NodeState.dead);
});

Deno.test("an address verification without any response is repeated", () => {
  const bench = cluster(3);
  const moved = bench.add("n2", 2002).memberlist.self.toAlive();
  bench.deafen("n2");
  inject(bench, "n0", encodeAlive(moved));
  bench.advance(3 * PROFILES.lan.probeTimeoutMs);
  assert.equal(view(bench, "n0", "n2").port, 1002);
  bench.deafen("n2", false);
  bench.advance(PROFILES.lan.probeTimeoutMs);
  assert.deepEqual(view(bench, "n0", "n2"), { state: NodeState.alive, incarnation: 1, port: 2002 });
});

Deno.test("an update during an address verification is kept", () => {
  const bench = cluster(3);
  const moved = bench.add("n2", 2002).memberlist.self.toAlive();
  inject(bench, "n0", encodeAlive(moved));
  inject(bench, "n0", encodeAlive({ ...moved, incarnation: 4 }));
  inject(bench, "n0", encodeAlive({ ...moved, port: 1, incarnation: 8 }));
  inject(bench, "n0", encodeAlive({ ...moved, incarnation: 3 }));
  bench.advance(600);
  assert.deepEqual(view(bench, "n0", "n2"), { state: NodeState.alive, incarnation: 4, port: 2002 });
});

Deno.test("stock agents learn of a moved node with the next gossip round", () => {
  const bench = new Bench();
  for (const [i, name] of ["a", "b", "c"].entries()) {
    bench.add(name, 1000 + i, { memberlist: STOCK });
    if (i > 0) assert.equal(bench.join(name, "a"), undefined);
  }
  bench.advance(5_000);
  bench.add("d", 1003);
  bench.add("c", 2002);
  assert.equal(bench.join("c", "d"), undefined);
  raise(bench, "c", 9);
  assert.equal(bench.cores.get("c")!.sizes.broadcasts, 0, "all known members have received its message");
  assert.equal(bench.join("c", "a"), undefined);
  const { probeTimeoutMs, gossipIntervalMs } = PROFILES.lan;
  bench.advance(probeTimeoutMs);
  assert.equal(view(bench, "a", "c").state, NodeState.left);
  bench.advance(gossipIntervalMs);
  for (const name of ["a", "b"]) {
    const { state, port } = view(bench, name, "c");
    assert.deepEqual([state, port], [NodeState.alive, 2002], name);
  }
});

for (const size of [2, 3, 30]) {
  Deno.test(`${size} nodes: a running node moves without a failure or a conflict`, () => {
    const bench = cluster(size);
    bench.advance(60_000); // until all have joined
    for (const events of bench.events.values()) events.length = 0;
    bench.cores.get("n1")!.moveTo(bench.nowMs, new Endpoint(new Uint8Array([127, 0, 0, 1]), 2001));
    bench.advance(3_000);
    for (const name of bench.cores.keys()) assert.equal(view(bench, name, "n1").port, 2001, name);
    bench.advance(60_000);
    for (const [name, events] of bench.events) {
      assert.deepEqual(events.map(({ kind }) => kind), ["member-update"], name);
    }
  });
}

Deno.test("a node that answers at its former address is not in conflict with itself", () => {
  const bench = cluster(2);
  const core = bench.cores.get("n1")!;
  const former = core.memberlist.self.toAlive();
  core.moveTo(bench.nowMs, new Endpoint(former.addr, 2001));
  bench.advance(3_000);
  bench.onPacket = (from, to) =>
    assert.notEqual(`${from} ${to.port}`, `n1 ${former.port}`, "it pings itself");
  inject(bench, "n1", encodeAlive(former));
  bench.advance(3_000);
});

Deno.test("a node whose network returns contacts the failed members at once", () => {
  const bench = cluster(2);
  bench.cut("n1");
  bench.advance(100_000);
  assert.equal(bench.cores.get("n1")!.members.aliveCount, 1);
  bench.cut("n1", false);
  bench.cores.get("n1")!.reconnect(bench.nowMs);
  bench.advance(1_500);
  for (const core of bench.cores.values()) assert.equal(core.members.aliveCount, 2);
});
