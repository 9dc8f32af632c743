import assert from "node:assert/strict";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { seededRandom } from "../../../../gossip/random.ts";
import { HeartbeatSchema, StateUpdateSchema } from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import { clusterEventSubject, StateBroadcaster } from "./state_broadcaster.ts";
import { HEARTBEAT_MS, HEARTBEATS_PER_DIGEST, MAX_DELTAS, MAX_EVENT_BYTES, REFUTE_MS } from "../limits.ts";
import { OwnState } from "./own_state.ts";
import { GOSSIP } from "../tags.ts";
import { local, spawnRequest, workload } from "../testing.ts";

function announced() {
  const own = new OwnState({ node: { id: "a", name: "a", ip: "" }, agentVersion: "1", incarnation: 7n });
  const broadcaster = new StateBroadcaster({
    own,
    isMixed: () => false,
    random: seededRandom(1),
    records: () => 0n,
  });
  const change = (restarts: number, nowMs: number) => {
    const updates = own.update(local([workload("w", { restarts })]), { steadyMs: nowMs, wallMs: nowMs });
    return broadcaster.changed(updates, nowMs);
  };
  return { own, broadcaster, change };
}

Deno.test("rule 2b: a change is announced immediately, and one heartbeat follows it", () => {
  const { broadcaster, change } = announced();
  assert.deepEqual(broadcaster.tick(0), []);
  assert.equal(broadcaster.nextMs(), Infinity);
  assert.deepEqual(change(0, 0).map(({ name }) => name), [GOSSIP.stateDelta]);
  const nextMs = broadcaster.nextMs();
  assert.ok(nextMs >= 0.9 * HEARTBEAT_MS && nextMs <= HEARTBEAT_MS);
  assert.deepEqual(broadcaster.tick(nextMs - 1), []);
  const [beat] = broadcaster.tick(nextMs);
  assert.equal(beat.name, GOSSIP.heartbeat);
  assert.equal(fromBinary(HeartbeatSchema, beat.payload).version, 1n);
  assert.equal(broadcaster.nextMs(), Infinity);
});

Deno.test("a doubt is refuted at once, and further ones together a second later", () => {
  const { broadcaster, change } = announced();
  change(0, 0);
  broadcaster.tick(HEARTBEAT_MS);
  const refute = (nowMs: number) => (broadcaster.refute(nowMs), broadcaster.tick(nowMs).length);
  assert.deepEqual([10_000, 10_001, 10_500].map(refute), [1, 0, 0]);
  assert.equal(broadcaster.nextMs(), 10_000 + REFUTE_MS);
});

Deno.test("many consecutive changes are combined", () => {
  const { own, broadcaster, change } = announced();
  let events = 0;
  for (let i = 0; i < 50; i++) events += change(i, i).length;
  assert.equal(events, MAX_DELTAS);
  const toldMs = broadcaster.nextMs();
  assert.ok(toldMs > 49 && toldMs < 200);
  const [rest] = broadcaster.tick(toldMs);
  const update = fromBinary(StateUpdateSchema, rest.payload);
  assert.deepEqual([update.baseVersion, update.state!.version], [BigInt(MAX_DELTAS), own.at.version]);
  assert.equal(own.at.version, 50n);
});

Deno.test("a change too large for events is announced by a heartbeat", () => {
  const { own, broadcaster, change } = announced();
  change(0, 0);
  const large = local([
    workload("w", { sourceRequest: spawnRequest({ constraints: ["x".repeat(MAX_EVENT_BYTES)] }) }),
  ]);
  const updates = own.update(large, { steadyMs: 1, wallMs: 1 });
  const events = broadcaster.changed(updates, 1);
  assert.deepEqual(events.map(({ name }) => name), [GOSSIP.heartbeat]);
  for (const { name, payload } of events) assert.ok(name.length + payload.length <= MAX_EVENT_BYTES);
});

Deno.test("a small record is sent at once; large ones and bursts are announced by the records' digest", () => {
  let digest = 0n;
  const own = new OwnState({ node: { id: "a", name: "a", ip: "" }, agentVersion: "1", incarnation: 7n });
  const broadcaster = new StateBroadcaster({
    own,
    isMixed: () => false,
    random: seededRandom(1),
    records: () => digest,
  });
  broadcaster.changed(own.update(local([]), { steadyMs: 0, wallMs: 0 }), 0);
  const write = (bytes: number, nowMs: number) => {
    digest++;
    return broadcaster.recordWritten(new Uint8Array(bytes), nowMs);
  };
  assert.deepEqual(write(600, 1_000), [
    { kind: "event", name: GOSSIP.record, payload: new Uint8Array(600), agentsOnly: true },
  ]);
  const [beat] = write(MAX_EVENT_BYTES, 1_000);
  assert.equal(fromBinary(HeartbeatSchema, beat.payload).records, digest);
  const events = Array.from({ length: 20 }, () => write(100, 1_000)).flat();
  assert.deepEqual(events.map(({ name }) => name), Array(MAX_DELTAS - 2).fill(GOSSIP.record));
  const nextMs = broadcaster.nextMs();
  assert.deepEqual(broadcaster.tick(nextMs).map(({ name }) => name), [GOSSIP.heartbeat]);
  assert.ok(nextMs <= 1_100);
});

Deno.test("heartbeats contain the records' digest after a change, and now and then", () => {
  const own = new OwnState({ node: { id: "a", name: "a", ip: "" }, agentVersion: "1", incarnation: 7n });
  let digest = 5n;
  const broadcaster = new StateBroadcaster({
    own,
    isMixed: () => false,
    random: seededRandom(1),
    records: () => digest,
  });
  own.update(local([]), { steadyMs: 0, wallMs: 0 });
  const digests = Array.from({ length: 2 * HEARTBEATS_PER_DIGEST + 2 }, (_, i) => {
    if (i === HEARTBEATS_PER_DIGEST + 2) digest = 6n;
    broadcaster.refute(i * 60_000);
    const [event] = broadcaster.tick(i * 60_000);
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
