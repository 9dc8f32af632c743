import assert from "node:assert/strict";
import { generateKeyPairSync, sign, verify } from "node:crypto";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  NodeStateResponseSchema,
  TombstoneSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  HeartbeatSchema,
  type StateUpdate,
  StateUpdateSchema,
} from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { StateSigner, StateVerifier } from "./contract.ts";
import {
  MAX_SHARED,
  MAX_STATE_BYTES,
  MAX_STATE_WORKLOADS,
  MAX_STATED_TOMBSTONES,
  MAX_STATES,
} from "./limits.ts";
import { OwnState } from "./broadcast/own_state.ts";
import { Interner, type Outcome, StateTable } from "./state_table.ts";
import { local, member, spawnRequest, workload } from "./testing.ts";

const at = (ms: number) => ({ steadyMs: ms, wallMs: 1_000_000 + ms });
const wire = (update: StateUpdate) => fromBinary(StateUpdateSchema, toBinary(StateUpdateSchema, update));

function pair(options: { signer?: StateSigner; verifier?: StateVerifier } = {}) {
  const node = { id: "a", name: "alpha", ip: "10.0.0.1" };
  const own = new OwnState({ node, agentVersion: "1", incarnation: 7n, signer: options.signer });
  const table = new StateTable({ selfId: "self", verifier: options.verifier });
  table.member(member("a"), 0);
  return { own, table };
}

function applied(outcome: Outcome): string[] {
  assert.equal(
    outcome.kind,
    "applied",
    JSON.stringify(outcome, (_, v) => typeof v === "bigint" ? `${v}` : v),
  );
  return outcome.kind === "applied" ? [...outcome.ids].sort() : [];
}

Deno.test("a state followed by differences has its owner's hash", () => {
  const { own, table } = pair();
  for (const update of own.update(local([workload("a1")]), at(0))) {
    applied(table.apply(wire(update), "event"));
  }
  for (const update of own.update(local([workload("a1"), workload("a2")], { tags: { zone: "b" } }), at(1))) {
    assert.deepEqual(applied(table.apply(wire(update), "event")), ["a2"]);
  }
  for (const update of own.update(local([workload("a2")], { tags: { zone: "b" } }), at(2))) {
    assert.deepEqual(applied(table.apply(wire(update), "event")), ["a1"]);
  }
  const state = table.get("a")!.state!;
  assert.deepEqual([...state.workloads.keys()], ["a2"]);
  assert.equal(state.header.tags.zone, "b");
  assert.equal(state.header.node!.name, "alpha");
  assert.equal(table.compare(own.heartbeat()), undefined);
});

Deno.test("differences to unknown versions are reported as missing", () => {
  const { own, table } = pair();
  const [first] = own.update(local([workload("a1")]), at(0));
  const [second] = own.update(local([workload("a2")]), at(1));
  const [third] = own.update(local([workload("a3")]), at(2));
  assert.deepEqual(table.apply(wire(second), "event"), { kind: "missing", since: undefined });
  applied(table.apply(wire(first), "event"));
  assert.deepEqual(table.apply(wire(third), "event"), {
    kind: "missing",
    since: { incarnation: 7n, version: 1n },
  });
  applied(table.apply(wire(own.since({ incarnation: 7n, version: 1n })), "owner"));
  assert.equal(table.apply(wire(second), "event").kind, "old");
  assert.equal(table.apply(wire(third), "event").kind, "old");
  assert.deepEqual([...table.get("a")!.state!.workloads.keys()], ["a3"]);
});

Deno.test("a heartbeat reveals missing differences and whole states", () => {
  const { own, table } = pair();
  assert.deepEqual(table.compare(own.heartbeat()), { since: undefined });
  for (const update of own.update(local([workload("a1")]), at(0))) {
    applied(table.apply(wire(update), "event"));
  }
  assert.equal(table.compare(own.heartbeat()), undefined);
  own.update(local([workload("a2")]), at(1));
  assert.deepEqual(table.compare(own.heartbeat()), { since: { incarnation: 7n, version: 1n } });
  const beat = (init: { incarnation: bigint; version: bigint; hash?: bigint }) =>
    create(HeartbeatSchema, { nodeId: "a", hash: 0n, ...init });
  assert.equal(table.compare(beat({ incarnation: 6n, version: 90n })), undefined);
  assert.deepEqual(table.compare(beat({ incarnation: 8n, version: 1n })), { since: undefined });
  assert.deepEqual(table.compare(beat({ incarnation: 7n, version: 1n })), { since: undefined });
});

Deno.test("rule 2a: a new incarnation replaces the known state", () => {
  const { own, table } = pair();
  for (const update of own.update(local([workload("a1")]), at(0))) {
    applied(table.apply(wire(update), "event"));
  }
  const old = wire(own.whole());
  own.outbid(9n, 1);
  own.update(local([workload("a2")]), at(2));
  assert.deepEqual(applied(table.apply(wire(own.whole()), "owner")), ["a1", "a2"]);
  assert.equal(table.apply(old, "relay").kind, "old");
});

Deno.test("rule 1c: content with another hash is accepted only from its owner", () => {
  const { own, table } = pair();
  own.update(local([workload("a1")]), at(0));
  const forged = wire(own.whole());
  forged.state!.workloads[0].generation = 99n;
  assert.equal(table.apply(forged, "relay").kind, "refused");
  assert.deepEqual(table.apply(forged, "event"), { kind: "missing", since: undefined });
  applied(table.apply(forged, "owner"));
});

Deno.test("signatures cover whole states and differences", () => {
  const { privateKey, publicKey } = generateKeyPairSync("ed25519");
  const signer: StateSigner = {
    publicKey: new Uint8Array(publicKey.export({ type: "spki", format: "der" })),
    rotations: [],
    sign: (bytes) => sign(null, bytes, privateKey).toString("base64"),
  };
  const verifier: StateVerifier = {
    verify({ bytes, signature }) {
      if (signature === "") return "unsigned";
      return verify(null, bytes, publicKey, new Uint8Array(Uint8Array.fromBase64(signature)))
        ? "verified"
        : { refused: "its signature is not of its owner" };
    },
  };
  const { own, table } = pair({ signer, verifier });
  for (const update of own.update(local([workload("a1")]), at(0))) {
    applied(table.apply(wire(update), "event"));
  }
  const bury = own.bury(create(TombstoneSchema, { id: "t", generation: 1n, stoppedAtMs: 1n }), 1);
  for (const update of bury) applied(table.apply(wire(update), "event"));
  const [change] = own.update(local([workload("a1"), workload("a2")]), at(2));
  const tampered = wire(change);
  tampered.state!.tombstones.push(create(TombstoneSchema, { id: "a1", generation: 9n }));
  assert.equal(table.apply(tampered, "event").kind, "refused");
  applied(table.apply(wire(change), "event"));
  // Another node learns the state from this one.
  const other = new StateTable({ selfId: "other", verifier });
  other.member(member("a"), 0);
  for (const update of table.updates()) {
    assert.deepEqual(applied(other.apply(wire(update), "relay")), ["a1", "a2"]);
  }
});

Deno.test("states of non-members are rejected", () => {
  const { own, table } = pair();
  own.update(local([]), at(0));
  const stranger = wire(own.whole());
  stranger.state!.node!.id = "stranger";
  assert.equal(table.apply(stranger, "event").kind, "refused");
  table.member(member("a", { tags: {} }), 0);
  assert.equal(table.apply(wire(own.whole()), "event").kind, "refused");
  assert.equal(table.apply(create(StateUpdateSchema), "event").kind, "refused");
});

Deno.test("rule 8: states beyond the limits are rejected", () => {
  const { own, table } = pair();
  own.update(local([]), at(0));
  const many = wire(own.whole());
  many.state!.workloads = Array.from({ length: MAX_STATE_WORKLOADS + 1 }, (_, i) => workload(`w${i}`));
  assert.match(reason(table.apply(many, "owner")), /workloads/);
  const large = wire(own.whole());
  large.state!.workloads = Array.from(
    { length: Math.ceil(MAX_STATE_BYTES / (1 << 20)) },
    (_, i) => workload(`w${i}`, { reason: "x".repeat(1 << 20) }),
  );
  assert.match(reason(table.apply(large, "owner")), /bytes/);
  const buried = wire(own.whole());
  buried.state!.tombstones = Array.from({ length: MAX_STATED_TOMBSTONES + 1 }, () => create(TombstoneSchema));
  assert.match(reason(table.apply(buried, "owner")), /tombstones/);
  for (let i = 1; i < MAX_STATES; i++) table.member(member(`n${i}`), 0);
  assert.equal(table.member(member("one more"), 0), undefined);
});

Deno.test("the state of a Go node is replaced completely", () => {
  const { table } = pair();
  table.member(member("go", { tags: {} }), 0);
  const state = (ids: string[]) =>
    create(NodeStateResponseSchema, { workloads: ids.map((id) => workload(id)) });
  assert.deepEqual(applied(table.applyForeign("go", state(["g1", "g2"]))), ["g1", "g2"]);
  assert.deepEqual(applied(table.applyForeign("go", state(["g2"]))), ["g1", "g2"]);
  assert.deepEqual([...table.get("go")!.state!.workloads.keys()], ["g2"]);
  assert.deepEqual([...table.updates()], []);
});

function reason(outcome: Outcome): string {
  return outcome.kind === "refused" ? outcome.reason : outcome.kind;
}

Deno.test("equal parts of workloads are deduplicated", () => {
  const sharing = new Interner();
  const request = () =>
    spawnRequest({ ports: { 443: 8443, 80: 8080 }, env: ["A=***"], args: ["x", "y"], constraints: ["a=b"] });
  const [one, two] = ["1", "2"].map((id) => sharing.share(workload(id, { sourceRequest: request() })));
  assert.equal(one.sourceRequest!.ports, two.sourceRequest!.ports);
  assert.equal(one.sourceRequest!.args, two.sourceRequest!.args);
  assert.deepEqual(one.sourceRequest, request());
  const other = sharing.share(workload("3", { sourceRequest: spawnRequest({ ports: { 80: 1 } }) }));
  assert.deepEqual(other.sourceRequest!.ports, { 80: 1 });
  assert.deepEqual(sharing.share(workload("4", { sourceRequest: undefined })).sourceRequest, undefined);
});

Deno.test("rule 8: the number of shared objects is limited", () => {
  const sharing = new Interner();
  for (let i = 0; i < 2 * MAX_SHARED + 10; i++) {
    const sourceRequest = spawnRequest({ imageRef: `image-${i}`, args: [`${i}`], ports: { [i + 1]: 80 } });
    sharing.share(workload("w", { sourceRequest }));
    assert.ok(sharing.size <= 3 * MAX_SHARED);
  }
});
