import type { Candidate, PlacementRequest } from "./candidates.ts";
import { spreadSelector, tally } from "./node_rules.ts";
import { DEFAULT_SCORING, type Policy, type Scoring } from "./policy.ts";

/** One term of a node's score. */
export interface ScoreTerm {
  name: "latency" | "price" | "reputation" | "queue" | "spread" | "affinity";
  /** Normalized weight of the term; the weights of all terms add up to 1. */
  weight: number;
  /** Normalized score from 0 (worst) to 1 (best); 0 if the measured value is unknown. */
  value: number;
  /**
   * The node's measured value for this term of the score, such as its latency in milliseconds, before it is
   * normalized. Absent if unknown.
   */
  measured?: number;
}

/** Scores nodes for one request. */
export interface Scorer {
  /** Returns the score of a node, 0 to 1. */
  scoreOf(node: Candidate): number;
  /** Returns the terms of a node's score. The score is the weighted sum of the terms. */
  termsOf(node: Candidate): ScoreTerm[];
}

/**
 * Default limits for scoring. A measured value at or beyond the limit gets the worst score (0). The limits
 * are the same as in the upstream Go implementation.
 */
const WORST = { latencyMs: 200, pricePerGb: 1, queueDepth: 100 };
/**
 * Extra weight that a criterion gets in a node's score if the policy states a preference for it, as
 * `prefer_low_latency` does for latency.
 */
const PREFERENCE = 0.5;

/** Definition of a {@linkcode ScoreTerm}: the weight, and how a node is measured and rated. */
interface Measure {
  name: ScoreTerm["name"];
  weight: number;
  measure: (node: Candidate) => number | undefined;
  /** Converts a measured value to a normalized score from 0 (worst) to 1 (best). */
  value: (measured: number) => number;
}

/**
 * Returns the scorer for a request. Each measured value is normalized to a score from 0 (at the policy's limit) to 1 (best
 * possible). The default limits are 200 ms, price 1, queue depth 100 and reputation 0. Unknown values score 0.
 */
export function scorer(policy: Policy, request: PlacementRequest, nodes: readonly Candidate[]): Scorer {
  const measures = measuresOf(policy, request, nodes).filter(({ weight }) => weight > 0);
  const sum = measures.reduce((total, { weight }) => total + weight, 0);
  const valueOf = ({ value }: Measure, measured: number | undefined) =>
    measured === undefined || Number.isNaN(measured) ? 0 : clamp(value(measured));
  return {
    scoreOf(node) {
      let score = 0;
      for (const each of measures) score += (each.weight / sum) * valueOf(each, each.measure(node));
      return score;
    },
    termsOf: (node) =>
      measures.map((each) => {
        const measured = each.measure(node);
        const term = { name: each.name, weight: each.weight / sum, value: valueOf(each, measured) };
        return measured === undefined || Number.isNaN(measured) ? term : { ...term, measured };
      }),
  };
}

function measuresOf(policy: Policy, request: PlacementRequest, nodes: readonly Candidate[]): Measure[] {
  const { rules } = policy;
  const weights = weightsOf(policy);
  const fall = (worst: number) => (measured: number) =>
    worst > 0 ? 1 - measured / worst : measured > 0 ? 0 : 1;
  const least = rules.minReputationScore ?? 0;
  return [
    {
      name: "latency",
      weight: weights.latencyWeight,
      measure: (node) => node.latencyMs,
      value: fall(rules.maxLatencyMs ?? WORST.latencyMs),
    },
    {
      name: "price",
      weight: weights.priceWeight,
      measure: (node) => node.pricePerGb,
      value: fall(rules.maxPricePerGb ?? WORST.pricePerGb),
    },
    {
      name: "reputation",
      weight: weights.reputationWeight,
      measure: (node) => node.reputation,
      value: (measured) => least < 1 ? (measured - least) / (1 - least) : measured >= 1 ? 1 : 0,
    },
    {
      name: "queue",
      weight: weights.queueWeight,
      measure: (node) => node.queueDepth,
      value: fall(rules.maxQueueDepth ?? WORST.queueDepth),
    },
    ...spreadMeasures(policy, request, { nodes, weight: weights.spreadWeight }),
    ...affinityMeasures(policy, request, { nodes, weight: weights.affinityWeight }),
  ];
}

/**
 * Returns the weights of the score terms, increased by the policy's preferences. If the weights of latency,
 * price, reputation and queue are all 0, the default weights are used for these four terms.
 */
function weightsOf({ scoring, rules }: Policy): Scoring {
  const given = scoring ?? DEFAULT_SCORING;
  const weights = {
    ...given,
    latencyWeight: given.latencyWeight + (rules.preferLowLatency ? PREFERENCE : 0),
    priceWeight: given.priceWeight + (rules.preferLowPrice ? PREFERENCE : 0),
    reputationWeight: given.reputationWeight + (rules.preferHighReputation ? PREFERENCE : 0),
  };
  const { latencyWeight, priceWeight, reputationWeight, queueWeight } = weights;
  if (latencyWeight + priceWeight + reputationWeight + queueWeight > 0) return weights;
  const { spreadWeight, affinityWeight } = weights;
  return { ...DEFAULT_SCORING, spreadWeight, affinityWeight };
}

/**
 * Returns one score term per spread rule. A node scores higher if fewer similar workloads run on nodes with
 * the same tag value, for example in the same zone.
 */
function spreadMeasures(
  policy: Policy,
  request: PlacementRequest,
  options: { nodes: readonly Candidate[]; weight: number },
): Measure[] {
  const { spread } = policy.rules;
  return spread.map((rule) => {
    const { domainOf, count } = tally(spreadSelector(rule, request), request, options.nodes);
    const counts = [...new Set(options.nodes.map(domainOf))].map((domain) =>
      domain === undefined ? 0 : count(domain)
    );
    const most = counts.reduce((a, b) => Math.max(a, b), 0);
    return {
      name: "spread",
      weight: options.weight / spread.length,
      measure: (node) => {
        const domain = domainOf(node);
        return domain === undefined ? undefined : count(domain);
      },
      value: (measured) => most === 0 ? 1 : 1 - measured / most,
    };
  });
}

/**
 * Returns a node's affinity score for placement: the fraction of the `prefer_beside` and `prefer_not_beside`
 * rules that the node meets.
 */
function affinityMeasures(
  policy: Policy,
  request: PlacementRequest,
  options: { nodes: readonly Candidate[]; weight: number },
): Measure[] {
  const { preferBeside, preferNotBeside } = policy.rules;
  const preferences = [
    ...preferBeside.map((selector) => ({ selector, wanted: true })),
    ...preferNotBeside.map((selector) => ({ selector, wanted: false })),
  ].map(({ selector, wanted }) => ({ wanted, ...tally(selector, request, options.nodes) }));
  if (preferences.length === 0) return [];
  return [{
    name: "affinity",
    weight: options.weight,
    measure: (node) => {
      const kept = preferences.filter(({ wanted, domainOf, count }) => {
        const domain = domainOf(node);
        return (domain !== undefined && count(domain) > 0) === wanted;
      });
      return kept.length / preferences.length;
    },
    value: (measured) => measured,
  }];
}

function clamp(value: number): number {
  return Math.min(1, Math.max(0, value));
}
