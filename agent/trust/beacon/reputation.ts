import { compareTexts } from "../../../runtime/lib/text.ts";

/** Observed event that improves or worsens the reputation of another node. */
export type ReputationEvent = keyof typeof EVENT_WEIGHTS;

/** Weight of each event in a node's reputation: `good` improves it, `bad` worsens it. */
export const EVENT_WEIGHTS = {
  "probe-answered": { good: 0.05 },
  "probe-failed": { bad: 0.25 },
  /** The node started a workload as requested. */
  "spawn-kept": { good: 1 },
  /** The node offered to start a workload, but failed to start it. */
  "spawn-broken": { bad: 2 },
  "proof-valid": { good: 0.5 },
  /** A proof of resource use in the node's signed state is invalid. */
  "proof-invalid": { bad: 200 },
  /**
   * An invalid log of resource use proofs was received from the node's address. This harms the node's
   * reputation less than `proof-invalid`, because an impostor could have sent the log.
   */
  "log-invalid": { bad: 10 },
  "attested": { good: 0.5 },
  /** A state with an invalid signature was received from the node's address. An impostor could have sent it. */
  "state-forged": { bad: 10 },
  /** The node signed two contradicting statements. */
  "contradiction": { bad: 200 },
} as const;

/**
 * Weight of a node's initial reputation, compared with the weights of observed events in {@linkcode
 * EVENT_WEIGHTS}.
 */
export const START_WEIGHT = 10;
/**
 * Maximum total weight of the successes and failures that make up a node's reputation. The cap ensures that
 * new failures still count after a long good record.
 */
export const MAX_EVIDENCE = 200;
/** Maximum total weight that the ratings by other nodes can have in one node's reputation. */
export const MAX_PEER_WEIGHT = 20;
/** Maximum weight that the rating by a single other node can have in a node's reputation. */
const MAX_WEIGHT_PER_PEER = 4;
/**
 * Time after which a success or failure counts only half as much towards a node's reputation, in
 * milliseconds.
 */
export const HALF_LIFE_MS = 86_400_000;
/**
 * Maximum number of nodes whose reputation events are stored. Beyond the limit, the least recently observed
 * node is evicted.
 */
export const MAX_RATED_NODES = 16_384;
/**
 * Maximum number of other nodes whose ratings a node publishes. The worst scores take precedence, then the
 * ratings that are based on the most events.
 */
export const MAX_SHARED_OBSERVATIONS = 12;
/**
 * A node publishes its rating of another node only if the observed events have at least this total weight.
 */
const MIN_SHARED_WEIGHT = 1;

/**
 * Observation that a node shares with the cluster: a score for another node, and the total weight of the events behind this score.
 */
export interface SharedObservation {
  nodeId: string;
  /** Score in thousandths, from 0 (worst) to 1000 (best). */
  score: number;
  weight: number;
}

/**
 * The ratings of other nodes that one node has published, taken from its state after the signature was
 * verified.
 */
export interface PeerReport {
  /** Id of the node that has made these observations of other nodes. */
  by: string;
  observations: readonly SharedObservation[];
}

/** Reputation of a node, with a summary of the observations that it is based on. */
export interface ReputationScore {
  /** The node's overall reputation, from 0 to 1. */
  score: number;
  /**
   * The node's reputation score based only on what the local node has observed itself. Absent if it has
   * observed nothing.
   */
  own?: number;
  ownWeight: number;
  /** Number of other nodes whose ratings of the node went into `score`. */
  observers: number;
}

interface Evidence {
  good: number;
  bad: number;
  atMs: number;
}

/**
 * Aggregate of the observations that other nodes share about one node: weighted median of the scores, total weight, and number of
 * observers.
 */
interface PeerOpinion {
  score: number;
  weight: number;
  observers: number;
}

/**
 * Calculates the reputation of other nodes from two sources: the events that this node has observed, and the
 * weighted median of the observations that other nodes share. A pure state machine.
 *
 * An observer's weight depends on the observer's own reputation, and is at most {@linkcode MAX_WEIGHT_PER_PEER}. All
 * observers together weigh at most {@linkcode MAX_PEER_WEIGHT}. Dishonest observers with less than half of the
 * weight cannot move the median out of the range of the honest scores.
 */
export class Reputation {
  readonly #selfId: string;
  readonly #seen = new Map<string, Evidence>();
  #peerOpinions: ReadonlyMap<string, PeerOpinion> = new Map();

  constructor(options: { selfId: string }) {
    this.#selfId = options.selfId;
  }

  /** Number of nodes for which reputation events are stored. */
  get size(): number {
    return this.#seen.size;
  }

  /** Updates the reputation of the node `nodeId` with an event that this node has observed. */
  note(nodeId: string, reputationEvent: ReputationEvent, nowMs: number): void {
    if (nodeId === this.#selfId) return;
    const { good, bad } = this.#evidence(nodeId, nowMs);
    const counts = EVENT_WEIGHTS[reputationEvent];
    const next = {
      good: good + ("good" in counts ? counts.good : 0),
      bad: bad + ("bad" in counts ? counts.bad : 0),
    };
    const scale = Math.min(1, MAX_EVIDENCE / (next.good + next.bad));
    this.#seen.delete(nodeId);
    this.#seen.set(nodeId, { good: next.good * scale, bad: next.bad * scale, atMs: nowMs });
    if (this.#seen.size > MAX_RATED_NODES) this.#seen.delete(this.#seen.keys().next().value!);
  }

  /**
   * Replaces the reputation ratings that other nodes have published. Ignores a node's rating of itself, and
   * repeated ratings of one node by the same rater.
   */
  hear(reports: Iterable<PeerReport>, nowMs: number): void {
    const said = new Map<string, { score: number; weight: number }[]>();
    for (const { by, observations } of reports) {
      if (by === this.#selfId) continue;
      const trust = this.#trust(by, nowMs);
      const known = new Set([by]);
      for (const { nodeId, score, weight } of observations.slice(0, MAX_SHARED_OBSERVATIONS)) {
        if (known.has(nodeId) || !(score >= 0 && score <= 1_000) || !(weight > 0)) continue;
        known.add(nodeId);
        const seen = Math.min(weight, MAX_EVIDENCE);
        const counts = trust * MAX_WEIGHT_PER_PEER * seen / (seen + START_WEIGHT);
        said.getOrInsert(nodeId, []).push({ score: score / 1_000, weight: counts });
      }
    }
    const peerOpinions = new Map<string, PeerOpinion>();
    for (const [nodeId, words] of said) {
      const weight = words.reduce((sum, word) => sum + word.weight, 0);
      peerOpinions.set(nodeId, {
        score: weightedMedian(words),
        weight: Math.min(MAX_PEER_WEIGHT, weight),
        observers: words.length,
      });
    }
    this.#peerOpinions = peerOpinions;
  }

  /**
   * Returns the reputation of a node. `start` is the node's initial reputation. If `nodeId` is this node,
   * only `start` and the observations of other nodes count.
   */
  judge(nodeId: string, start: number, nowMs: number): ReputationScore {
    const { good, bad } = this.#evidence(nodeId, nowMs);
    const heard = this.#peerOpinions.get(nodeId) ?? { score: 0, weight: 0, observers: 0 };
    const begin = start >= 0 && start <= 1 ? start : 0;
    const score = (START_WEIGHT * begin + good + heard.weight * heard.score) /
      (START_WEIGHT + good + bad + heard.weight);
    const ownWeight = good + bad;
    return { score, ...(ownWeight > 0 && { own: good / ownWeight }), ownWeight, observers: heard.observers };
  }

  /**
   * Returns this node's observations of how other nodes have behaved, for sharing with the cluster. The worst
   * scores come first, and among similar scores, those with the most evidence.
   */
  share(nowMs: number): SharedObservation[] {
    const all: SharedObservation[] = [];
    for (const nodeId of this.#seen.keys()) {
      const { good, bad } = this.#evidence(nodeId, nowMs);
      const weight = Math.round(good + bad);
      if (weight < MIN_SHARED_WEIGHT) continue;
      all.push({ nodeId, score: Math.round(1_000 * good / (good + bad)), weight });
    }
    all.sort((a, b) => coarse(a) - coarse(b) || b.weight - a.weight || compareTexts(a.nodeId, b.nodeId));
    return all.slice(0, MAX_SHARED_OBSERVATIONS);
  }

  /**
   * Returns the trust in an observer: a factor from 0 to 1 for the weight of the observer's reports. It is
   * calculated from the events that this node has stored about the observer, and is 0.5 if there are none.
   */
  #trust(nodeId: string, nowMs: number): number {
    const { good, bad } = this.#evidence(nodeId, nowMs);
    return (START_WEIGHT / 2 + good) / (START_WEIGHT + good + bad);
  }

  #evidence(nodeId: string, nowMs: number): { good: number; bad: number } {
    const seen = this.#seen.get(nodeId);
    if (seen === undefined) return { good: 0, bad: 0 };
    const left = 0.5 ** (Math.max(0, nowMs - seen.atMs) / HALF_LIFE_MS);
    return { good: seen.good * left, bad: seen.bad * left };
  }
}

/**
 * Reports whether this node's ratings of other nodes have changed significantly since they were last
 * published.
 */
export function haveMoved(known: readonly SharedObservation[], next: readonly SharedObservation[]): boolean {
  if (known.length !== next.length) return true;
  const before = new Map(known.map((each) => [each.nodeId, each]));
  return next.some(({ nodeId, score, weight }) => {
    const old = before.get(nodeId);
    if (old === undefined || Math.abs(old.score - score) >= SCORE_STEP) return true;
    return weight >= 2 * old.weight || 2 * weight <= old.weight;
  });
}

/**
 * Minimum change of another node's reputation score after which this node publishes its ratings again, in
 * thousandths.
 */
const SCORE_STEP = 25;

/**
 * Reputation scores are rounded down to multiples of this step for ranking, so that small changes do not
 * reorder good nodes. In thousandths.
 */
const RANK_STEP = 250;

function coarse({ score }: SharedObservation): number {
  return Math.floor(score / RANK_STEP);
}

/**
 * Returns the weighted median: the score with at most half of the total weight below it, and at most half above it. `values` must
 * not be empty.
 */
function weightedMedian(values: readonly { score: number; weight: number }[]): number {
  const sorted = values.toSorted((a, b) => a.score - b.score);
  const half = sorted.reduce((sum, { weight }) => sum + weight, 0) / 2;
  let below = 0;
  for (const { score, weight } of sorted) {
    below += weight;
    if (below >= half) return score;
  }
  return sorted[sorted.length - 1].score;
}
