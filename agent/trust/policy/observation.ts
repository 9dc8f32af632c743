import type { PolicyMode } from "./policy.ts";

/** Policy events for the metrics. */
export type PolicyObservation =
  | { kind: "evaluation"; outcome: "admitted" | "refused" | "failed"; durationMs: number }
  /** Violation of a rule. `rule` omits list indexes and tag names to limit the label cardinality of the metric. */
  | { kind: "violation"; rule: string; mode: PolicyMode }
  | { kind: "reload"; outcome: "ok" | "failed" };

/**
 * Returns the metric label of a rule: `rules.node_tags` for `rules.node_tags.zone`, and `permissions.quotas`
 * for `permissions.quotas[3]`.
 */
export function ruleFamily(rule: string): string {
  return rule.split(".").slice(0, 2).join(".").replace(/\[.*$/, "");
}
