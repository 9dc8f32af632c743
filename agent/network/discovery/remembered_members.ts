import type { NetworkMember } from "../../cluster/core/routing/network_plan.ts";

/** What a restarted agent has learned about the cluster so far. */
export interface ClusterKnowledge {
  /**
   * Reports whether the agent has current information on a node's instance of a workload. This is the case if
   * the node's state has arrived, or if the workload or the node no longer exists.
   */
  knows: (id: string, nodeId: string) => boolean;
  /** Whether the agent has been running long enough to have heard from all live nodes. */
  hasJoined: boolean;
}

/**
 * Filters the network members restored from the previous agent, keeping only the instances about which this
 * agent has no current information yet.
 */
export function stillUnknown(
  remembered: readonly NetworkMember[],
  { knows, hasJoined }: ClusterKnowledge,
): NetworkMember[] {
  return remembered.flatMap(({ isAwaited: _outdated, ...member }) => {
    const copies = member.copies.filter(({ nodeId }) => !knows(member.id, nodeId))
      .map((instance) => ({ ...instance, isLive: instance.isLive && !hasJoined }));
    return copies.length === 0 ? [] : [{ ...member, copies }];
  });
}

/**
 * Merges the members of private networks that the previous agent process had saved into the current members.
 * For the same workload and node, the saved entry wins, because the current one may come from a stored spawn
 * request and lack an address.
 */
export function withRemembered(
  current: readonly NetworkMember[],
  remembered: readonly NetworkMember[],
): NetworkMember[] {
  const members = new Map(current.map((member) => [member.id, member]));
  for (const old of remembered) {
    const member = members.get(old.id) ?? old;
    const others = member.copies.filter(({ nodeId }) =>
      !old.copies.some((instance) => instance.nodeId === nodeId)
    );
    members.set(old.id, { ...member, copies: [...others, ...old.copies] });
  }
  return [...members.values()];
}
