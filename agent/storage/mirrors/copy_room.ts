/**
 * Checks whether the cluster has the nodes and the disk space for more copies of a volume.
 *
 * @module
 */
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { MirrorContext } from "./context.ts";

/** Smallest cluster that still has a majority after the loss of one node. */
const MIN_NODES = 3;

/** The further copies that a volume needs. */
export interface NeededCopies {
  count: number;
  /** Whether one of them is the spare, which the owner can do without by setting `min_copies: 1`. */
  includesSpare?: boolean;
  /** Ids of the nodes that already have a copy. */
  having?: readonly string[];
  neededBytes?: number;
}

/** Returns why too few other nodes can store these copies, with a remedy. Returns undefined if enough can. */
export async function placementProblem(
  { nodes, nodeId }: Pick<MirrorContext, "nodes" | "nodeId">,
  { count, includesSpare = false, having = [], neededBytes = 0 }: NeededCopies,
): Promise<string | undefined> {
  const candidates = nodes.candidates(nodeId);
  if (candidates.length < MIN_NODES) {
    return `that requires ${MIN_NODES} reachable nodes, and the cluster has ${candidates.length}; add nodes; ` +
      "with min_copies: 1, one can be a small tie-breaker that stores no data";
  }
  const others = candidates.filter(({ id }) => id !== nodeId && !having.includes(id));
  const problemWith = (count: number) =>
    nodes.choose(others, { count, neededBytes }).then(() => undefined, reasonOf);
  const problem = await problemWith(count);
  if (problem === undefined || !includesSpare || await problemWith(count - 1) !== undefined) return problem;
  return `its spare needs a third node, but ${problem}; either add a node that stores data, or set ` +
    "min_copies: 1 (--min-copies 1) and accept that one node's failure can lose confirmed writes";
}
