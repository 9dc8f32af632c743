import { create } from "@bufbuild/protobuf";
import {
  type ClusterMessage,
  type NodeStateResponse,
  NodeStateResponseSchema,
  PolicyQuerySchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { NodeBeacon } from "../../trust/beacon/node_beacon.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance, NodeSummary } from "../../cluster/core/reads.ts";
import type { SealedLabels } from "../../cluster/state/sealed_labels.ts";
import {
  type Candidate,
  placedState,
  type PlacedWorkload,
  type PlacementRequest,
  remoteCandidate,
} from "../../trust/policy/candidates.ts";
import { evaluate, judgements } from "../../trust/policy/evaluate.ts";
import type { PolicyGate } from "../../trust/policy/gate.ts";
import { answerPolicyQuery } from "../../trust/policy/query.ts";
import { packMessage, unwrap } from "../../rpc/cluster_messages.ts";
import { parseSpawn } from "../../spec/mod.ts";
import { couldTake, type PlacementPolicy } from "./offer_ranking.ts";
import type { RequestFinder } from "./request_finder.ts";

export interface ClusterPoliciesOptions {
  nodeId: string;
  nodeName: string;
  gate: Pick<PolicyGate, "choose" | "effective" | "rank">;
  nodes: Pick<PolicyNodes, "list">;
  requests: Pick<RequestFinder, "find">;
  log: Log;
}

/** A spawn request after the evaluation of its placement policy. */
export interface JudgedRequest {
  /**
   * The spawn request, with the full JSON text of its placement policy. The policy's name would not be
   * enough, because other nodes may not have a policy of that name.
   */
  request: VmSpawnRequest;
  /**
   * Result of evaluating the placement policies for each node. Absent if no policy is in force, or if the
   * evaluation failed and `on_failure` is `permissive`.
   */
  policy?: PlacementPolicy;
  /**
   * Called with the node that was selected for the workload. Logs the policies in permissive mode that this
   * node violates.
   */
  chosen?(nodeId: string): void;
}

/** Returns why a policy rejects a node, or undefined if the policy allows it. */
export type Refusals = (nodeId: string) => string | undefined;

/** Applies this node's policies to the whole cluster: evaluates placements and answers policy queries. */
export class ClusterPolicies {
  readonly #options: ClusterPoliciesOptions;

  constructor(options: ClusterPoliciesOptions) {
    this.#options = options;
  }

  /**
   * Evaluates the placement policy of a request for all nodes. Throws if the policy is invalid, or if the request itself violates a
   * rule.
   */
  async judge(request: VmSpawnRequest, options: { id?: string }): Promise<JudgedRequest> {
    const { gate, nodes } = this.#options;
    const { own, policyJson } = await gate.choose(request);
    const kept = policyJson === ""
      ? request
      : create(VmSpawnRequestSchema, { ...request, policy: "", policyJson });
    const ranking = gate.rank(own, { ...parse(request), id: options.id }, nodes.list(request));
    if (ranking === undefined) return { request: kept };
    return {
      request: kept,
      policy: { judge: (_request, { id }) => ranking.judge(id) },
      chosen: ranking.chosen,
    };
  }

  /** Returns why the policies keep a new workload off a node; undefined if they allow it. Throws like `judge`. */
  async refusal(
    request: VmSpawnRequest,
    { id, nodeId }: { id: string; nodeId: string },
  ): Promise<string | undefined> {
    const { gate, nodes } = this.#options;
    const { own } = await gate.choose(request);
    if (gate.effective(own) === undefined) return undefined;
    const judgement = gate.rank(own, { ...parse(request), id }, nodes.list(request))?.judge(nodeId);
    return judgement !== undefined && "refused" in judgement ? judgement.refused : undefined;
  }

  /**
   * Returns a function that predicts where a workload's policy would allow it to run, without recording
   * metrics or logging. Given a spawn request, the function resolves to undefined if no policy applies.
   * Otherwise it resolves to an evaluator that gives the policy's reason for rejecting a node.
   */
  judges(): (request: VmSpawnRequest, id: string) => Promise<(() => Refusals) | undefined> {
    const { gate, log } = this.#options;
    let nodes: Candidate[] | undefined;
    return async (request, id) => {
      const chosen = await gate.choose(request).catch((error) =>
        void log.warn("cannot apply a workload's policy to the failover forecast", {
          id,
          reason: reasonOf(error),
        })
      );
      const policy = gate.effective(chosen?.own);
      return policy && (() => {
        nodes ??= this.candidates().map((node) => ({ ...node, capacity: undefined, cordoned: false }));
        try {
          const judge = judgements(evaluate(policy, { ...parse(request), id }, nodes));
          return (nodeId) => {
            const judgement = judge(nodeId);
            return "refused" in judgement ? judgement.refused : undefined;
          };
        } catch (error) {
          return () => reasonOf(error);
        }
      });
    };
  }

  /** Returns all nodes as placement candidates, starting with this node. */
  candidates(): readonly Candidate[] {
    return this.#options.nodes.list();
  }

  /** Answers a gossip query about policies (POLICY_QUERY). Returns undefined for other queries. */
  async answer(message: ClusterMessage): Promise<Uint8Array | undefined> {
    const query = unwrap(message, PolicyQuerySchema);
    if (query === undefined) return undefined;
    const { nodeId, nodeName, gate, requests } = this.#options;
    const answer = await answerPolicyQuery(query, {
      node: { id: nodeId, name: nodeName },
      find: (idOrName) => requests.find(idOrName),
      parse,
      policyOf: async (request) => gate.effective((await gate.choose(request)).own),
      judge: (policy, request) =>
        evaluate(policy, request, this.candidates(), { only: ({ id }) => id === nodeId }),
    });
    return packMessage(answer);
  }
}

/** Parses a request without its `node` field, because {@linkcode parseSpawn} rejects requests for other nodes. */
function parse(request: VmSpawnRequest): PlacementRequest {
  return parseSpawn({ ...request, node: "" }, { nodeName: "", reservedPorts: new Set() });
}

export interface PolicyNodesOptions {
  core: { nodes(): NodeSummary[]; list(): ListedInstance[] };
  labels: Pick<SealedLabels, "open">;
  /** Returns this node's properties, for the evaluation of placement policies. */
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
   * Returns the candidates for a placement, this node first. Counts a workload on one node only, even if several have an instance of it.
   * Stock Serf agents run no workloads and are included only if `wanted` names them.
   */
  list(wanted?: Pick<VmSpawnRequest, "node">): Candidate[] {
    const { core, selfCandidate, beacon } = this.#options;
    const byNode = new Map<string, PlacedWorkload[]>();
    for (const { nodeId, isLive, isSelf, workload } of core.list()) {
      if (!isLive || isSelf || hasEnded(workload)) continue;
      byNode.getOrInsert(nodeId, []).push(this.#placedOf(workload));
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

  #placedOf(published: WorkloadState): PlacedWorkload {
    const workload = this.#options.labels.open(published);
    return this.#placed.getOrInsertComputed(workload, () => placedState(workload));
  }
}

const NO_STATE: NodeStateResponse = create(NodeStateResponseSchema);
