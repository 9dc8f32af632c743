import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { Evaluation } from "./evaluate.ts";
import type { Violation } from "./candidates.ts";
import { MAX_REASONS } from "./limits.ts";
import type { Policy } from "./policy.ts";

/**
 * Result of evaluating a policy for one node: the reason for its refusal, or a score from 0 to 1. If the node violates a permissive
 * policy, its score is reduced by 1, so that it ranks below the compliant nodes.
 */
export type Judgement = { refused: string } | { score: number };

/** Returns a function that maps a node id to its result in an evaluation. Nodes that were not evaluated are refused. */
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
  return (nodeId) => byId.get(nodeId) ?? { refused: "the policy has no facts about it" };
}

/** Throws `denied` if the request itself violates a rule. */
export function checkRequest(evaluation: Evaluation, options: { policy: Policy; what: string }): void {
  const refusing = evaluation.request.filter(({ advisory }) => !advisory);
  if (refusing.length === 0) return;
  throw new RuntimeError(
    "denied",
    `Cannot place "${options.what}": ${refusalText(options.policy, refusing)}`,
  );
}

/** Formats a refusal: `policy "site" refuses it: rules.max_latency_ms: …; …`. */
export function refusalText(policy: Policy, reasons: readonly Violation[]): string {
  const texts = reasons.map(({ rule, reason }) => `${rule}: ${reason}`);
  return `policy "${policy.name}" refuses it: ${firstOf(texts)}`;
}

function firstOf(texts: string[]): string {
  const shown = texts.slice(0, MAX_REASONS);
  if (texts.length > MAX_REASONS) shown.push(`and ${texts.length - MAX_REASONS} more`);
  return shown.join("; ");
}
