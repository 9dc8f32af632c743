import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  CapacitySchema,
  type Offer,
  OfferSchema,
  type VmSpawnRequest,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { seededRandom } from "../../../gossip/random.ts";
import { FIRST_ASKED, MAX_ASKED, MAX_REASONS } from "../../cluster/core/limits.ts";
import { OfferRanking, type OfferRankingOptions, type PlacementCandidate } from "./offer_ranking.ts";
import { spawnRequest } from "../../cluster/core/testing.ts";

const GIB = 1n << 30n;

function candidate(id: string, init: Partial<PlacementCandidate> = {}): PlacementCandidate {
  const capacity = create(CapacitySchema, { milliCpus: 8_000, memoryBytes: 8n * GIB });
  return { id, name: `name-${id}`, tags: {}, cordoned: false, capacity, sameImage: 0, workloads: 0, ...init };
}

function offer(freeGib: number, init: Partial<Omit<Offer, "$typeName">> = {}): Offer {
  return create(OfferSchema, { freeMemoryBytes: BigInt(freeGib) * GIB, ...init });
}

function placement(
  candidates: PlacementCandidate[],
  request: Partial<Omit<VmSpawnRequest, "$typeName">> = {},
  options: Partial<OfferRankingOptions> = {},
): OfferRanking {
  return new OfferRanking({
    request: spawnRequest(request),
    candidates,
    random: seededRandom(1),
    ...options,
  });
}

Deno.test("the node with the most free memory is ranked first", () => {
  const placing = placement(["a", "b", "c"].map((id) => candidate(id)));
  placing.ask();
  placing.offered("a", offer(2));
  placing.offered("b", offer(6));
  assert.equal(placing.isSettled, false);
  placing.refused("c", "no memory is left");
  assert.equal(placing.isSettled, true);
  assert.deepEqual([placing.next(), placing.next(), placing.next()], ["b", "a", undefined]);
});

Deno.test("limits rank nodes, but memory that is really free counts for more", () => {
  const placing = placement(["a", "b", "c"].map((id) => candidate(id)), {
    exceedsDefaults: true,
    memory: 2048,
  });
  placing.ask();
  placing.offered("a", offer(1, { unclaimedMemoryBytes: 8n * GIB }));
  placing.offered("b", offer(7, { unclaimedMemoryBytes: 0n }));
  placing.offered("c", offer(6, { unclaimedMemoryBytes: 5n * GIB }));
  assert.deepEqual(placing.order(), ["c", "b", "a"]);
});

Deno.test("an upstream node is not asked for a workload with a time to live", () => {
  const nodes = [candidate("original", { isForeign: true }), candidate("agent")];
  assert.deepEqual(placement(nodes, { ttlSeconds: 5 }).ask(), ["agent"]);
});

Deno.test("half of the responses suffice if one is an offer", () => {
  const placing = placement(["a", "b", "c", "d", "e"].map((id) => candidate(id)));
  assert.equal(placing.ask().length, 5);
  for (const id of ["a", "b", "c"]) placing.refused(id, "no memory is left");
  assert.equal(placing.isGoodEnough, false);
  placing.offered("d", offer(2));
  assert.deepEqual([placing.isGoodEnough, placing.isSettled], [true, false]);

  const other = placement(["a", "b", "c"].map((id) => candidate(id)));
  other.ask();
  other.offered("a", offer(2));
  assert.equal(other.isGoodEnough, false, "one of three");
  other.offered("b", offer(2));
  assert.equal(other.isGoodEnough, true);
});

Deno.test("rule 6c: nearly equal offers are ranked by image, workloads and response time", () => {
  const placing = placement(["a", "b", "c", "d"].map((id) => candidate(id)));
  placing.ask();
  placing.offered("a", offer(4, { sameImage: 2 }));
  placing.offered("b", offer(4));
  placing.offered("c", offer(4));
  placing.offered("d", offer(4, { imagePresent: true }));
  assert.deepEqual(placing.order(), ["d", "b", "c", "a"]);
});

Deno.test("the number of workloads breaks a tie, and the image is worth a lead of one", () => {
  const order = (withImage: number) => {
    const placing = placement(["a", "b", "c"].map((id) => candidate(id)));
    placing.offered("a", offer(4, { workloads: withImage, imagePresent: true }));
    placing.offered("b", offer(4, { workloads: 6 }));
    placing.offered("c", offer(4, { workloads: 5 }));
    return placing.order().join("");
  };
  assert.deepEqual([order(6), order(7)], ["acb", "cba"]);
});

Deno.test("workloads that were placed since an offer count against its node", () => {
  const least = new Map<string, number>();
  const placing = placement([candidate("a"), candidate("b")], { memory: 1024 }, { least });
  placing.offered("a", offer(8, { workloads: 1, sameImage: 1, imagePresent: true }));
  placing.offered("b", offer(6, { workloads: 3, sameImage: 1 }));
  assert.equal(placing.order()[0], "a");
  least.set("a", 5);
  assert.deepEqual([placing.order()[0], placing.workloadsOf("a")], ["b", 5]);
});

Deno.test("a slow node with far fewer workloads is awaited", () => {
  const isAwaited = (slow: Partial<PlacementCandidate>) => {
    const placing = placement([candidate("a"), candidate("slow", slow)]);
    placing.ask();
    placing.offered("a", offer(4, { workloads: 3 }));
    return !placing.isGoodEnough;
  };
  assert.deepEqual([{ workloads: 1 }, { workloads: 2 }, { capacity: undefined }].map(isAwaited), [
    true,
    false,
    false,
  ]);
});

Deno.test("spreading outweighs free memory", () => {
  const zone = (id: string, zone: string, sameImage: number) => candidate(id, { tags: { zone }, sameImage });
  const nodes = [zone("a", "west", 3), zone("b", "west", 0), zone("c", "east", 1)];
  const placing = placement(nodes, { spread: "zone" });
  placing.ask();
  placing.offered("a", offer(8, { sameImage: 3 }));
  placing.offered("b", offer(8));
  placing.offered("c", offer(1, { sameImage: 1 }));
  assert.deepEqual(placing.order()[0], "c");
  const byNode = placement(nodes, { spread: "node" });
  byNode.ask();
  byNode.offered("a", offer(8, { sameImage: 3 }));
  byNode.offered("b", offer(1));
  assert.equal(byNode.order()[0], "b");
});

Deno.test("replicas of a service run on different nodes, even if one has much more memory and the image", () => {
  const placing = placement(
    [candidate("a"), candidate("b")],
    {},
    { siblings: () => new Map([["a", 21], ["b", 20]]) },
  );
  placing.ask();
  placing.offered("a", offer(8, { imagePresent: true }));
  assert.deepEqual([placing.isGoodEnough, placing.silentWithFewerSiblings()], [false, ["b"]]);
  placing.offered("b", offer(1, { sameImage: 1 }));
  assert.deepEqual(placing.order(), ["b", "a"]);
});

Deno.test("ineligible nodes are not asked", () => {
  const nodes = [
    candidate("a", { cordoned: true }),
    candidate("b", { tags: { disk: "hdd" } }),
    candidate("c", { tags: { disk: "ssd" } }),
  ];
  const placing = placement(nodes, { constraints: ["disk=ssd"] });
  assert.deepEqual(placing.ask(), ["c"]);
  placing.refused("c", "the port 80 is taken");
  const reasons =
    '(name-a: it is cordoned; name-b: constraint "disk=ssd" is not met; name-c: the port 80 is taken)';
  assert.equal(placing.error().message, `Cannot place "example/web:1": no node can run it ${reasons}`);
  // The message does not depend on the order of the nodes.
  const turned = placement(nodes.toReversed(), { constraints: ["disk=ssd"] });
  turned.ask();
  turned.refused("c", "the port 80 is taken");
  assert.equal(turned.error().message, placing.error().message);
  assert.deepEqual(placement(nodes, { node: "name-c" }).ask(), ["c"]);
  assert.deepEqual(placement(nodes, { node: "c" }).ask(), ["c"]);
  const nowhere = placement(nodes, { node: "x" });
  assert.deepEqual(nowhere.ask(), []);
  assert.match(nowhere.error().message, /there is no node "x"$/);
  assert.throws(() => placement(nodes, { constraints: ["=x"] }), /Cannot read constraint "=x"/);
});

Deno.test("offers of ineligible nodes are ignored, those of Go nodes count", () => {
  const placing = placement([
    candidate("a", { cordoned: true }),
    candidate("go", { capacity: undefined }),
    candidate("b"),
  ]);
  placing.ask();
  for (const id of ["a", "go", "stranger"]) placing.offered(id, undefined);
  placing.offered("b", offer(2));
  assert.deepEqual(placing.order(), ["b", "go"]);
});

Deno.test("rule 6d: after a refusal the next best node is tried", () => {
  const placing = placement(["a", "b"].map((id) => candidate(id)));
  placing.ask();
  placing.offered("a", offer(8));
  placing.offered("b", offer(4));
  assert.equal(placing.next(), "a");
  placing.refused("a", "somebody was faster");
  assert.deepEqual([placing.order(), placing.next(), placing.next()], [["b"], "b", undefined]);
  assert.match(placing.error().message, /name-a: somebody was faster/);
});

Deno.test("rule 6a: in a large cluster the best candidates are asked first", () => {
  const nodes = Array.from({ length: 500 }, (_, i) => {
    const usedMemoryBytes = i < 400 ? 8n * GIB : 1n * GIB;
    return candidate(`n${i}`, {
      capacity: create(CapacitySchema, { milliCpus: 8_000, memoryBytes: 8n * GIB, usedMemoryBytes }),
    });
  });
  const placing = placement(nodes);
  const first = placing.ask();
  assert.ok(first.filter((id) => Number(id.slice(1)) >= 400).length >= 0.75 * first.length);
  const all = new Set(first), rounds: number[] = [];
  for (let asked = first; asked.length > 0; asked = placing.ask()) {
    rounds.push(asked.length);
    for (const id of asked) {
      all.add(id);
      placing.refused(id, "no memory is left");
    }
  }
  assert.deepEqual(rounds.slice(0, 6), [FIRST_ASKED, 5, 10, 20, MAX_ASKED, MAX_ASKED]);
  assert.equal(all.size, 500);
  const { message } = placing.error();
  assert.match(message, new RegExp(`and ${500 - MAX_REASONS} more: no memory is left`));
});

Deno.test("rule 6e: the error lists refusals and unresponsive nodes", () => {
  const placing = placement(["a", "b"].map((id) => candidate(id)));
  placing.ask();
  placing.refused("a", "no memory is left");
  assert.deepEqual(placing.silent(), ["b"]);
  assert.match(placing.error().message, /name-a: no memory is left; name-b: did not respond/);
  assert.match(placement([]).error().message, /there is no node/);
});

Deno.test("rule 6c: a policy excludes and ranks nodes", () => {
  const policy: OfferRankingOptions["policy"] = {
    judge(_request, { id }, given) {
      if (id === "a") return { refused: "the policy says no" };
      if (id === "b" && given !== undefined && given.workloads > 5) return { refused: "it is busy" };
      return { score: id === "d" ? 0.5 : 0 };
    },
  };
  const placing = placement(["a", "b", "c", "d"].map((id) => candidate(id)), {}, { policy });
  assert.deepEqual(placing.ask(), ["b", "c", "d"]);
  placing.offered("b", offer(8, { workloads: 9 }));
  placing.offered("c", offer(8));
  placing.offered("d", offer(1));
  assert.deepEqual(placing.order(), ["d", "c"]);
  assert.match(placing.error().message, /name-a: the policy says no; name-b: it is busy/);
});

Deno.test("policy scores outweigh memory and images, but not spreading", () => {
  const scores: Record<string, number> = { a: 0.9, b: 0.88, c: 0.901, d: -0.2 };
  const policy: OfferRankingOptions["policy"] = { judge: (_request, { id }) => ({ score: scores[id] }) };
  const order = (request: Partial<VmSpawnRequest>) => {
    const placing = placement(Object.keys(scores).map((id) => candidate(id)), request, { policy });
    placing.ask();
    placing.offered("a", offer(2, { sameImage: 1 }));
    placing.offered("b", offer(8, { imagePresent: true, sameImage: 1 }));
    placing.offered("c", offer(4, { sameImage: 1 }));
    placing.offered("d", offer(8, { imagePresent: true }));
    return placing.order();
  };
  assert.deepEqual(order({}), ["c", "a", "b", "d"]);
  assert.deepEqual(order({ spread: "node" }), ["d", "c", "a", "b"]);
});

Deno.test("rule 6c: replicas are spread before a policy's score counts", () => {
  const scores: Record<string, number> = { a: 0.9, b: 0.1, c: 0.5 };
  const placing = placement(
    Object.keys(scores).map((id) => candidate(id)),
    {},
    { policy: { judge: (_request, { id }) => ({ score: scores[id] }) }, siblings: () => new Map([["a", 1]]) },
  );
  placing.ask();
  placing.offered("a", offer(8));
  assert.deepEqual(placing.silentWithFewerSiblings().sort(), ["b", "c"]);
  for (const id of ["b", "c"]) placing.offered(id, offer(8));
  assert.deepEqual(placing.order(), ["c", "b", "a"]);
});

Deno.test("the previous node is awaited and preferred, unless replicas would not be spread", () => {
  const first = (init: { sameImage?: number; siblings?: number }, request: Partial<VmSpawnRequest> = {}) => {
    const siblings = () => new Map([["b", init.siblings ?? 0]]);
    const nodes = [candidate("a"), candidate("b", { sameImage: init.sameImage ?? 0 })];
    const placing = placement(nodes, request, { previousNodeId: "b", siblings });
    placing.ask();
    placing.offered("a", offer(8, { imagePresent: true }));
    assert.equal(placing.isGoodEnough, false);
    placing.offered("b", offer(7, { imagePresent: true, sameImage: init.sameImage }));
    return placing.next();
  };
  assert.equal(first({}), "b");
  assert.equal(first({ siblings: 1 }), "a");
  assert.equal(first({ sameImage: 1 }, { spread: "node" }), "a");
});

Deno.test("in a large cluster nodes with the best policy scores are asked first", () => {
  const many = Array.from({ length: 3 * MAX_ASKED }, (_, i) => candidate(`${i}`));
  const policy: OfferRankingOptions["policy"] = {
    judge: (_request, { id }) => ({ score: Number(id) / 100 }),
  };
  const asked = placement(many, {}, { policy }).ask();
  assert.equal(asked.length, FIRST_ASKED);
  for (let i = many.length - 3; i < many.length; i++) assert.ok(asked.includes(`${i}`), `${i}`);
});

Deno.test("rule 6a: further nodes are asked once others have taken those with an offer", () => {
  const least = new Map<string, number>();
  const placing = placement(Array.from({ length: 20 }, (_, i) => candidate(`${i}`)), {}, { least });
  const asked = placing.ask();
  for (const id of asked) placing.offered(id, offer(8));
  for (const id of asked.slice(1)) least.set(id, 1);
  assert.equal(placing.hasBetterUnasked, false);
  least.set(asked[0], 1);
  assert.equal(placing.hasBetterUnasked, true);
  assert.equal(placing.ask().length, FIRST_ASKED);
});

Deno.test("the response of a node with a higher policy score is awaited", () => {
  const scores: Record<string, number> = { a: 0.5, b: 0.3, far: 0.9, c: 0.5 };
  const policy: OfferRankingOptions["policy"] = { judge: (_request, { id }) => ({ score: scores[id] }) };
  const placing = placement(Object.keys(scores).map((id) => candidate(id)), {}, { policy });
  placing.ask();
  placing.offered("a", offer(4));
  placing.offered("b", offer(4));
  assert.equal(placing.isGoodEnough, false);
  placing.offered("far", offer(4));
  assert.deepEqual([placing.isGoodEnough, placing.isSettled, placing.order()[0]], [true, false, "far"]);
});
