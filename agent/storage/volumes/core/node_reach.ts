import { conditionsOf, missesRecords } from "../../../cluster/state/core/liveness/conditions.ts";

/** Tells by a node's id whether it answers, and whether what this node knows of its copies can be relied on. */
export type NodeReach = (nodeId: string) => "well" | "ailing" | "away";

type SeenNode = Parameters<typeof conditionsOf>[0] & { id: string; life: string; isSelf?: boolean };

/** Returns the reach of these nodes. If this node's own disk or link fails, it gets no new records, so all count as ailing. */
export function reachOf(nodes: readonly SeenNode[]): NodeReach {
  const ails = (node: SeenNode) => missesRecords(conditionsOf(node));
  const live = new Map(nodes.filter(({ life }) => life === "live").map((node) => [node.id, node]));
  const isBehind = nodes.some((node) => node.isSelf && ails(node));
  return (id) => !live.has(id) ? "away" : isBehind || ails(live.get(id)!) ? "ailing" : "well";
}
