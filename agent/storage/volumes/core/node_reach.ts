import { conditionsOf, missesRecords } from "../../../cluster/core/liveness/conditions.ts";

/**
 * Classifies a node:
 * - `well`: it responds.
 * - `ailing`: it responds, but the cluster records about its volume copies may be stale.
 * - `away`: it is unreachable.
 */
export type NodeReach = (nodeId: string) => "well" | "ailing" | "away";

type SeenNode = Parameters<typeof conditionsOf>[0] & { id: string; life: string; isSelf?: boolean };

/**
 * Returns a function that classifies a node as `away` (not live), `ailing` (live, but its disk or network
 * link is failing) or `well`. If this node is itself ailing, its knowledge of the others may be outdated, so
 * all live nodes count as `ailing`.
 */
export function reachOf(nodes: readonly SeenNode[]): NodeReach {
  const ails = (node: SeenNode) => missesRecords(conditionsOf(node));
  const live = new Map(nodes.filter(({ life }) => life === "live").map((node) => [node.id, node]));
  const isBehind = nodes.some((node) => node.isSelf && ails(node));
  return (id) => {
    const node = live.get(id);
    return node === undefined ? "away" : isBehind || ails(node) ? "ailing" : "well";
  };
}
