import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ExplainResponseSchema, PolicyService } from "../../../proto/gen/hypercore/v1/policy_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { principalOf } from "../../rpc/principal.ts";
import type { Candidate, PlacementRequest, Violation } from "./candidates.ts";
import { evaluate, type RankedNode } from "./evaluate.ts";
import type { PolicyGate } from "./gate.ts";
import { NO_RULES, type Policy, UNRESTRICTED } from "./policy.ts";
import { comparedLabel, keyAboutOthers } from "./revealing_keys.ts";
import { networkTexts, ruleTexts } from "./rule_texts.ts";
import type { PolicyStore } from "./store.ts";

export interface PolicyServiceOptions {
  store: Pick<PolicyStore, "current" | "reloadError">;
  gate: Pick<PolicyGate, "choose" | "ownPolicy" | "effective">;
  /** Returns all known nodes. */
  candidates: () => readonly Candidate[];
  /** Validates a request. Throws `invalid`. */
  parse: (request: VmSpawnRequest) => PlacementRequest;
}

/** Default policy, evaluated if none is in force. It permits every node with enough capacity. */
const NO_POLICY: Policy = {
  id: "",
  name: "",
  description: "",
  mode: "enforce",
  onFailure: "refuse",
  rules: NO_RULES,
  permissions: UNRESTRICTED,
};

/** Returns the service that shows the policy in force, and evaluates it for a request. */
export function policyService(options: PolicyServiceOptions): ServiceImpl<typeof PolicyService> {
  const { store, gate, candidates, parse } = options;
  return {
    get() {
      const { current, reloadError } = store;
      if (current === undefined) return { reloadError };
      const { policy: { id, name, description, mode }, text, source, loadedAtMs } = current;
      return {
        policyId: id,
        name,
        description,
        mode,
        source,
        loadedAtMs: BigInt(loadedAtMs),
        reloadError,
        policyJson: text,
      };
    },
    async explain({ request, alone }, context) {
      if (request === undefined) throw cannot("explain", "invalid", "the message has no request");
      const isReader = principalOf(context)?.role === "read";
      if (isReader) refuseProbing(request);
      const { own } = await (alone ? gate.ownPolicy(request) : gate.choose(request));
      if (alone && own === undefined) {
        throw cannot("explain the request's own policy", "invalid", "it has none");
      }
      const policy = (alone ? own : gate.effective(own)) ?? NO_POLICY;
      if (isReader) refuseGuess(policy, request);
      return explanation(policy, parse(request), candidates());
    },
  };
}

/** Throws `denied` if a request's own policy has selectors, whose patterns could spell out the values of labels. */
function refuseProbing({ policyJson }: VmSpawnRequest): void {
  const key = policyJson === "" ? undefined : keyAboutOthers(policyJson);
  if (key === undefined) return;
  const reason = "it could reveal the labels of workloads; use a token with the role operate";
  throw cannot(`explain a policy with "${key}"`, "denied", reason);
}

/** Throws `denied` if the explanation would confirm a guess of a label's value. */
function refuseGuess(policy: Policy, { labels }: VmSpawnRequest): void {
  const name = comparedLabel(policy, labels);
  if (name === undefined) return;
  const reason =
    "the policy would reveal whether other workloads have the same value; use a token with the role operate";
  throw cannot(`explain a workload with the label "${name}"`, "denied", reason);
}

function explanation(
  policy: Policy,
  request: PlacementRequest,
  nodes: readonly Candidate[],
): MessageInitShape<typeof ExplainResponseSchema> {
  const { request: violations, ranked, refused } = evaluate(policy, request, nodes);
  const ofNode = (each: Violation) => !violations.includes(each);
  return {
    policyId: policy.id,
    name: policy.name,
    mode: policy.mode,
    rules: ruleTexts(policy),
    requestViolations: [...violations],
    network: networkTexts(policy.mode === "enforce" ? policy.network : undefined),
    nodes: [
      ...ranked.map((node) => verdict(node, { admitted: true, violations: node.violations })),
      ...refused.map((node) =>
        verdict(node, { admitted: false, violations: [...node.reasons.filter(ofNode), ...node.violations] })
      ),
    ],
  };
}

function verdict(
  { node, score, terms }: RankedNode,
  more: { admitted: boolean; violations: readonly Violation[] },
) {
  return {
    id: node.id,
    name: node.name,
    admitted: more.admitted,
    score,
    terms: terms.map((term) => ({ ...term })),
    violations: [...more.violations],
  };
}
