import { cannot } from "../../../runtime/lib/errors.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { allocatedBytes, askedMemoryText } from "../../spec/resources.ts";
import type { Candidate, PlacementRequest, Violation } from "./candidates.ts";
import { MAX_CANDIDATES, MAX_REASONS, type Policy } from "./policy.ts";
import { type NodeCheck, nodeChecks, spreadChecks } from "./node_rules.ts";
import { type Finding, requestFindings } from "./permission.ts";
import { type Scorer, scorer, type ScoreTerm } from "./score.ts";
import { requiredKeys } from "./signatures.ts";

/** Node that is eligible to run the workload. */
export interface RankedNode {
  node: Candidate;
  /** Score from 0 to 1; higher is better. */
  score: number;
  terms: readonly ScoreTerm[];
  /** The node's violations of permissive policies, which do not exclude the node. */
  violations: readonly Violation[];
}

/** Node that is not eligible to run the workload. */
export interface RefusedNode extends RankedNode {
  /**
   * Why this node may not run the workload. Includes the policy violations of the request itself, which apply
   * to every node.
   */
  reasons: readonly Violation[];
}

/** Result of evaluating a policy for a request. */
export interface Evaluation {
  /**
   * Policy violations by the spawn request itself, which do not depend on the node. If a violated policy is
   * enforcing, no node is eligible.
   */
  request: readonly Violation[];
  /** Eligible nodes in order of preference; empty if the request itself is refused. */
  ranked: readonly RankedNode[];
  /** Nodes that are not eligible, sorted by name. */
  refused: readonly RefusedNode[];
}

/** Name of the rule that refuses nodes without enough free capacity; enforced even if the policy is permissive. */
export const CAPACITY_RULE = "capacity";
/** Name of the rule that refuses cordoned nodes; enforced even if the policy is permissive. */
export const CORDON_RULE = "cordon";

export interface EvaluateOptions {
  /** Selects the nodes to evaluate; all by default. Workloads on the other nodes still count for affinity, spread and quotas. */
  only?: (node: Candidate) => boolean;
}

/**
 * Evaluates a policy for a request on every node. Nodes are ranked by score, with the number of workloads, the name and the id as
 * tie-breakers. Nodes that violate a permissive policy come last. Throws `exhausted` for more than {@linkcode MAX_CANDIDATES}
 * nodes.
 */
export function evaluate(
  policy: Policy,
  request: PlacementRequest,
  nodes: readonly Candidate[],
  options: EvaluateOptions = {},
): Evaluation {
  if (nodes.length > MAX_CANDIDATES) {
    const reason = `${nodes.length} nodes, at most ${MAX_CANDIDATES}`;
    throw cannot(`evaluate policy "${policy.name}"`, "exhausted", reason);
  }
  const judged = options.only === undefined ? nodes : nodes.filter(options.only);
  const layers = layersOf(policy).map((layer) => new Layer(layer, request, nodes));
  const ofRequest = layers.flatMap((layer) => layer.ofRequest);
  const refusal = ofRequest.filter(({ advisory }) => !advisory);
  const scores = scorer(policy, request, nodes);

  const verdicts = judged.map((node) => {
    const verdict = new Verdict(node, scores);
    for (const layer of layers) layer.judge(verdict);
    addState(verdict, policy, request);
    return verdict;
  });
  if (layers.some((layer) => layer.hasSpread)) {
    const passing = verdicts.filter(({ reasons }) => reasons.length === 0).map(({ node }) => node);
    for (const layer of layers) layer.judgeSpread(verdicts, { all: nodes, passing });
  }
  const ranked: Verdict[] = [];
  const refused: Verdict[] = [];
  for (const verdict of verdicts) {
    if (refusal.length > 0) verdict.reasons.unshift(...refusal);
    (verdict.reasons.length > 0 ? refused : ranked).push(verdict);
  }
  return {
    request: ofRequest,
    ranked: ranked.sort(byRank),
    refused: refused.sort((a, b) => byName(a.node, b.node)),
  };
}

/**
 * Returns a policy, followed by the permissive policies that are evaluated in addition to it, and whose
 * violations are only reported.
 */
export function layersOf(policy: Policy): Policy[] {
  return policy.advisory === undefined ? [policy] : [policy, ...layersOf(policy.advisory)];
}

/** Evaluation result of one node. The score terms are computed lazily. */
class Verdict implements RefusedNode {
  readonly reasons: Violation[] = [];
  readonly violations: Violation[] = [];
  readonly score: number;
  readonly #scores: Scorer;

  constructor(readonly node: Candidate, scores: Scorer) {
    this.#scores = scores;
    this.score = scores.scoreOf(node);
  }

  get terms(): readonly ScoreTerm[] {
    return this.#scores.termsOf(this.node);
  }
}

/**
 * Checks a workload's placement request against one policy. Several policies can apply to the same request;
 * see {@linkcode layersOf}.
 */
class Layer {
  readonly ofRequest: readonly Violation[];
  readonly hasSpread: boolean;
  readonly #checks: readonly NodeCheck[];
  readonly #policy: Policy;
  readonly #request: PlacementRequest;

  constructor(policy: Policy, request: PlacementRequest, nodes: readonly Candidate[]) {
    this.#policy = policy;
    this.#request = request;
    this.hasSpread = policy.rules.spread.length > 0;
    const running = () => nodes.flatMap(({ workloads }) => workloads);
    this.ofRequest = requestFindings(policy, request, running).map((finding) => this.#violation(finding));
    this.#checks = nodeChecks(policy, request, nodes);
  }

  judge(verdict: Verdict): void {
    this.#run(this.#checks, verdict);
  }

  judgeSpread(
    verdicts: readonly Verdict[],
    nodes: { all: readonly Candidate[]; passing: readonly Candidate[] },
  ): void {
    const checks = spreadChecks(this.#policy, this.#request, nodes);
    for (const verdict of verdicts) this.#run(checks, verdict);
  }

  #run(checks: readonly NodeCheck[], verdict: Verdict): void {
    for (const check of checks) {
      const finding = check(verdict.node);
      if (finding === undefined) continue;
      const violation = this.#violation(finding);
      (violation.advisory ? verdict.violations : verdict.reasons).push(violation);
    }
  }

  #violation({ rule, reason }: Finding): Violation {
    const { name, mode } = this.#policy;
    return { rule, reason, policy: name, advisory: mode === "permissive" };
  }
}

/**
 * Adds the built-in reasons to refuse a node: too little free capacity, a cordon, and missing support for the policy's network or
 * signature rules.
 */
function addState({ node, reasons }: Verdict, policy: Policy, request: PlacementRequest): void {
  const { capacity, cordoned, isForeign } = node;
  const add = (reason: string, rule = CAPACITY_RULE) => {
    reasons.push({ rule, reason, policy: policy.name, advisory: false });
  };
  if (cordoned) add("it takes no new workloads", CORDON_RULE);
  if (isForeign && policy.mode === "enforce" && policy.network !== undefined) {
    add("it does not enforce network policies", "network");
  }
  if (isForeign && policy.mode === "enforce" && requiredKeys(policy, request.image).length > 0) {
    add("it does not verify signatures", "permissions.required_signatures");
  }
  if (capacity === undefined) return;
  const [asked, left] = [request.reservedMilliCpus ?? request.milliCpus, Math.max(0, capacity.milliCpus)];
  if (asked > left) add(`${asked / 1000} vCPUs are requested, and ${left / 1000} are left`);
  if (allocatedBytes(request) > capacity.memoryBytes) {
    add(`${askedMemoryText(request)}, and ${mebibytes(capacity.memoryBytes)} are left`);
  }
}

/** Tolerance for rounding errors in scores. */
const EPSILON = 1e-9;

function byRank(a: RankedNode, b: RankedNode): number {
  const disliked = Number(a.violations.length > 0) - Number(b.violations.length > 0);
  if (disliked !== 0) return disliked;
  // Scores are rounded first, because a comparison with a tolerance is not transitive.
  const better = Math.round(b.score / EPSILON) - Math.round(a.score / EPSILON);
  return better || a.node.workloads.length - b.node.workloads.length || byName(a.node, b.node);
}

function byName(a: Candidate, b: Candidate): number {
  return compareTexts(a.name, b.name) || compareTexts(a.id, b.id);
}

function mebibytes(bytes: number): number {
  return Math.max(0, Math.floor(bytes / 1_048_576));
}

/**
 * Result of evaluating a policy for one node: the reason why the node is refused, or a score from 0 to 1. If
 * the node violates a permissive policy, the score is reduced by 1, so that the node ranks below the
 * compliant nodes.
 */
export type Judgement = { refused: string } | { score: number };

/**
 * Returns a function that looks up a node's result in an evaluation by node id. Nodes that were not evaluated
 * count as refused.
 */
export function judgements(evaluation: Evaluation): (nodeId: string) => Judgement {
  const byId = new Map<string, Judgement>();
  for (const { node, score, violations } of evaluation.ranked) {
    byId.set(node.id, { score: violations.length > 0 ? score - 1 : score });
  }
  for (const { node, reasons } of evaluation.refused) {
    const texts = [...new Set(reasons)].map(({ policy, rule, reason }) => {
      return `policy "${policy}": ${rule}: ${reason}`;
    });
    byId.set(node.id, { refused: firstOf(texts) });
  }
  return (nodeId) => byId.get(nodeId) ?? { refused: "the policy was not evaluated for this node" };
}

/**
 * Throws `denied` if a spawn request violates an enforced policy rule that concerns the request itself rather
 * than a node.
 */
export function checkRequest(evaluation: Evaluation, options: { policy: Policy; what: string }): void {
  const refusing = evaluation.request.filter(({ advisory }) => !advisory);
  if (refusing.length === 0) return;
  const reason = refusalText(options.policy, refusing);
  throw cannot(`place "${options.what}"`, "denied", reason, { tag: "unplaced" });
}

/**
 * Formats the reasons for which a placement policy rejects a node, such as `policy "site" rejects it:
 * rules.max_latency_ms: …; …`.
 */
export function refusalText(policy: Policy, reasons: readonly Violation[]): string {
  const texts = reasons.map(({ rule, reason }) => `${rule}: ${reason}`);
  return `policy "${policy.name}" rejects it: ${firstOf(texts)}`;
}

function firstOf(texts: string[]): string {
  const shown = texts.slice(0, MAX_REASONS);
  if (texts.length > MAX_REASONS) shown.push(`and ${texts.length - MAX_REASONS} more`);
  return shown.join("; ");
}
