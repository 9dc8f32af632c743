import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { create } from "@bufbuild/protobuf";
import { NodeStateResponseSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterMember } from "../../cluster/core/contract.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { beaconView } from "./beacon_service.ts";
import { idBytes } from "./identity.ts";
import { MIN_LOSS_SAMPLES, type ProbeResult } from "./line_quality.ts";
import { verifyBeacon } from "./testing.ts";
import { NodeBeacon } from "./node_beacon.ts";
import { memoryIdentity } from "./testing.ts";

const engine = {
  runtimes: () => Promise.resolve(["runc"]),
  health: () => Promise.resolve({ version: "1.7.24" }),
};

/** Returns the id of a test peer. */
const idOf = (name: string) => `00000000-0000-8000-8000-${name.charCodeAt(0).toString(16).padStart(12, "0")}`;

const member = (name: string): ClusterMember => {
  return { id: idOf(name), name, status: "alive", address: { host: "::1", port: 1 }, tags: {} };
};

/** Starts a beacon among peers with simulated probes. */
async function beaconAmong(peers: Record<string, number>, nodes: NodeSummary[] = []) {
  let probed: (outcome: ProbeResult) => void = () => {};
  let happened: (member: ClusterMember, what: string) => void = () => {};
  const queueDepth = { total: 0 };
  const identity = memoryIdentity();
  const changes = { count: 0 };
  const beacon = await NodeBeacon.open({
    identity,
    nodeName: "n1",
    version: "test",
    engine,
    config: { pricePerGb: 0.25, reputation: 0.7 },
    onChange: () => changes.count++,
    log: silentLog,
  });
  beacon.connect(
    {
      serf: {
        queueDepth,
        listenProbes(listener) {
          probed = listener;
          return () => {};
        },
        rttMs: (name) => peers[name],
        isAlive: (name) => name in peers,
      },
      named: (name) => member(name),
      listen({ memberEvent }) {
        happened = memberEvent!;
        return () => {};
      },
    },
    { nodes: () => nodes },
  );
  return {
    beacon,
    identity,
    changes,
    queueDepth,
    probe: (node: string, rttMs?: number) =>
      probed({ node, via: rttMs === undefined ? "failed" : "direct", rttMs }),
    fails: (name: string) => happened(member(name), "failed"),
  };
}

/** Returns the measurements of the path to a peer. */
function line(beacon: NodeBeacon, name: string) {
  const { reputation: _reputation, ...figures } = beacon.measured({
    id: idOf(name),
    name,
    header: undefined,
    isVerified: true,
  });
  return figures;
}

Deno.test("a beacon contains measurements, capabilities and the operator's settings", async () => {
  const { beacon, identity, changes, queueDepth, probe, fails } = await beaconAmong({ b: 3, c: 4 });
  await using _beacon = beacon;
  const first = beacon.metadata();
  assert.ok(verifyBeacon(first, identity.publicKey));
  assert.ok(first.nodeCapabilities.includes("runtime:runc"));
  assert.ok(first.nodeCapabilities.includes("containerd:1.7.24"));
  assert.deepEqual([first.pricePerGb, first.reputationScore, first.latencyMs], [0.25, "0.7", 0]);

  for (let i = 0; i < 2 * MIN_LOSS_SAMPLES; i++) probe("b", i % 2 ? 40 : undefined);
  queueDepth.total = 100;
  beacon.refresh();
  const second = beacon.metadata();
  assert.deepEqual([second.latencyMs, second.packetLoss, second.queueDepth], [40, 50, 100]);
  assert.equal(changes.count, 1);
  assert.deepEqual(line(beacon, "b"), { latencyMs: 40, jitterMs: 0, packetLossPercent: 50 });
  assert.deepEqual(line(beacon, "c"), { latencyMs: 4 });
  assert.deepEqual(line(beacon, "nobody"), {});

  fails("b");
  beacon.refresh();
  assert.deepEqual([beacon.metadata().latencyMs, beacon.metadata().packetLoss], [0, 0]);
});

Deno.test("an idle node's beacon does not change", async () => {
  const { beacon, changes, probe } = await beaconAmong({ b: 3 });
  await using _beacon = beacon;
  for (let i = 0; i < 20; i++) probe("b", 3);
  beacon.refresh();
  const told = beacon.metadata();
  const before = changes.count;
  for (let i = 0; i < 1_000; i++) {
    probe("b", 2 + (i % 3));
    beacon.refresh();
  }
  assert.equal(beacon.metadata(), told);
  // The number of observations is published each time it doubles: 1, 2, 4, 8, 16 and 32.
  assert.ok(changes.count - before <= 6, `${changes.count - before} changes`);
});

/** Creates a node whose state contains these observations. */
function speaker(name: string, of: Record<string, number>, init: Partial<NodeSummary> = {}): NodeSummary {
  const observations = Object.entries(of).map(([subject, score]) => {
    return { nodeId: idBytes(idOf(subject)), score, weight: 100 };
  });
  return {
    id: idOf(name),
    name,
    isSelf: false,
    kind: "hypercore",
    life: "live",
    member: member(name),
    header: create(NodeStateResponseSchema, { beacon: { startingReputation: 0.5 }, observations }),
    workloads: 0,
    isVerified: true,
    ...init,
  };
}

Deno.test("observations are shared, and counted from verified states only", async () => {
  const nodes = [
    speaker("b", { x: 0 }),
    speaker("c", { x: 100 }),
    speaker("d", { x: 1_000 }, { isVerified: false }),
    speaker("e", { x: 1_000 }, { life: "failed" }),
  ];
  const { beacon, probe, changes } = await beaconAmong({ b: 1, c: 1 }, nodes);
  await using _beacon = beacon;
  const x = speaker("x", {});
  assert.equal(beacon.measured(x).reputation, 0.5);
  // A node without a verified identity has no reputation: it could discard a bad one with its name.
  assert.equal("reputation" in beacon.measured({ ...x, isVerified: false }), false);
  beacon.refresh();
  assert.equal(beacon.judge(x).observers, 2);
  assert.ok(beacon.measured(x).reputation! < 0.45);
  const before = changes.count;
  for (let i = 0; i < 10; i++) beacon.note(idOf("b"), "spawn-kept");
  for (let i = 0; i < 10; i++) probe("c");
  beacon.refresh();
  assert.ok(changes.count > before);
  const shared = beacon.observations();
  assert.deepEqual(shared.map(({ nodeId, score }) => [nodeId.at(-1), score]), [
    ["c".charCodeAt(0), 0],
    ["b".charCodeAt(0), 1_000],
  ]);
  beacon.refresh();
  assert.equal(beacon.observations(), shared);
});

Deno.test("a node lists its own current beacon, not the one that it has last published", async () => {
  const { beacon, identity, queueDepth } = await beaconAmong({});
  await using _ = beacon;
  const header = create(NodeStateResponseSchema, { beacon: beacon.metadata() });
  const self = { id: identity.nodeId, name: "n1", isSelf: true, isVerified: true, header } as NodeSummary;
  queueDepth.total = 100;
  beacon.refresh();
  assert.equal(beaconView(self, beacon).queueDepth, 100);
});
