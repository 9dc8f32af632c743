import { conditionsOf, missesRecords } from "../../../cluster/state/core/liveness/conditions.ts";

/**
 * Classifies a node:
 * - `well`: it responds.
 * - `ailing`: it responds, but the cluster records about its volume copies may be stale.
 * - `away`: it is unreachable.
 */
export type NodeReach = (nodeId: string) => "well" | "ailing" | "away";

type SeenNode = Parameters<typeof conditionsOf>[0] & { id: string; life: string; isSelf?: boolean };

/**
 * Returns a function that classifies each of these nodes as `well`, `ailing` or `away`. If this node's own
 * disk or link is failing, its knowledge of the others may be outdated, so all live nodes count as `ailing`.
 */
export function reachOf(nodes: readonly SeenNode[]): NodeReach {
  const ails = (node: SeenNode) => missesRecords(conditionsOf(node));
  const live = new Map(nodes.filter(({ life }) => life === "live").map((node) => [node.id, node]));
  const isBehind = nodes.some((node) => node.isSelf && ails(node));
  return (id) => !live.has(id) ? "away" : isBehind || ails(live.get(id)!) ? "ailing" : "well";
}
