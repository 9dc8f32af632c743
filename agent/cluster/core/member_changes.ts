import { compareTexts } from "../../../runtime/lib/text.ts";
import type { CoreContext } from "./context.ts";
import type { ClusterMember } from "./contract.ts";
import type { Life, NodeView } from "./state_table.ts";
import { isRefused, TAG } from "./tags.ts";

/** Differences between two successive member lists. */
export interface MembershipChange {
  /** Nodes that became reachable. */
  appeared: NodeView[];
  /** Nodes that became unreachable. */
  disappeared: NodeView[];
  /** Nodes that were removed from the membership. */
  forgotten: NodeView[];
  /** Whether the ranking of the nodes that reschedule workloads may have changed. */
  isRankingChanged: boolean;
  /**
   * Whether the ring of nodes that decides who monitors whom must be rebuilt, because nodes were added or
   * removed, or have changed their kind.
   */
  isRingChanged: boolean;
}

/** The previous member list, for comparison with the next one. */
export interface KnownMembers {
  readonly members: readonly ClusterMember[];
  /** Whether no two members in the list have the same id. */
  readonly areDistinct: boolean;
}

/**
 * Applies a new member list to the table of nodes and returns the differences. To save time in large clusters, skips unchanged
 * members: those that are the same object at the same index in `known`.
 */
export function applyMembers(
  context: CoreContext,
  members: readonly ClusterMember[],
  known?: KnownMembers,
): MembershipChange & { known: KnownMembers } {
  const changed = known && changedOf(known, members);
  if (changed !== undefined) {
    const change = applyEach(context, changed);
    return { ...change, known: { members, areDistinct: true } };
  }
  const seen = byId(context, members);
  const change = applyEach(context, seen.values());
  const { instances, table, selfId, tombstones, touched } = context;
  for (const view of [...table.nodes.values()]) {
    if (seen.has(view.id)) continue;
    for (const id of table.forget(view.id)) {
      instances.set(id, view.id, undefined);
      touched.add(id);
      if (tombstones.miss(id)) context.emit({ kind: "save-tombstones" });
    }
    change.forgotten.push(view);
    change.isRankingChanged = change.isRingChanged = true;
  }
  const others = members.filter(({ id }) => id !== selfId).length;
  return { ...change, known: { members, areDistinct: others === seen.size } };
}

/**
 * Returns the cluster members that have changed compared with the earlier list in `known`. Returns undefined
 * if the lists cannot be compared position by position, because members may have been added, removed or
 * reordered.
 */
function changedOf(known: KnownMembers, members: readonly ClusterMember[]): ClusterMember[] | undefined {
  if (!known.areDistinct || members.length !== known.members.length) return undefined;
  const changed: ClusterMember[] = [];
  for (let i = 0; i < members.length; i++) {
    if (members[i] === known.members[i]) continue;
    if (members[i].id !== known.members[i].id) return undefined;
    changed.push(members[i]);
  }
  return changed;
}

function applyEach(context: CoreContext, members: Iterable<ClusterMember>): MembershipChange {
  const { nowMs, tombstones, table, selfId } = context;
  const change: MembershipChange = {
    appeared: [],
    disappeared: [],
    forgotten: [],
    isRankingChanged: false,
    isRingChanged: false,
  };
  for (const member of members) {
    if (member.id === selfId) continue;
    const before = table.get(member.id);
    const respawnBefore = before?.member.tags[TAG.respawn];
    const kindBefore = before?.kind;
    const view = table.member(member, nowMs);
    if (view === undefined) {
      context.note(member.id, `Cannot keep the state of "${member.name}": there are too many nodes`);
      continue;
    }
    const life = lifeOf(view, member, before === undefined);
    const isMoved = table.setLife(view, life, nowMs);
    // For a newly discovered member, clear the time at which it was last seen alive. If it is already down,
    // the local node has never seen it alive.
    if (before === undefined) view.lastAliveMs = undefined;
    const isNewlyThere = life === "live" && (isMoved || before === undefined || kindBefore !== view.kind);
    if (isNewlyThere) change.appeared.push(view);
    if (isMoved && life !== "live") {
      change.disappeared.push(view);
      const ids = [...view.state?.workloads.keys() ?? []];
      // Record on disk that the failed node may come back with these workloads, so that this is still known
      // after the agent restarts. If such a workload is stopped meanwhile, its tombstone is kept longer, so
      // that the returning node learns of the stop.
      if (ids.filter((id) => tombstones.expectReturn(id)).length > 0) {
        context.emit({ kind: "save-tombstones" });
      }
      const absence = life === "left" ? "left" : "failed";
      context.emit({ kind: "note", nodeId: view.id, text: `Node "${member.name}" ${absence}`, absence });
    }
    if (
      isMoved || before === undefined || kindBefore !== view.kind ||
      respawnBefore !== member.tags[TAG.respawn]
    ) {
      change.isRankingChanged = true;
    }
    if (kindBefore !== view.kind) change.isRingChanged = true;
    if (isMoved) context.touch(view);
  }
  return change;
}

/**
 * Returns all members except the local node, by id. If several members have the same id, the one that
 * {@linkcode aliveFirst} sorts first is used.
 */
function byId(context: CoreContext, members: readonly ClusterMember[]): Map<string, ClusterMember> {
  const { selfId } = context;
  const found = new Map<string, ClusterMember>();
  for (const member of members) {
    if (member.id === selfId) continue;
    const other = found.get(member.id);
    if (other === undefined) {
      found.set(member.id, member);
      continue;
    }
    const [first, second] = [member, other].sort(aliveFirst);
    found.set(member.id, first);
    if (second.status === "alive") {
      context.note(member.id, `Node "${second.name}" has the same node id as another member`);
    }
  }
  return found;
}

function lifeOf(view: NodeView, member: ClusterMember, isNew: boolean): Life {
  switch (member.status) {
    case "alive":
      return view.life === "stale" && !isRefused(member) ? "stale" : "live";
    case "failed":
      return "failed";
    // Gossip reports a failed node as "left" once it is removed from the cluster. Keep treating such a node
    // as failed.
    case "leaving":
    case "left":
      return !isNew && view.deadMs !== undefined ? "failed" : "left";
  }
}

/** Sorts members with the same id: live members first, then by name. */
function aliveFirst(a: ClusterMember, b: ClusterMember): number {
  return Number(b.status === "alive") - Number(a.status === "alive") ||
    compareTexts(a.name, b.name);
}
