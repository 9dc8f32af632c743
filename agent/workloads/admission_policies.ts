import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SignatureRule } from "../../runtime/image/mod.ts";
import type { NetworkRules } from "../../runtime/network/mod.ts";
import type { WorkloadSpec } from "../spec/spec.ts";

/** Restrictions that the policies impose on an admitted workload. */
export interface Admission {
  /** Restrictions of the workload's network; absent for none. */
  networkRules?: NetworkRules;
  /** Signature rules that the image must satisfy, checked before the start. */
  signatures?: readonly SignatureRule[];
}

/** Admission control: checks each workload against the policies before the workload starts. `Policy` is opaque to this module. */
export interface AdmissionPolicies<Policy = unknown> {
  /**
   * Returns the policy of a spawn request as `own`, and its JSON text for storage with the workload. The request either contains
   * the policy or refers to it by name. `own` is absent if the request has no policy.
   */
  choose(request: VmSpawnRequest): Promise<{ own?: Policy; policyJson: string }>;
  /**
   * Evaluates the node's policies and `own`, the workload's own policy. Throws `denied` or `precondition` if the workload may not
   * run on this node.
   */
  admit(
    own: Policy | undefined,
    workload: WorkloadSpec & { id?: string },
    options?: { isDryRun?: boolean },
  ): Admission;
  /** Returns the network restrictions for a workload with the policy `own`; undefined for none. */
  networkRules(own: Policy | undefined): NetworkRules | undefined;
}
