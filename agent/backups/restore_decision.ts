/**
 * The two-phase commit by which a restore replaces the volumes of several nodes, or none. It is committed if all holders are prepared.
 * They find that out by asking each other, so it needs neither the client nor the node that began it.
 *
 * @module
 */

/**
 * How far a holder is with a restore:
 *
 * - `staging`: it may still give up
 * - `prepared`: it has the data on its disk, has stopped the workloads, and has stored that it follows the decision
 * - `committed`: it has stored that all were prepared
 * - `unknown`: it has given up, or has finished and knows that no holder is still prepared
 */
export type RestoreState = "staging" | "prepared" | "committed" | "unknown";

/** Returns the decision of a prepared holder; undefined if it must wait. `others` has undefined for those that do not answer. */
export function decideRestore(others: readonly (RestoreState | undefined)[]): "commit" | "abort" | undefined {
  if (others.includes("committed") || others.every((state) => state === "prepared")) return "commit";
  return others.includes("unknown") ? "abort" : undefined;
}

/** Reports whether a holder may forget a committed restore. A prepared one would take that for an abort. */
export function mayForgetRestore(others: readonly (RestoreState | undefined)[]): boolean {
  return others.every((state) => state === "committed" || state === "unknown");
}
