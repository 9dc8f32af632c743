import { create } from "@bufbuild/protobuf";
import {
  LATECOMER_MS,
  OfferRanking,
  type PlacementCandidate,
} from "../../agent/scheduling/placement/offer_ranking.ts";
import { Round } from "../../agent/scheduling/placement/round.ts";
import { MORE_WORKLOADS, WorkloadCounts } from "../../agent/scheduling/placement/workload_counts.ts";
import { member } from "../../agent/cluster/core/testing.ts";
import { GOSSIP } from "../../agent/cluster/core/tags.ts";
import type { Profile } from "../../gossip/memberlist/config.ts";
import { seededRandom } from "../../gossip/random.ts";
import {
  CapacitySchema,
  OfferSchema,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { fake } from "../support/fake.ts";
import { CALM } from "./network.ts";
import { World } from "./world.ts";

export interface PlacementScaleOptions {
  nodes: number;
  profile: Profile;
  seed: number;
  /** Fraction of lost packets. */
  loss: number;
  decisions: number;
  /** Timeout of each query for offers, milliseconds of simulated time. */
  waitMs: number;
}

/** Durations from the query to the decision, milliseconds of simulated time. */
export interface PlacementScale {
  medianMs: number;
  p99Ms: number;
  worstMs: number;
  /** Number of offers per decision. */
  offers: number;
}

/** A query of typical wire size. */
const QUESTION = new Uint8Array(250);
/** An offer of typical wire size. */
const OFFER = new Uint8Array(120);
/** Time a node takes to compute its offer, milliseconds. */
const THINK_MS = 2;
const MEMORY_BYTES = 1n << 36n;

/** Measures ranked placements in a simulated cluster with the production cores. */
export function measurePlacement(options: PlacementScaleOptions): PlacementScale {
  const { nodes, profile, seed, loss, decisions, waitMs } = options;
  const world = new World({ seed, nodes, profile, eager: true, conditions: { ...CALM, loss, jitterMs: 1 } });
  world.onEvent = (node, event) => {
    if (event.kind !== "query") return;
    world.at(world.nowMs + THINK_MS, () => {
      world.run(node, () => node.core.respond(world.nowMs, event, OFFER));
    });
  };
  world.startKnown();
  world.advance(60_000);
  const random = seededRandom(seed);
  const request = create(VmSpawnRequestSchema, {
    imageRef: "registry.example.com/web:1",
    cores: 1,
    memory: 128,
  });
  const candidates = world.nodes.map(({ name }): PlacementCandidate => ({
    id: name,
    name,
    tags: {},
    capacity: create(CapacitySchema, {
      milliCpus: 64_000,
      memoryBytes: MEMORY_BYTES,
      usedMemoryBytes: MEMORY_BYTES * BigInt(random.int(90)) / 100n,
    }),
    cordoned: false,
    sameImage: 0,
    workloads: 0,
  }));
  const tookMs: number[] = [];
  let offers = 0;
  for (let i = 0; i < decisions; i++) {
    const from = world.nodes[random.int(nodes)];
    const placement = new OfferRanking({ request, candidates, random });
    const startMs = world.nowMs;
    let chosen: string | undefined;
    for (let asked = placement.ask(); chosen === undefined && asked.length > 0; asked = placement.ask()) {
      let isOver = false;
      let lastMs = Infinity;
      const others = asked.filter((id) => id !== from.name);
      if (others.length < asked.length) placement.offered(from.name, create(OfferSchema));
      world.run(from, () => {
        from.core.query(world.nowMs, GOSSIP.query, QUESTION, {
          filters: [{ kind: "nodes", nodes: others }],
          isDirect: true,
          timeoutMs: waitMs,
          handler: {
            onResponse: (name) => {
              offers++;
              lastMs = world.nowMs;
              placement.offered(name, create(OfferSchema));
            },
            onDone: () => isOver = true,
          },
        });
      });
      const isDone = () =>
        placement.isSettled || isOver || (placement.isGoodEnough && world.nowMs >= lastMs + LATECOMER_MS);
      world.advanceUntil(isDone, { stepMs: 1, limitMs: waitMs });
      chosen = placement.next();
    }
    if (chosen === undefined) throw placement.error();
    tookMs.push(world.nowMs - startMs);
    world.advance(world.nowMs + 500);
  }
  tookMs.sort((a, b) => a - b);
  return {
    medianMs: tookMs[tookMs.length >> 1],
    p99Ms: tookMs[Math.floor(tookMs.length * 0.99)],
    worstMs: tookMs[tookMs.length - 1],
    offers: Math.round(offers / decisions),
  };
}

/** Maximum delay of a message in {@linkcode measureSpread}, in turns of the microtask queue. */
const MAX_DELAY_TURNS = 50;

/**
 * Lets `placers` of `nodes` empty nodes place `workloads` at the same time, with the production rounds and without any news by gossip.
 * Only the first node has the image. Returns the number of workloads on each node, and how many starts were refused.
 */
export async function measureSpread(
  { nodes, placers, workloads, seed }: { nodes: number; placers: number; workloads: number; seed: number },
): Promise<{ counts: number[]; refusals: number }> {
  const random = seededRandom(seed), counts = new Array<number>(nodes).fill(0);
  const travel = async () => {
    for (let turns = random.int(MAX_DELAY_TURNS); turns > 0; turns--) await undefined;
  };
  const capacity = create(CapacitySchema, { milliCpus: 64_000, memoryBytes: MEMORY_BYTES });
  const candidates = counts.map((_, at): PlacementCandidate => (
    { id: `${at}`, name: `${at}`, tags: {}, capacity, cordoned: false, sameImage: 0, workloads: 0 }
  ));
  const members = new Map(candidates.map(({ id }) => [id, member(id)]));
  const offer = async (id: string) => {
    await travel();
    const offer = { freeMemoryBytes: MEMORY_BYTES, workloads: counts[+id], imagePresent: id === "0" };
    return create(VmSpawnResponseSchema, { offer });
  };
  // With a policy, a request for offers is a call.
  const request = create(VmSpawnRequestSchema, { imageRef: "web:1", memory: 16, policyJson: "{}" });
  const known = Array.from({ length: placers }, () => new WorkloadCounts());
  let refusals = 0;
  await Promise.all(Array.from({ length: workloads }, async (_, at) => {
    const nodeId = `${at % placers}`;
    const context = fake<ConstructorParameters<typeof Round>[0]>({
      nodeId,
      local: { offer: () => offer(nodeId) },
      membership: { members: () => members },
      network: { peer: (id: string) => ({ offer: () => offer(id) }) as never },
      random,
    });
    using own = known[+nodeId].begin();
    const round = new Round(context, { request }, { candidates, isAlone: false, counts: own });
    for (;; refusals++) {
      const id = await round.next();
      await travel();
      if (counts[+id] <= (round.conditions.maxWorkloads ?? Infinity)) return void counts[+id]++;
      round.handleLimitRejection(id, new RuntimeError("conflict", MORE_WORKLOADS, { tag: "offer-outdated" }));
    }
  }));
  return { counts, refusals };
}
