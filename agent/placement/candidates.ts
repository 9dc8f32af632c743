import { isFieldSet } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasEnded } from "../cluster/core/copies.ts";
import type { PlacementCandidate } from "./offer_ranking.ts";
import type { ListedCopy, NodeSummary } from "../cluster/core/reads.ts";

/**
 * Lowest Protobuf field number of the spawn request fields that only Hypercore supports. The original Go implementation would
 * ignore these fields and start the workload without them.
 */
const FIRST_NEW_FIELD = 150;

/** Returns the candidates for a workload's placement, with their properties as known by gossip. */
export function placementCandidates(
  core: { nodes(): NodeSummary[]; list(): ListedCopy[] },
  request: VmSpawnRequest,
): PlacementCandidate[] {
  const { imageRef, node } = request;
  const isNew = VmSpawnRequestSchema.fields.some((field) =>
    field.number >= FIRST_NEW_FIELD && isFieldSet(request, field)
  );
  const sameImage = new Map<string, number>();
  for (const { nodeId, isLive, workload } of core.list()) {
    if (!isLive || hasEnded(workload) || workload.sourceRequest?.imageRef !== imageRef) continue;
    sameImage.set(nodeId, (sameImage.get(nodeId) ?? 0) + 1);
  }
  return core.nodes()
    .filter((each) => couldTake(each, node) && (!isNew || each.kind === "hypercore"))
    .map(({ id, name, member, header }) => ({
      id,
      name,
      tags: { ...member?.tags, ...header?.tags },
      cordoned: header?.cordoned ?? false,
      capacity: header?.capacity,
      sameImage: sameImage.get(id) ?? 0,
    }));
}

/**
 * Reports whether a node is a placement candidate. A member that does not run Hypercore and has published no state may be a stock
 * Serf agent, which runs no workloads. Such a member is a candidate only if `wanted` is its name or id.
 */
export function couldTake({ id, name, isSelf, life, kind, header }: NodeSummary, wanted = ""): boolean {
  if (isSelf) return true;
  if (life !== "live") return false;
  return kind === "hypercore" || header !== undefined || wanted === name || wanted === id;
}
