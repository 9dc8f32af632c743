import { hasEnded } from "../cluster/core/copies.ts";
import { create } from "@bufbuild/protobuf";
import {
  type NodeStateResponse,
  NodeStateResponseSchema,
  type VmSpawnRequest,
  type WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { NodeBeacon } from "../beacon/node_beacon.ts";
import type { ListedCopy, NodeSummary } from "../cluster/core/reads.ts";
import type { Candidate, PlacedWorkload } from "../policy/facts.ts";
import { couldTake } from "./candidates.ts";
import { placedState, remoteCandidate } from "../policy/remote_candidate.ts";

/** Dependencies of {@linkcode PolicyNodes}. */
export interface PolicyNodesOptions {
  core: { nodes(): NodeSummary[]; list(): ListedCopy[] };
  /** Returns this node as a candidate. */
  selfCandidate(): Candidate;
  beacon: Pick<NodeBeacon, "measured">;
}

/**
 * Provides all nodes of the cluster as candidates for policies. Combines the published state of each node with this node's own
 * measurements, such as the latency.
 */
export class PolicyNodes {
  readonly #options: PolicyNodesOptions;
  /**
   * Cache of the workloads' properties for the evaluation of policies. The key is the workload's published state, which is
   * immutable.
   */
  readonly #placed = new WeakMap<WorkloadState, PlacedWorkload>();

  constructor(options: PolicyNodesOptions) {
    this.#options = options;
  }

  /**
   * Returns the candidates for a placement, this node first. Counts a workload on one node only, even if several have a copy of it.
   * Stock Serf agents run no workloads and are included only if `wanted` names them.
   */
  list(wanted?: Pick<VmSpawnRequest, "node">): Candidate[] {
    const { core, selfCandidate, beacon } = this.#options;
    const byNode = new Map<string, PlacedWorkload[]>();
    for (const { nodeId, isLive, isSelf, workload } of core.list()) {
      if (!isLive || isSelf || hasEnded(workload)) continue;
      const workloads = byNode.get(nodeId);
      if (workloads === undefined) byNode.set(nodeId, [this.#placedOf(workload)]);
      else workloads.push(this.#placedOf(workload));
    }
    const candidates = [selfCandidate()];
    for (const node of core.nodes()) {
      if (node.isSelf || !couldTake(node, wanted?.node)) continue;
      const { id, name, header, member } = node;
      const state = header ?? NO_STATE;
      const remote = remoteCandidate(state, {
        name,
        isVerified: node.isVerified,
        measured: beacon.measured(node),
        workloads: byNode.get(id) ?? [],
      });
      const isForeign = node.kind !== "hypercore";
      candidates.push({ ...remote, id, isForeign, tags: { ...member?.tags, ...state.tags } });
    }
    return candidates;
  }

  #placedOf(workload: WorkloadState): PlacedWorkload {
    let placed = this.#placed.get(workload);
    if (placed === undefined) this.#placed.set(workload, placed = placedState(workload));
    return placed;
  }
}

const NO_STATE: NodeStateResponse = create(NodeStateResponseSchema);
