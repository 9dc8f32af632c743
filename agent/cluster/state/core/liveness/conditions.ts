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
  proxy: {
    text: "its proxy cannot start",
    remedy: "look for the cause in the log of its agent, or restart the agent",
  },
  network: {
    text: "its network connection drops large packets",
    remedy: "give its interface and the network the same MTU",
  },
} as const;

/** The part of a node that fails its probe. */
export type Condition = keyof typeof CONDITIONS;

/** What a node has found out about itself. */
export interface ProbeResults {
  failed: readonly Condition[];
  /** The parts that fail, or whose probes are late. Such a node relieves no other one, because it may have the same trouble. */
  inDoubt: readonly Condition[];
}

/** A node as `ClusterCore.nodes` lists it. */
interface ConditionSource {
  header?: { tags?: Readonly<Record<string, string>> };
  /** What the latest heartbeat of another node has said. Its state may be older. */
  hasBadLink?: boolean;
}

/** Returns the conditions that a node has last reported; none if it is well. A node with any gets no new work. */
export function conditionsOf({ header, hasBadLink }: ConditionSource): Condition[] {
  const stated = header?.tags?.[TAG.conditions]?.split(",") ?? [];
  const names = stated.filter((name) => name !== "network");
  if (hasBadLink ?? stated.includes("network")) names.push("network");
  return names.filter((name): name is Condition => Object.hasOwn(CONDITIONS, name));
}

/** Reports whether a node with these conditions is unable to start containers. */
export function startsNothing(conditions: readonly Condition[]): boolean {
  return conditions.some((each) => each !== "network");
}

/** Reports whether a node with these conditions gets or stores no new records. */
export function missesRecords(conditions: readonly Condition[]): boolean {
  return conditions.includes("disk") || conditions.includes("network");
}

/** Returns a clause about a node, such as "it cannot write to its disk"; undefined without conditions. */
export function conditionText(conditions: readonly Condition[]): string | undefined {
  return conditions.map((each) => CONDITIONS[each].text).join(", and ") || undefined;
}

/** Returns what an operator does to end these conditions. */
export function conditionRemedy(conditions: readonly Condition[]): string {
  return conditions.map((each) => CONDITIONS[each].remedy).join("; ");
}

/** Returns the cause and the remedy for an error message, beginning like {@linkcode conditionText}; undefined without conditions. */
export function conditionRefusal(conditions: readonly Condition[]): string | undefined {
  return conditions.length > 0 ? `${conditionText(conditions)}; ${conditionRemedy(conditions)}` : undefined;
}
