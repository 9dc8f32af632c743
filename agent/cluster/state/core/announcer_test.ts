import assert from "node:assert/strict";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { seededRandom } from "../../../../gossip/random.ts";
import { HeartbeatSchema, StateUpdateSchema } from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import { Announcer, clusterEventSubject, heartbeatMs } from "./announcer.ts";
import { FOLLOW_UP_MS, HEARTBEAT_MS, HEARTBEATS_PER_DIGEST, MAX_DELTAS, MAX_EVENT_BYTES } from "./limits.ts";
import { OwnState } from "./own_state.ts";
import { GOSSIP } from "./tags.ts";
import { local, spawnRequest, workload } from "./testing.ts";

function announced() {
  const own = new OwnState({ node: { id: "a", name: "a", ip: "" }, agentVersion: "1", incarnation: 7n });
  const announcer = new Announcer({ own, isMixed: () => false, random: seededRandom(1), records: () => 0n });
  const change = (restarts: number, nowMs: number) => {
    const updates = own.update(local([workload("w", { restarts })]), { steadyMs: nowMs, wallMs: nowMs });
    return announcer.changed(updates, { nowMs, nodes: 3 });
  };
  return { own, announcer, change };
}

Deno.test("the total rate of heartbeats is constant in large clusters", () => {
  assert.deepEqual([1, 5, 50, 100, 1_000].map(heartbeatMs), [5_000, 5_000, 5_000, 10_000, 100_000]);
});

Deno.test("rule 2b: a change is announced immediately, heartbeats follow in between", () => {
  const { announcer, change } = announced();
  assert.deepEqual(announcer.tick({ nowMs: 0, nodes: 3 }), []);
  assert.equal(announcer.nextMs(), Infinity);
  assert.deepEqual(change(0, 0).map(({ name }) => name), [GOSSIP.stateDelta]);
  const nextMs = announcer.nextMs();
  assert.ok(nextMs >= 0.9 * HEARTBEAT_MS && nextMs <= HEARTBEAT_MS);
  assert.deepEqual(announcer.tick({ nowMs: nextMs - 1, nodes: 3 }), []);
  const [beat] = announcer.tick({ nowMs: nextMs, nodes: 3 });
  assert.equal(beat.name, GOSSIP.heartbeat);
  assert.equal(fromBinary(HeartbeatSchema, beat.payload).version, 1n);
});

Deno.test("in a large cluster follow-up heartbeats repeat a change with growing intervals", () => {
  const own = new OwnState({ node: { id: "a", name: "a", ip: "" }, agentVersion: "1", incarnation: 7n });
  const announcer = new Announcer({ own, isMixed: () => false, random: seededRandom(1), records: () => 0n });
  const nodes = 1_000;
  let nowMs = 0;
  const large = "x".repeat(MAX_EVENT_BYTES);
  // A small change is announced by a difference, a large one by a heartbeat.
  for (const [constraints, name] of [[[], GOSSIP.stateDelta], [[large], GOSSIP.heartbeat]] as const) {
    const state = local([workload("w", { sourceRequest: spawnRequest({ constraints: [...constraints] }) })]);
    const updates = own.update(state, { steadyMs: nowMs, wallMs: nowMs });
    assert.deepEqual(announcer.changed(updates, { nowMs, nodes }).map((event) => event.name), [name]);
    for (const waitMs of [FOLLOW_UP_MS, 2 * FOLLOW_UP_MS, 4 * FOLLOW_UP_MS]) {
      const nextMs = announcer.nextMs();
      assert.ok(nextMs >= nowMs + waitMs && nextMs <= nowMs + 2 * waitMs);
      assert.equal(announcer.tick({ nowMs: nextMs, nodes })[0].name, GOSSIP.heartbeat);
      nowMs = nextMs;
    }
    for (let i = 0; i < 3; i++) {
      const nextMs = announcer.nextMs();
      assert.ok(nextMs >= nowMs + 0.8 * heartbeatMs(nodes) && nextMs <= nowMs + heartbeatMs(nodes));
      assert.equal(announcer.tick({ nowMs: nextMs, nodes })[0].name, GOSSIP.heartbeat);
      nowMs = nextMs;
    }
  }
});

Deno.test("many consecutive changes are combined", () => {
  const { own, announcer, change } = announced();
  let events = 0;
  for (let i = 0; i < 50; i++) events += change(i, i).length;
  assert.equal(events, MAX_DELTAS);
  const toldMs = announcer.nextMs();
  assert.ok(toldMs > 49 && toldMs < 200);
  const [rest] = announcer.tick({ nowMs: toldMs, nodes: 3 });
  const update = fromBinary(StateUpdateSchema, rest.payload);
  assert.deepEqual([update.baseVersion, update.state!.version], [BigInt(MAX_DELTAS), own.at.version]);
  assert.equal(own.at.version, 50n);
});

Deno.test("a change too large for events is announced by a heartbeat", () => {
  const { own, announcer, change } = announced();
  change(0, 0);
  const large = local([
    workload("w", { sourceRequest: spawnRequest({ constraints: ["x".repeat(MAX_EVENT_BYTES)] }) }),
  ]);
  const updates = own.update(large, { steadyMs: 1, wallMs: 1 });
  const events = announcer.changed(updates, { nowMs: 1, nodes: 3 });
  assert.deepEqual(events.map(({ name }) => name), [GOSSIP.heartbeat]);
  for (const { name, payload } of events) assert.ok(name.length + payload.length <= MAX_EVENT_BYTES);
});

Deno.test("a small record is sent at once; large ones and bursts are announced by the records' digest", () => {
  let digest = 0n;
  const own = new OwnState({ node: { id: "a", name: "a", ip: "" }, agentVersion: "1", incarnation: 7n });
  const announcer = new Announcer({
    own,
    isMixed: () => false,
    random: seededRandom(1),
    records: () => digest,
  });
  const options = { nowMs: 0, nodes: 3 };
  announcer.changed(own.update(local([]), { steadyMs: 0, wallMs: 0 }), options);
  const write = (bytes: number, nowMs: number) => {
    digest++;
    return announcer.recordWritten(new Uint8Array(bytes), { nowMs, nodes: 3 });
  };
  assert.deepEqual(write(600, 1_000), [
    { kind: "event", name: GOSSIP.record, payload: new Uint8Array(600), agentsOnly: true },
  ]);
  const [beat] = write(MAX_EVENT_BYTES, 1_000);
  assert.equal(fromBinary(HeartbeatSchema, beat.payload).records, digest);
  const events = Array.from({ length: 20 }, () => write(100, 1_000)).flat();
  assert.deepEqual(events.map(({ name }) => name), Array(MAX_DELTAS - 2).fill(GOSSIP.record));
  const nextMs = announcer.nextMs();
  assert.deepEqual(announcer.tick({ nowMs: nextMs, nodes: 3 }).map(({ name }) => name), [GOSSIP.heartbeat]);
  assert.ok(nextMs <= 1_100);
});

Deno.test("heartbeats contain the records' digest after a change, and now and then", () => {
  const own = new OwnState({ node: { id: "a", name: "a", ip: "" }, agentVersion: "1", incarnation: 7n });
  let digest = 5n;
  const announcer = new Announcer({
    own,
    isMixed: () => false,
    random: seededRandom(1),
    records: () => digest,
  });
  own.update(local([]), { steadyMs: 0, wallMs: 0 });
  const digests = Array.from({ length: 2 * HEARTBEATS_PER_DIGEST + 2 }, (_, i) => {
    if (i === HEARTBEATS_PER_DIGEST + 2) digest = 6n;
    const [event] = announcer.tick({ nowMs: i * 60_000, nodes: 3 });
    return (i === 0
      ? fromBinary(StateUpdateSchema, event.payload)
      : fromBinary(HeartbeatSchema, event.payload)).records;
  });
  const none = (count: number) => Array(count).fill(0n);
  const rest = HEARTBEATS_PER_DIGEST - 1;
  assert.deepEqual(digests, [5n, ...none(rest), 5n, 0n, 6n, ...none(rest)]);
});

Deno.test("only valid heartbeats have a subject", () => {
  const payload = toBinary(HeartbeatSchema, create(HeartbeatSchema, { nodeId: "a", version: 3n }));
  assert.equal(clusterEventSubject({ name: GOSSIP.heartbeat, payload }), "a");
  assert.equal(clusterEventSubject({ name: GOSSIP.stateDelta, payload }), undefined);
  assert.equal(clusterEventSubject({ name: "deploy", payload }), undefined);
  assert.equal(clusterEventSubject({ name: GOSSIP.heartbeat, payload: new Uint8Array([255]) }), undefined);
});
