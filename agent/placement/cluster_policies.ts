import { create } from "@bufbuild/protobuf";
import {
  type ClusterMessage,
  PolicyQuerySchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { evaluate } from "../policy/evaluate.ts";
import type { Candidate, PlacementRequest } from "../policy/facts.ts";
import type { PolicyGate } from "../policy/gate.ts";
import { answerPolicyQuery } from "../policy/query.ts";
import { judgements } from "../policy/verdicts.ts";
import { packMessage, unwrap } from "../rpc/cluster_messages.ts";
import { parseSpawn } from "../spec/mod.ts";
import type { PlacementPolicy } from "./offer_ranking.ts";
import type { PolicyNodes } from "./policy_nodes.ts";
import type { RequestFinder } from "./request_finder.ts";

/** Dependencies of {@linkcode ClusterPolicies}. */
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
  /** The request with its policy embedded as JSON. Other nodes may not have the policy that the original request names. */
  request: VmSpawnRequest;
  /**
   * Result of the evaluation for each node. Absent if no policy is in force, or if the evaluation failed and `on_failure` is
   * `permissive`.
   */
  policy?: PlacementPolicy;
  /** Logs the permissive policies that the selected node violates. */
  chosen?(nodeId: string): void;
}

/** Returns why a policy refuses a node; undefined if it does not. */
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

  /**
   * Returns a function that prepares a forecast of a request's placement on the nodes as they are now, without metrics or logged verdicts. It
   * resolves to undefined if no policy is in force. Otherwise, its result evaluates the policy, and tells why a node is refused.
   */
  judges(): (request: VmSpawnRequest, id: string) => Promise<(() => Refusals) | undefined> {
    const { gate, log } = this.#options;
    let nodes: Candidate[] | undefined;
    return async (request, id) => {
      const chosen = await gate.choose(request).catch((error) =>
        void log.warn("a forecast ignores the policy of a workload", { id, reason: reasonOf(error) })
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

  /** Returns all nodes as candidates, this one first. */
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
