import assert from "node:assert/strict";
import { type PeerReport, Reputation, type SharedObservation } from "../../agent/trust/beacon/reputation.ts";
import { type Random, seededRandom } from "../../gossip/random.ts";

/** Number of simulated nodes; the first `liars` of them are dishonest. */
const NODES = 13;
/**
 * Number of observations that each node has of each other one: enough for an opinion, but few compared to
 * what liars claim.
 */
const DEEDS_SEEN = 30;
/** Maximum influence of a minority of liars on an honest node's opinion. */
const BOUND = 0.1;
const START = 0.5;

interface World {
  ids: string[];
  /** Actual reliability of each node. */
  quality: Map<string, number>;
  minds: Map<string, Reputation>;
  liars: Set<string>;
}

/**
 * Creates nodes of which every fourth is unreliable. Liars are as reliable as the others, but report false
 * observations.
 */
function world(random: Random, liars: number): World {
  const ids = Array.from({ length: NODES }, (_, i) => `n${i}`);
  const quality = new Map(ids.map((id, i) => [id, i % 4 === 3 ? 0.3 : 0.97]));
  const minds = new Map(ids.map((id) => [id, new Reputation({ selfId: id })]));
  for (const [observer, mind] of minds) {
    for (const [id, kept] of quality) {
      if (id === observer) continue;
      for (let i = 0; i < DEEDS_SEEN; i++) {
        mind.note(id, random.float() < kept ? "spawn-kept" : "spawn-broken", 0);
      }
    }
  }
  return { ids, quality, minds, liars: new Set(ids.slice(0, liars)) };
}

/**
 * Returns the testimonies of all nodes. Honest nodes report their observations; liars give each other the
 * best score and all honest nodes the worst.
 */
function testimonies({ ids, minds, liars }: World, options: { isLying: boolean }): PeerReport[] {
  return ids.map((by): PeerReport => {
    if (!options.isLying || !liars.has(by)) return { by, observations: minds.get(by)!.share(0) };
    const observations = ids.filter((id) => id !== by).map((nodeId): SharedObservation => ({
      nodeId,
      score: liars.has(nodeId) ? 1_000 : 0,
      weight: 1e9,
    }));
    return { by, observations };
  });
}

/** Returns one node's opinions of all others. */
function opinions(observer: string, mind: Reputation, { ids }: World): Map<string, number> {
  return new Map(ids.filter((id) => id !== observer).map((id) => [id, mind.judge(id, START, 0).score]));
}

/**
 * Returns the largest change of an opinion caused by lies: of a node with observations, of a newcomer, and of
 * the plain mean.
 */
function largestMove(random: Random, liars: number): { known: number; newcomer: number; mean: number } {
  const sim = world(random, liars);
  const [truth, lies] = [testimonies(sim, { isLying: false }), testimonies(sim, { isLying: true })];
  const newcomer = new Reputation({ selfId: "newcomer" });
  const moved = (observer: string, mind: Reputation) => {
    mind.hear(truth, 0);
    const before = opinions(observer, mind, sim);
    mind.hear(lies, 0);
    const after = opinions(observer, mind, sim);
    return Math.max(...[...before].map(([id, score]) => Math.abs(score - after.get(id)!)));
  };
  const honest = [...sim.minds].filter(([id]) => !sim.liars.has(id));
  return {
    known: Math.max(...honest.map(([id, mind]) => moved(id, mind))),
    newcomer: moved("newcomer", newcomer),
    mean: Math.max(...sim.ids.map((id) => Math.abs(meanOf(truth, id) - meanOf(lies, id)))),
  };
}

/** Returns the plain mean of all testimonies, for comparison. */
function meanOf(said: readonly PeerReport[], id: string): number {
  const scores = said.flatMap(({ observations }) => observations.filter(({ nodeId }) => nodeId === id));
  return scores.reduce((sum, { score }) => sum + score / 1_000, 0) / scores.length;
}

Deno.test("a conspiring minority of liars hardly affects any opinion", () => {
  for (let seed = 1; seed <= 20; seed++) {
    for (const liars of [1, 2, 3, 4]) {
      const { known, newcomer, mean } = largestMove(seededRandom(seed), liars);
      assert.ok(known <= BOUND, `seed ${seed}, ${liars} liars: ${known}`);
      // A newcomer has no observations and uses the median of the testimonies, which stays within those of
      // honest nodes.
      assert.ok(newcomer <= 2 * BOUND, `seed ${seed}, ${liars} liars: a newcomer by ${newcomer}`);
      if (liars === 4) assert.ok(mean > 2.5 * BOUND, `seed ${seed}: the mean only by ${mean}`);
    }
  }
});

Deno.test("reliable and unreliable nodes are distinguished despite liars", () => {
  for (let seed = 1; seed <= 20; seed++) {
    const sim = world(seededRandom(seed), 4);
    const lies = testimonies(sim, { isLying: true });
    for (const [observer, mind] of sim.minds) {
      if (sim.liars.has(observer)) continue;
      mind.hear(lies, 0);
      const thought = opinions(observer, mind, sim);
      const of = (isGood: boolean) =>
        [...thought].filter(([id]) => (sim.quality.get(id)! > 0.5) === isGood).map(([, score]) => score);
      assert.ok(Math.min(...of(true)) > Math.max(...of(false)), `seed ${seed}, ${observer}`);
    }
  }
});

Deno.test("liars cannot outweigh a node's own observations", () => {
  for (const liars of [7, 9, 12]) {
    const { known } = largestMove(seededRandom(1), liars);
    assert.ok(known <= 0.4, `${liars} liars of ${NODES}: ${known}`);
  }
});
