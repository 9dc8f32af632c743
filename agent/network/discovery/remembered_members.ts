import type { NetworkMember } from "../../cluster/state/core/network_plan.ts";

/** What a restarted agent has learned so far. */
export interface ClusterKnowledge {
  /** Reports whether it knows the fate of a node's instance of a workload: it has the node's state, or the workload or the node is gone. */
  knows: (id: string, nodeId: string) => boolean;
  /** Whether it has had the time to hear of all live nodes. */
  hasJoined: boolean;
}

/** Returns the previous agent's members with only those instances about which this agent knows nothing yet. */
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

/** Adds remembered instances to the current members. They replace those that are known from stored requests, which may have no address. */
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
