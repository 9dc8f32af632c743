/**
 * What a cluster owes its clients during faults: which services must answer, and which must not be ended. Nodes are indexes.
 *
 * @module
 */

/**
 * What a fault does to a node, from the least to the worst. A `slow` node is healthy. With `agent`, its machine and copies are healthy.
 * `machine` includes its link, its disk and its storage daemons.
 */
export const HARMS = ["slow", "agent", "machine"] as const;
export type Harm = typeof HARMS[number];

/** The members of a cluster, and the worst harm of each one that has any. */
export interface Health {
  members: readonly number[];
  harms: ReadonlyMap<number, Harm>;
}

/** Where a service and its data are. */
export interface Placement {
  node: number;
  /** Nodes that could run it with all its data: those with a copy in sync, only its own for a plain volume, and all without volumes. */
  copies: readonly number[];
  minCopies: number;
}

/** Reports whether a service must answer although the faults last. `cordoned` nodes take nothing over. */
export function mustAnswer(
  { node, copies, minCopies }: Placement,
  health: Health & { cordoned: ReadonlySet<number> },
): boolean {
  const healthy = copies.filter((each) => isHealthy(each, health));
  return hasMajority(health) && healthy.length >= minCopies &&
    healthy.some((each) => each === node || !health.cordoned.has(each));
}

/**
 * Reports whether nothing replaces a service: it has no volumes, and all its replicas are on `stopped` nodes, whose agent was stopped on
 * purpose (docs/reference/nodes.md). It then need not answer.
 */
export function isLeftAlone(
  { volumes, replicas }: { volumes: readonly unknown[]; replicas: readonly { node: number }[] },
  stopped: readonly number[],
): boolean {
  return volumes.length === 0 && replicas.length > 0 && replicas.every(({ node }) => stopped.includes(node));
}

/** The end of a service's process, with its placement before. */
export interface End extends Placement {
  /** Whether an operation has asked for it, or the test has killed the process. */
  isRequested: boolean;
  /** Whether another node has run the service since. */
  hasMoved: boolean;
}

/** Reports whether nothing justifies an end. `health` has all harms since the process was last seen. */
export function isNeedless(end: End, health: Health): boolean {
  const harm = health.harms.get(end.node);
  if (end.isRequested || harm === "machine") return false;
  if (end.hasMoved && harm !== undefined) return false;
  const hasLostCopy = end.copies.some((node) => health.harms.get(node) === "machine");
  // A holder can go on without a copy only if its agent gets the consent of a majority.
  if (hasLostCopy && (harm === "agent" || !hasMajority(health))) return false;
  return end.copies.filter((node) => health.harms.get(node) !== "machine").length >= end.minCopies;
}

/** Reports whether a node has at most been slowed down. */
export function isHealthy(node: number, { harms }: Health): boolean {
  return (harms.get(node) ?? "slow") === "slow";
}

function hasMajority(health: Health): boolean {
  return 2 * health.members.filter((node) => isHealthy(node, health)).length > health.members.length;
}
