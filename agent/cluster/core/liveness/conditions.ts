/**
 * Node conditions: faults of the disk, container runtime, proxy or network that a running agent has detected
 * on its own node. See docs/explanations/failover.md.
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

/** A component of a node whose health probe is failing. */
export type Condition = keyof typeof CONDITIONS;

/** Results of the health probes that a node runs on itself. */
export interface ProbeResults {
  failed: readonly Condition[];
  /**
   * The parts of this node, such as its disk or network, that have failed, are suspected of failing, or have
   * only just recovered. While there are any, this node does not take over workloads that other nodes have
   * evicted, because it may have the same problem as those nodes.
   */
  inDoubt: readonly Condition[];
}

/** The fields of a node (as listed by `ClusterCore.nodes`) from which its conditions are derived. */
interface ConditionSource {
  header?: { tags?: Readonly<Record<string, string>> };
  /**
   * Whether the node's latest heartbeat reported a link that drops large packets. Takes precedence over the
   * node's state, which may be older.
   */
  hasBadLink?: boolean;
}

/**
 * Returns the fault conditions that a node last reported; empty if the node is healthy. A node with any
 * condition gets no new workloads.
 */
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

/** Returns whether a node with these conditions cannot receive or store new records. */
export function missesRecords(conditions: readonly Condition[]): boolean {
  return conditions.includes("disk") || conditions.includes("network");
}

/**
 * Describes a node's faults as a clause for messages, such as "it cannot write to its disk". Returns
 * undefined if there are none.
 */
export function conditionText(conditions: readonly Condition[]): string | undefined {
  return conditions.map((each) => CONDITIONS[each].text).join(", and ") || undefined;
}

/** Returns advice for the operator on how to fix these faults of a node, such as a failing disk. */
export function conditionRemedy(conditions: readonly Condition[]): string {
  return conditions.map((each) => CONDITIONS[each].remedy).join("; ");
}

/**
 * Returns the cause and the remedy of these conditions for an error message, in the form "it cannot write to
 * its disk; repair or replace the disk". Returns undefined without conditions.
 */
export function conditionRefusal(conditions: readonly Condition[]): string | undefined {
  return conditions.length > 0 ? `${conditionText(conditions)}; ${conditionRemedy(conditions)}` : undefined;
}
