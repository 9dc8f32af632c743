import assert from "node:assert/strict";
import { SPARE_CANDIDATES } from "../../storage/images/spare_candidates.ts";
import { LossPeerService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { fake, fakeClients } from "../../../tests/support/fake.ts";
import { MAX_SAMPLED_NODES } from "../connectivity/own_network.ts";
import { ClusterCheck, type ClusterCheckOptions } from "./cluster_check.ts";
import { Scene } from "./core/testing.ts";
import { MAX_JUDGED } from "./predictions.ts";

Deno.test("the check of a thousand nodes does bounded work, and says what it has omitted", async () => {
  const scene = new Scene(1_000);
  for (let i = 0; i < 10_000; i++) {
    scene.run(
      i < 4_000 ? `app${i % 999}/web.${i}` : `solo${i}`,
      { memory: 64 },
      { nodeId: `n${i % 1_000 + 1}` },
    );
  }
  const count = { probes: 0, ports: 0, evaluations: 0, looks: 0, senders: 0, firewalls: 0 };
  const probe = (nodeId: string) => ({ peerIds }: { peerIds: string[] }) => {
    count.probes++;
    count.ports += peerIds.length;
    return Promise.resolve({ ...scene.nodes.get(nodeId)!.probe, nowMs: BigInt(Date.now()) });
  };
  const judge = () => (count.evaluations++, () => void count.looks++);
  const check = new ClusterCheck(fake<ClusterCheckOptions>({
    nodeId: "another",
    snapshots: {
      take: () => ({ ...scene, headcount: scene.headcount }),
      addBackups: () => Promise.resolve(),
    },
    probed: { set() {} },
    apps: { names: new Set() },
    homes: { nodes: () => [], former: () => [] },
    inventory: { down: () => new Map() },
    appHomes: { absences: () => [], of: () => undefined, checkoutCommand: () => "" },
    appStates: { list: () => [] },
    core: { list: () => [] },
    settings: { differing: () => new Map() },
    certificates: { statuses: () => [] },
    schedules: { all: () => [] },
    pools: { list: () => [] },
    unconfirmed: { list: () => [] },
    records: { list: () => [], read: () => undefined },
    policies: { judges: () => () => Promise.resolve(judge) },
    survey: {
      probe: (ids: readonly string[]) => (count.senders += ids.length, Promise.resolve(new Map())),
      blocks: () => (count.firewalls++, Promise.resolve([])),
    },
    network: { client: fakeClients(LossPeerService, (nodeId) => ({ probe: probe(nodeId) })) },
  }));
  const { signal } = new AbortController();
  const { findings } = await check.all(signal);
  assert.deepEqual([findings.length, findings.every(({ status }) => status === "ok")], [8_001, true]);
  assert.match(findings.find(({ topic }) => topic === "network")!.text, /of 32 of 1000 nodes/);
  assert.deepEqual([count.senders, count.firewalls], [MAX_SAMPLED_NODES, MAX_SAMPLED_NODES]);
  assert.match(findings.find(({ topic }) => topic === "policy")!.text, /policies of 1000 workloads were not/);
  assert.deepEqual([count.probes, count.ports, count.evaluations], [1_000, 4_000, MAX_JUDGED / 1_000]);
  assert(count.looks < 50_000, `${count.looks}`);
  assert.deepEqual((await check.of("solo9999", signal)).findings.map(({ outcome }) => outcome), ["returns"]);
  assert.equal(
    count.probes,
    1_001 + SPARE_CANDIDATES,
    "one workload needs only the nodes that may have its image",
  );
  assert.deepEqual([count.senders, count.firewalls], [MAX_SAMPLED_NODES, 2 * MAX_SAMPLED_NODES]);
});
