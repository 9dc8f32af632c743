/**
 * Checks whether the cluster has the nodes and the disk space for more copies of a volume.
 *
 * @module
 */
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import type { MirrorContext } from "./context.ts";

/** Smallest cluster that still has a majority after the loss of one node. */
const MIN_NODES = 3;

/** The further copies that a volume needs. */
export interface NeededCopies {
  count: number;
  /** How many of them are needed at once. The others can wait for nodes that are away. */
  urgentCount: number;
  /** Whether one of them is the spare, which the owner can do without by setting `min_copies: 1`. */
  includesSpare?: boolean;
  /** Ids of the nodes that already have a copy. */
  having?: readonly string[];
  neededBytes?: number;
}

/** Returns why too few other nodes can store these copies, with a remedy. Returns undefined if enough can. */
export async function placementProblem(
  { nodes, nodeId }: Pick<MirrorContext, "nodes" | "nodeId">,
  { count: fullCount, urgentCount, includesSpare = false, having = [], neededBytes = 0 }: NeededCopies,
): Promise<string | undefined> {
  const candidates = nodes.candidates(nodeId);
  const absent = nodes.absent();
  const size = candidates.length + absent.length;
  if (size < MIN_NODES) {
    return `that requires ${MIN_NODES} nodes, and the cluster has ${size}; add nodes; ` +
      "with min_copies: 1, one can be a small tie-breaker that stores no data";
  }
  if (candidates.length < MIN_NODES && candidates.length <= absent.length) {
    const names = someOf(absent.map(({ name }) => name));
    return `that requires a majority of the nodes, and ${names} cannot be reached; bring them back`;
  }
  const awaited = absent.filter(({ id, stores }) => stores && !having.includes(id));
  const count = Math.min(fullCount, Math.max(urgentCount, fullCount - awaited.length));
  const others = candidates.filter(({ id }) => id !== nodeId && !having.includes(id));
  const problemWith = (count: number) =>
    nodes.choose(others, { count, neededBytes }).then(() => undefined, reasonOf);
  const problem = await problemWith(count);
  if (problem === undefined || !includesSpare || count < fullCount) return problem;
  if (await problemWith(count - 1) !== undefined) return problem;
  return `its spare needs a third node, but ${problem}; either add a node that stores data, or set ` +
    "min_copies: 1 (--min-copies 1) and accept that one node's failure can lose confirmed writes";
}
