import type { Condition } from "../../cluster/core/liveness/conditions.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { TAG } from "../../cluster/core/tags.ts";

/** Number of nodes that try in turn to keep the one spare of an image. */
export const SPARE_CANDIDATES = 3;

/** The facts about a node that decide whether it can keep the spare of an image. */
export interface CandidateNode {
  id: string;
  life: string;
  tags: Readonly<Record<string, string>>;
  conditions?: readonly Condition[];
}

/** Returns whether a node can take the spare of an image now. */
function takesSpares({ life, tags, conditions = [] }: CandidateNode): boolean {
  return life === "live" && conditions.length === 0 && tags[TAG.removing] === undefined;
}

/**
 * Returns a function that returns the ids of the nodes that try in turn to keep the spare of an image, which
 * the node `nodeId` runs. They rank highest for the image by rendezvous hashing, so a pull finds them.
 *
 * Nodes with the CPU architecture of the node `nodeId` are preferred, because they can copy the image from
 * there. Without such a node, a failover needs the image's variant for another architecture.
 */
export function spareCandidates(
  nodes: readonly CandidateNode[],
): (image: { digest: string; nodeId: string }) => string[] {
  const architectures = new Map(nodes.map(({ id, tags }) => [id, tags[TAG.arch]]));
  const able = nodes.filter(takesSpares).map(({ id }) => id);
  const all = new Rendezvous(able);
  const rankings = new Map(
    Array.from(
      Map.groupBy(able, (id) => architectures.get(id)),
      ([architecture, ids]) => [architecture, new Rendezvous(ids)],
    ),
  );
  return ({ digest, nodeId }) => {
    const others = (ranking: Rendezvous | undefined) =>
      ranking?.first(`image/${digest}`, SPARE_CANDIDATES, nodeId) ?? [];
    const alike = others(rankings.get(architectures.get(nodeId)));
    return alike.length > 0 ? alike : others(all);
  };
}
