import type { ScopeRules } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { cannot, reasonOf, type RuntimeError } from "../../../runtime/lib/errors.ts";
import type { SignatureRule } from "../../../runtime/image/mod.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ClaimRules, NetworkRules } from "../../../runtime/contract/network_rules.ts";
import {
  CAPACITY_RULE,
  checkRequest,
  CORDON_RULE,
  evaluate,
  type Evaluation,
  type Judgement,
  judgements,
  refusalText,
} from "./evaluate.ts";
import type { Candidate, PlacementRequest, Violation } from "./candidates.ts";
import { type PolicyObservation, ruleFamily } from "./observation.ts";
import { MAX_SPAWN_POLICY_BYTES } from "../../spec/limits.ts";
import { nameInScope, type ScopedWorkload } from "../../spec/replica_name.ts";
import type { Admission } from "../../workloads/admission.ts";
import { deniesRawSockets } from "./permission.ts";
import type { Policy } from "./policy.ts";
import { requiredSignatures } from "./signatures.ts";
import type { PolicyStore } from "./store.ts";
import { tighten, tightenNetwork } from "./tighten.ts";

export interface PolicyGateOptions {
  store: Pick<PolicyStore, "current" | "named" | "parse">;
  /** Id of this node. */
  nodeId: string;
  /** Returns all known nodes, including this one. */
  candidates: () => readonly Candidate[];
  log: Log;
  /** Monotonic clock for measuring durations, in milliseconds. */
  elapsedMs: () => number;
  observe?: (observation: PolicyObservation) => void;
}

/** Policy fields of a spawn request. */
export interface PolicyChoice extends ScopedWorkload {
  /** Name of a policy in the policy directory. Empty if the request names none. */
  policy: string;
  /** Policy as JSON text. Empty if the request contains none. */
  policyJson: string;
}

/** Policy that a spawn request contains or names. */
export interface ChosenPolicy {
  /** The policies of the request's scopes, tightened by the request's own. Absent if there is none. */
  own?: Policy;
  /** The request's own policy as JSON text; empty if the request has none. */
  policyJson: string;
}

/**
 * Admission control for workloads. Combines the cluster's policy with the request's policy, evaluates the
 * result, counts and logs violations, and converts refusals to errors. If the evaluation throws, the workload
 * is refused by default (fail closed), and admitted if the policy sets `on_failure` to `permissive`.
 */
export class PolicyGate {
  readonly #options: PolicyGateOptions;
  /** Returns the rules of the scopes that include a name. Set once the records are open. */
  scopesOf: (name: string) => readonly ScopeRules[] = () => [];

  constructor(options: PolicyGateOptions) {
    this.#options = options;
  }

  /**
   * Returns the policy of a spawn request, parsed and as JSON text. Workload records contain this text instead of the policy's
   * name, so that later changes to the policy file do not affect the workload. Throws `not-found` for an unknown name, and
   * `invalid` for a policy that is invalid or too large for a request.
   */
  async choose(request: PolicyChoice): Promise<ChosenPolicy> {
    const chosen = await this.ownPolicy(request);
    for (const { scope, policy: text } of this.scopesOf(nameInScope(request))) {
      if (text === "") continue;
      const { policy } = await this.#options.store.parse(text, `of the scope "${scope}"`);
      chosen.own = chosen.own === undefined ? policy : tighten(policy, chosen.own);
    }
    return chosen;
  }

  suspendedScope(workload: ScopedWorkload): string | undefined {
    return this.scopesOf(nameInScope(workload)).find(({ isSuspended }) => isSuspended)?.scope;
  }

  /** Like {@linkcode choose}, but without the policies of scopes. */
  async ownPolicy({ policy: name, policyJson }: PolicyChoice): Promise<ChosenPolicy> {
    const { store } = this.#options;
    if (name === "" && policyJson === "") return { policyJson };
    const { policy, text } = name === "" ? await store.parse(policyJson) : await store.named(name);
    const bytes = new TextEncoder().encode(text).length;
    if (bytes > MAX_SPAWN_POLICY_BYTES) {
      const reason = `it has ${bytes} bytes, the limit for a spawn is ${MAX_SPAWN_POLICY_BYTES}`;
      throw cannot(`use policy "${policy.name}"`, "invalid", reason);
    }
    return { own: policy, policyJson: text };
  }

  /**
   * Returns the policy that applies to a request: the cluster's policy combined with `own`, the policy of the request. Undefined if
   * there is neither.
   */
  effective(own: Policy | undefined): Policy | undefined {
    const cluster = this.#options.store.current?.policy;
    return cluster === undefined || own === undefined ? cluster ?? own : tighten(cluster, own);
  }

  /** Returns the signatures that the cluster's policy requires of an image. */
  signatureRules(image: string): SignatureRule[] {
    const policy = this.effective(undefined);
    return policy === undefined ? [] : requiredSignatures(policy, image, this.#options);
  }

  /**
   * Returns the network rules that apply to a request; `own` is the request's policy. The rules of a sandbox's claim
   * tighten them. Does not evaluate any other rules.
   */
  networkRules(own: Policy | undefined, claimed?: ClaimRules): NetworkRules | undefined {
    const rules = networkRulesOf(this.effective(own));
    return claimed === undefined ? rules : { ...tightenNetwork(rules ?? {}, claimed), claimed };
  }

  /**
   * Checks whether the policies permit a workload on this node. Throws one error with all reasons: `denied` if the request itself
   * violates a rule, `precondition` if this node does. Violations of permissive policies are only counted and, except in a dry run,
   * logged. Synchronous, to prevent a TOCTOU race between this check and the caller's next step.
   */
  admit(
    own: Policy | undefined,
    request: PlacementRequest,
    { isDryRun = false }: { isDryRun?: boolean } = {},
  ): Admission {
    this.#rejectSuspended(request);
    const policy = this.effective(own);
    if (policy === undefined) return {};
    const evaluation = this.#try(policy, () => this.#evaluateHere(policy, request), {
      isLogged: !isDryRun,
    });
    const [refused] = evaluation?.refused ?? [];
    if (refused !== undefined) {
      const error = refusal(policy, refused.reasons, refused.node.name);
      if (!isDryRun) {
        this.#options.log.info("a policy rejected a workload", {
          policy: policy.name,
          reason: error.message,
        });
      }
      throw error;
    }
    const networkRules = networkRulesOf(policy);
    const signatures = requiredSignatures(policy, request.image, this.#options);
    return {
      ...(networkRules !== undefined && { networkRules }),
      ...(deniesRawSockets(policy) && { deniesRawSockets: true }),
      ...(signatures.length > 0 && { signatures }),
    };
  }

  /**
   * Evaluates the policy for a request on all nodes. Ignores capacity, which each node checks itself. Returns undefined if no
   * policy is in force. Throws `denied` if the request itself violates a rule.
   *
   * If the evaluation fails, the policy's `on_failure` determines the result: `refuse` throws `failed`, `permissive` returns
   * undefined.
   */
  rank(own: Policy | undefined, request: PlacementRequest, nodes: readonly Candidate[]): Ranking | undefined {
    this.#rejectSuspended(request);
    const policy = this.effective(own);
    if (policy === undefined) return undefined;
    const bare = nodes.map((node) => ({ ...node, capacity: undefined }));
    const evaluation = this.#try(policy, () => evaluate(policy, request, bare), { isLogged: false });
    if (evaluation === undefined) return undefined;
    checkRequest(evaluation, { policy, what: request.name ?? request.image });
    return {
      policy,
      judge: judgements(evaluation),
      chosen: (nodeId) => {
        const verdict = evaluation.ranked.find(({ node }) => node.id === nodeId);
        for (const violation of verdict?.violations ?? []) this.#log(violation, verdict?.node.name);
      },
    };
  }

  #rejectSuspended(request: PlacementRequest): void {
    const scope = this.suspendedScope(request);
    if (scope === undefined) return;
    const remedy = commandLine`hypercore token update --scope ${scope} --no-suspend`;
    throw cannot(
      "admit the workload",
      "precondition",
      `the scope "${scope}" is suspended; "${remedy}" lifts that`,
    );
  }

  #evaluateHere(policy: Policy, request: PlacementRequest): Evaluation {
    const { nodeId } = this.#options;
    // Evaluate the policy without this node's capacity and cordon, because the caller checks both itself.
    const nodes = this.#options.candidates().map((node) =>
      node.id === nodeId ? { ...node, capacity: undefined, cordoned: false } : node
    );
    const evaluation = evaluate(policy, request, nodes, { only: ({ id }) => id === nodeId });
    if (evaluation.ranked.length + evaluation.refused.length !== 1) {
      throw new Error("this node is not among the candidates");
    }
    return evaluation;
  }

  /**
   * Runs a policy evaluation and records metrics. Returns undefined if the evaluation failed and `on_failure`
   * is `permissive`.
   */
  #try(
    policy: Policy,
    work: () => Evaluation,
    { isLogged } = { isLogged: true },
  ): Evaluation | undefined {
    const { elapsedMs, log, observe } = this.#options;
    const beganMs = elapsedMs();
    try {
      const evaluation = work();
      const isRefused = evaluation.ranked.length === 0;
      observe?.({
        kind: "evaluation",
        outcome: isRefused ? "refused" : "admitted",
        durationMs: elapsedMs() - beganMs,
      });
      this.#report(evaluation, isLogged);
      return evaluation;
    } catch (error) {
      observe?.({ kind: "evaluation", outcome: "failed", durationMs: elapsedMs() - beganMs });
      const reason = reasonOf(error);
      log.error("cannot evaluate the policy", {
        policy: policy.name,
        onFailure: policy.onFailure,
        error: reason,
      });
      if (policy.onFailure === "permissive") return undefined;
      throw cannot(`evaluate policy "${policy.name}"`, "failed", reason, { cause: error });
    }
  }

  /**
   * Counts the violations in an evaluation. If `isLogged` is set, also logs the violations of permissive
   * policies.
   */
  #report(evaluation: Evaluation, isLogged: boolean): void {
    const { observe } = this.#options;
    const report = (violation: Violation, node?: string) => {
      const { rule, advisory } = violation;
      observe?.({ kind: "violation", rule: ruleFamily(rule), mode: advisory ? "permissive" : "enforce" });
      if (isLogged) this.#log(violation, node);
    };
    for (const violation of evaluation.request) report(violation);
    for (const { node, violations } of evaluation.ranked) {
      for (const each of violations) report(each, node.name);
    }
    for (const { node, violations, reasons } of evaluation.refused) {
      for (const each of violations) report(each, node.name);
      for (const each of reasons) if (!evaluation.request.includes(each)) report(each, node.name);
    }
  }

  #log({ rule, reason, policy, advisory }: Violation, node: string | undefined): void {
    if (!advisory) return;
    this.#options.log.warn("policy violated", { policy, rule, reason, ...(node !== undefined && { node }) });
  }
}

/** Result of evaluating all nodes for one request. */
export interface Ranking {
  policy: Policy;
  judge(nodeId: string): Judgement;
  /** Logs the selected node's violations of permissive policies. */
  chosen(nodeId: string): void;
}

/** Returns the network rules of an enforcing policy. A permissive policy does not restrict the network. */
function networkRulesOf(policy: Policy | undefined): NetworkRules | undefined {
  return policy?.mode === "enforce" ? policy.network : undefined;
}

/**
 * Creates an error that lists all reasons for a refusal. The error code is `precondition` if only the node
 * violates rules, and `denied` if the request does.
 */
export function refusal(policy: Policy, reasons: readonly Violation[], node: string): RuntimeError {
  const ofNode = ({ rule }: Violation) =>
    rule.startsWith("rules.") || rule === CAPACITY_RULE || rule === CORDON_RULE;
  const code = reasons.every(ofNode) ? "precondition" : "denied";
  return cannot(`admit the workload on "${node}"`, code, refusalText(policy, reasons));
}
