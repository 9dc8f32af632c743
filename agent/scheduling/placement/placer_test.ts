import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { create } from "@bufbuild/protobuf";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import {
  ClusterEvent,
  OfferSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { PeerService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { type AskOptions, seededRandom } from "../../../gossip/mod.ts";
import { fake } from "../../../tests/support/fake.ts";
import { member } from "../../cluster/core/testing.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { encodeClusterMessage, encodeRefusal } from "../../rpc/cluster_messages.ts";
import { Placer, type PlacerOptions } from "./placer.ts";
import { ASK_AGAIN_MS, OFFER_WAIT_MS } from "./round.ts";

const REQUEST = create(VmSpawnRequestSchema, { imageRef: "web:1", memory: 64 });
const OFFER = encodeClusterMessage(
  ClusterEvent.SPAWN,
  VmSpawnResponseSchema,
  create(VmSpawnResponseSchema, { offer: create(OfferSchema, { workloads: 1 }) }),
);

/**
 * Creates a node "self", which is full unless it has an `offer`, and a node "other" that receives only the query with the given number.
 */
function scene(heard: number, answer = OFFER, offer?: { workloads: number }) {
  const waits: number[] = [];
  const membership: Pick<SerfMember, "ask" | "members"> = {
    members: () => new Map(["self", "other"].map((id) => [id, member(id)])),
    ask(_name: string, { timeoutMs, onResponse }: AskOptions) {
      waits.push(timeoutMs!);
      if (waits.length === heard) onResponse?.(member("other").name, answer);
      return Promise.resolve({ acks: [], responses: [] });
    },
  };
  const placer = new Placer(fake<PlacerOptions>({
    nodeId: "self",
    local: {
      offer: () =>
        offer
          ? Promise.resolve(create(VmSpawnResponseSchema, { offer }))
          : Promise.reject(new Error("no memory is left")),
    },
    membership,
    core: {
      list: () => [],
      nodes: () =>
        ["self", "other"].map((id) => ({
          id,
          name: `name-${id}`,
          kind: "hypercore",
          life: "live",
          header: { capacity: { memoryBytes: 1n << 30n } },
        })),
    },
    apps: { groupOf: () => ({ services: [] }) },
    volumes: {
      withData: <T>(_request: VmSpawnRequest, candidates: readonly T[]) => candidates,
      atHome: () => [],
    },
    policies: { judge: (request: VmSpawnRequest) => Promise.resolve({ request }) },
    random: seededRandom(1),
  }));
  return { placer, waits };
}

Deno.test("nodes without a response are asked again with longer timeouts", async () => {
  for (const heard of [1, 2, 3]) {
    const { placer, waits } = scene(heard);
    assert.equal((await placer.choose(REQUEST)).nodeId, "other");
    assert.deepEqual(waits, [OFFER_WAIT_MS, ...ASK_AGAIN_MS].slice(0, heard));
  }
  const { placer, waits } = scene(Infinity);
  await assert.rejects(placer.choose(REQUEST), /name-other: did not respond; name-self: no memory is left/);
  assert.equal(waits.length, 1 + ASK_AGAIN_MS.length);
});

Deno.test("a silent node with fewer workloads is asked again, but only once after a failure", async () => {
  const waitsOf = async (exclude?: Set<string>) => {
    const { placer, waits } = scene(Infinity, OFFER, { workloads: 2 });
    const request = create(VmSpawnRequestSchema, { imageRef: "web:1", replica: { application: "shop" } });
    assert.equal((await placer.choose(request, { exclude })).nodeId, "self");
    return waits;
  };
  assert.deepEqual(await waitsOf(), [OFFER_WAIT_MS, ...ASK_AGAIN_MS]);
  assert.deepEqual(await waitsOf(new Set(["failed"])), [OFFER_WAIT_MS, ASK_AGAIN_MS[0]]);
});

Deno.test("nodes that refused are not asked again", async () => {
  const { placer, waits } = scene(1, encodeRefusal("no memory is left", "name-other"));
  await assert.rejects(placer.choose(REQUEST), /name-other, name-self: no memory is left/);
  assert.equal(waits.length, 1);
});

Deno.test("a placement on another node leaves no listener on its signal", async () => {
  const transport = createRouterTransport(({ rpc }) =>
    rpc(PeerService.method.place, async function* () {
      yield { event: { case: "result" as const, value: {} } };
    })
  );
  const placer = new Placer(fake<PlacerOptions>({
    membership: { members: () => new Map([["other", member("other")]]) },
    network: { peer: () => createClient(PeerService, transport) },
    identity: { nodeId: "self", sign: () => new Uint8Array(64) },
    records: await memoryStore(),
  }));
  const { signal } = new AbortController();
  await placer.putBack(REQUEST, { id: "0123456789ab", to: "other", signal });
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});
