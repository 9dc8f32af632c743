/**
 * Node conditions: what a node whose agent runs has found that it cannot do. See docs/explanations/failover.md.
 *
 * @module
 */
import { TAG } from "../tags.ts";

const CONDITIONS = {
  disk: { text: "it cannot write to its disk", remedy: "repair or replace the disk" },
  runtime: {
    text: "its container runtime does not work",
    remedy: "restart containerd there, or reinstall it and runc",
  },
  network: {
    text: "its link passes only small packets",
    remedy: "give its interface and the network the same MTU",
  },
} as const;

/** The part of a node that fails its probe. */
export type Condition = keyof typeof CONDITIONS;

/** A node as `ClusterCore.nodes` lists it. */
interface ConditionSource {
  header?: { tags?: Readonly<Record<string, string>> };
}

/** Returns the conditions that a node has last reported; none if it is well. A node with any gets no new work. */
export function conditionsOf({ header }: ConditionSource): Condition[] {
  const names = header?.tags?.[TAG.conditions]?.split(",") ?? [];
  return names.filter((name): name is Condition => Object.hasOwn(CONDITIONS, name));
}

/** Returns a clause about a node, such as "it cannot write to its disk"; undefined without conditions. */
export function conditionText(conditions: readonly Condition[]): string | undefined {
  return conditions.map((each) => CONDITIONS[each].text).join(", and ") || undefined;
}

/** Returns what an operator does to end these conditions. */
export function conditionRemedy(conditions: readonly Condition[]): string {
  return conditions.map((each) => CONDITIONS[each].remedy).join("; ");
}
