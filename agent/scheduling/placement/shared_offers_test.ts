import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type AskOptions, seededRandom } from "../../../gossip/mod.ts";
import {
  CapacitySchema,
  ClusterEvent,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { member } from "../../cluster/core/testing.ts";
import { encodeClusterMessage } from "../../rpc/cluster_messages.ts";
import { ASK_AGAIN_MS, OFFER_WAIT_MS, Round } from "./round.ts";
import { Spreading } from "./spreading.ts";
import { WorkloadCounts } from "./workload_counts.ts";

const capacity = create(CapacitySchema, { milliCpus: 4_000, memoryBytes: 1n << 32n });
const OFFER = encodeClusterMessage(
  ClusterEvent.SPAWN,
  VmSpawnResponseSchema,
  create(VmSpawnResponseSchema, { offer: { freeMemoryBytes: capacity.memoryBytes } }),
);

/** Places replicas on empty nodes at the same time. Returns the chosen nodes, the timeout of each query, and the number of offers. */
async function place({ nodes, replicas, silent, slow, failing = [], mounts, areServices }: {
  nodes: number;
  replicas: number;
  silent?: string;
  /** A node that answers only to retries. */
  slow?: string;
  /** Nodes on which the starts fail. */
  failing?: string[];
  /** Whether each is the only replica of its service. */
  areServices?: boolean;
  mounts?: { type: "volume"; source: string; target: string }[];
}) {
  const members = new Map(Array.from({ length: nodes }, (_, i) => [`${i}`, member(`${i}`)]));
  const candidates = [...members.values()]
    .map(({ id, name }) => ({ id, name, tags: {}, capacity, cordoned: false, sameImage: 0, workloads: 0 }));
  const replicaIds = Array.from({ length: replicas }, (_, i) => `replica-${i}`);
  const replica = { application: "shop", service: "web" };
  const request = create(VmSpawnRequestSchema, { imageRef: "web:1", replica, mounts });
  const services = [
    create(ServiceReleaseSchema, { service: { name: "web", template: request }, replicaIds }),
  ];
  const spreading = new Spreading({
    core: { replicas: () => [] },
    apps: { revisions: { list: () => [{ value: { services } }] } },
  });
  const waits: number[] = [];
  let offers = 0;
  const ask = async (_name: string, { filters: [filter] = [], timeoutMs, onResponse }: AskOptions) => {
    waits.push(timeoutMs!);
    await undefined;
    for (const { id, name } of members.values()) {
      if (id === silent || (filter?.kind === "nodes" && !filter.nodes.includes(name))) continue;
      if (id === slow && timeoutMs === OFFER_WAIT_MS) continue;
      offers++;
      onResponse?.(name, OFFER);
    }
    return { acks: [], responses: [] };
  };
  const context = fake<ConstructorParameters<typeof Round>[0]>({
    nodeId: "placer",
    membership: { ask, members: () => members },
    network: {},
    local: {},
    random: seededRandom(1),
  });
  const workloadCounts = new WorkloadCounts();
  using spreads = new DisposableStack();
  const chosen = await Promise.all(replicaIds.map(async (id) => {
    const spread = areServices ? undefined : spreads.use(spreading.begin(request, id));
    const counts = areServices ? spreads.use(workloadCounts.begin()) : undefined;
    const round = new Round(context, { request }, { candidates, isAlone: false, spread, counts, id });
    for (;;) {
      const nodeId = await round.next();
      if (!failing.includes(nodeId)) return nodeId;
      await new Promise((resolve) => setTimeout(resolve));
      round.failed(nodeId, new Error("it is full"));
    }
  }));
  return { chosen, waits, offers };
}

Deno.test("replicas that start together share their offers, and still get a node each", async () => {
  for (const nodes of [10, 40, 500]) {
    const replicas = Math.min(nodes, 40);
    const { chosen, offers, waits } = await place({ nodes, replicas });
    assert.equal(new Set(chosen).size, replicas);
    assert.ok(offers <= Math.min(nodes, 4 * replicas), `${offers} offers of ${nodes} nodes`);
    assert.ok(waits.length <= replicas / 4, `${waits.length} queries to ${nodes} nodes`);
  }
});

Deno.test("rule 6a: services that start together ask a few nodes each, and get one each", async () => {
  for (const nodes of [20, 500]) {
    const { chosen, offers } = await place({ nodes, replicas: 20, areServices: true });
    assert.equal(new Set(chosen).size, 20);
    assert.ok(offers <= 8 * 20, `${offers} offers of ${nodes} nodes`);
  }
});

Deno.test("replicas that start together wait for a silent node once, not each in turn", async () => {
  const { chosen, waits } = await place({ nodes: 4, replicas: 12, silent: "3" });
  assert.deepEqual(chosen.toSorted().join(""), "000011112222");
  assert.deepEqual(waits, [OFFER_WAIT_MS, OFFER_WAIT_MS, ...ASK_AGAIN_MS]);
});

Deno.test("replicas with data get offers of their own", async () => {
  const mounts = [{ type: "volume" as const, source: "data", target: "/data" }];
  assert.equal((await place({ nodes: 4, replicas: 3, mounts })).offers, 12);
});

Deno.test("replicas whose starts fail together all get the slow node that is left", async () => {
  const { chosen } = await place({ nodes: 4, replicas: 3, slow: "3", failing: ["0", "1", "2"] });
  assert.deepEqual(chosen, ["3", "3", "3"]);
});
