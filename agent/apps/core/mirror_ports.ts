import type { NodeAttributes } from "../../cluster/state/constraints.ts";
import { copiesOf } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";

export interface MirrorPortFacts {
  /** All volumes of the cluster. */
  registers: readonly Register[];
  live: readonly NodeAttributes[];
  /** Number of ports for mirrors that each node has. */
  portsPerNode: number;
}

/**
 * Returns a warning if the live nodes have too few free ports for the mirrors that still have to be created.
 * `wanted` maps volume names to the desired numbers of copies. Each mirror takes one port on its node while
 * the volume is in use.
 */
export function lackOfMirrorPorts(
  wanted: ReadonlyMap<string, number>,
  { registers, live, portsPerNode }: MirrorPortFacts,
): string | undefined {
  const existing = registers.filter(({ holder }) => holder !== "");
  const present = new Map(existing.map((each) => [each.name, copiesOf(each).length]));
  const needed = wanted.entries().reduce(
    (sum, [name, copies]) => sum + Math.max(0, copies - (present.get(name) || 1)),
    0,
  );
  const mirrors = Map.groupBy(
    existing.flatMap((each) => copiesOf(each).filter(({ id }) => id !== each.copyId)),
    ({ nodeId }) => nodeId,
  );
  const nodes = live.filter(({ tags }) => tags.copies !== "no");
  const free = nodes.reduce(
    (sum, { id }) => sum + Math.max(0, portsPerNode - (mirrors.get(id)?.length ?? 0)),
    0,
  );
  // Each mirror needs a network port on its node. Return no warning if enough ports are free, or if no node
  // accepts mirrors at all. In the latter case the mirrors are missing for another reason.
  if (needed <= free || nodes.length === 0) return undefined;
  return `the volumes need ${needed} more ports for mirrors, but only ${free} are left, so some will lack copies; ` +
    'add a node, or keep fewer copies with "volume set --copies"';
}
