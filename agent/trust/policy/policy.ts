import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { NetworkRules, PortRange } from "../../../runtime/contract/network_rules.ts";

/** Maximum size of a policy file, in bytes. A larger file is rejected. */
export const MAX_POLICY_BYTES = 262_144;
/** Maximum nesting depth of a policy file. */
export const MAX_POLICY_DEPTH = 12;
/** Maximum number of reported problems per policy file. */
export const MAX_PROBLEMS = 20;
/** Maximum number of cached policies from the policy directory. A full cache is cleared. */
export const MAX_CACHED_POLICIES = 64;
/**
 * Maximum number of nodes that can be checked against the policies for one placement request. With more
 * nodes, the check fails.
 */
export const MAX_CANDIDATES = 10_000;
/** Maximum number of reasons in an error message. If there are more, the message ends with the number of omitted reasons. */
export const MAX_REASONS = 16;

/** Effect of a violation: the workload is refused (`enforce`), or the violation is only reported (`permissive`). */
export type PolicyMode = "enforce" | "permissive";

/**
 * A validated policy file: where workloads may run and what they may request (see `docs/reference/policy.md`). Allowlists are lists of lists:
 * a value must match at least one entry in every inner list. Two policies are therefore combined by concatenating their allowlists.
 */
export interface Policy {
  /** `sha256:` and the digest of the policy's canonical JSON. */
  id: string;
  name: string;
  description: string;
  mode: PolicyMode;
  /** Effect of a failed evaluation of the policy: the workload is refused (`refuse`) or admitted (`permissive`). */
  onFailure: "refuse" | "permissive";
  rules: NodeRules;
  permissions: Permissions;
  /** Restrictions on the workload's network traffic. If absent, the traffic is not restricted. */
  network?: NetworkRules;
  /** Weights for scoring nodes. If absent, the default weights apply. */
  scoring?: Scoring;
  /**
   * A permissive policy that is evaluated in addition to this policy. Violations of the permissive policy are
   * only reported.
   */
  advisory?: Policy;
}

/** Rules that decide which nodes are eligible to run a workload. Absent limits do not apply. */
export interface NodeRules {
  requiredCapabilities: readonly string[];
  maxLatencyMs?: number;
  maxPricePerGb?: number;
  /** Minimum reputation score, 0 to 1. */
  minReputationScore?: number;
  maxQueueDepth?: number;
  /** Maximum packet loss, percent. */
  maxPacketLoss?: number;
  maxJitterMs?: number;
  preferLowLatency: boolean;
  preferLowPrice: boolean;
  preferHighReputation: boolean;
  /**
   * Whether a node is refused or admitted if a placement rule checks a property whose value is unknown, such
   * as the node's latency.
   */
  unknownValues: "refuse" | "admit";
  /** Patterns for the names or ids of eligible nodes. A node must match at least one pattern in each inner list. */
  nodes: readonly (readonly string[])[];
  /** Patterns of the names or ids of excluded nodes. */
  notNodes: readonly string[];
  nodeTags: readonly TagRule[];
  notNodeTags: readonly TagRule[];
  /**
   * Affinity: for each selector, a matching workload must already run in the node's topology domain (see
   * {@linkcode Selector.tag}).
   */
  beside: readonly Selector[];
  /** Anti-affinity: no workload that matches one of these selectors may run in the node's topology domain. */
  notBeside: readonly Selector[];
  preferBeside: readonly Selector[];
  preferNotBeside: readonly Selector[];
  spread: readonly SpreadRule[];
}

/** A node tag, and the patterns that the tag's value is matched against. */
export interface TagRule {
  tag: string;
  values: readonly string[];
}

/** Selects workloads that match all given fields. */
export interface Selector {
  /** Pattern for the id or name of the workload. */
  workload?: string;
  /** Pattern that a workload's image must match. See `imagePattern` in `pattern.ts` for the syntax. */
  image?: string;
  /** Required labels: for each label key, a pattern for the label's value. */
  labels?: Readonly<Record<string, string>>;
  /**
   * Label keys. A workload matches this selector only if it has the same values for these labels as the
   * workload that is being placed.
   */
  sameLabels?: readonly string[];
  /**
   * Tag that groups nodes into topology domains: nodes with the same value form one domain. By default, each
   * node is a separate domain.
   */
  tag?: string;
}

/** Spreads similar workloads over the values of a node tag, such as zones. */
export interface SpreadRule {
  tag: string;
  /** The workloads to spread. By default, the workloads with the same image. */
  among?: Selector;
  /**
   * Maximum difference between the number of workloads for any tag value and for the tag value with the
   * fewest workloads. If absent, the rule affects only the scores of nodes.
   */
  maxSkew?: number;
}

/**
 * Limits for spawn requests. An absent limit permits everything. Allowlists are lists of lists, in which a
 * value must match every inner list, so an empty outer list permits everything too.
 */
export interface Permissions {
  allowedImages: readonly (readonly string[])[];
  deniedImages: readonly string[];
  allowedRegistries: readonly (readonly string[])[];
  requireImageDigest: boolean;
  /** Permitted digests by image pattern. A request for a matching image must reference it by one of these digests. */
  requiredImageDigests: readonly { image: string; digests: readonly string[] }[];
  /**
   * Required signatures by image pattern. `keys` contains public keys (PEM) by name. A matching image needs a
   * valid signature by one of these keys.
   */
  requiredSignatures: readonly { image: string; keys: Readonly<Record<string, string>> }[];
  maxCores?: number;
  maxMemoryMib?: number;
  maxEnv?: number;
  maxPorts?: number;
  allowedHostPorts: readonly (readonly PortRange[])[];
  allowedContainerPorts: readonly (readonly PortRange[])[];
  allowedRuntimes: readonly (readonly string[])[];
  /** Patterns of the trusted images. All other images must run in a virtual machine with KVM. */
  requireVmExcept: readonly (readonly string[])[];
  denyHostUserns: boolean;
  /** Whether to refuse requests that change the default settings for seccomp, AppArmor or no-new-privileges. */
  denySecurityOpt: boolean;
  /**
   * Patterns of the Linux capabilities that a request may add to the default set. The names have no prefix
   * `CAP_`.
   */
  allowedCapabilities: readonly (readonly string[])[];
  /** Patterns of the device paths and CDI names that a request may use. */
  allowedDevices: readonly (readonly string[])[];
  allowedEnvKeys: readonly (readonly string[])[];
  requiredLabels: readonly string[];
  quotas: readonly Quota[];
}

/** Quota for workloads that have a label. The quota applies separately to each value of the label. */
export interface Quota {
  label: string;
  /** Pattern of the label values to which the quota applies. If absent, it applies to all values. */
  value?: string;
  maxWorkloads?: number;
  maxCores?: number;
  maxMemoryMib?: number;
}

/** Weights for scoring nodes. Only the ratios between the weights matter. */
export interface Scoring {
  latencyWeight: number;
  priceWeight: number;
  reputationWeight: number;
  queueWeight: number;
  spreadWeight: number;
  affinityWeight: number;
}

/** Node rules that permit every node. */
export const NO_RULES: NodeRules = {
  requiredCapabilities: [],
  preferLowLatency: false,
  preferLowPrice: false,
  preferHighReputation: false,
  unknownValues: "refuse",
  nodes: [],
  notNodes: [],
  nodeTags: [],
  notNodeTags: [],
  beside: [],
  notBeside: [],
  preferBeside: [],
  preferNotBeside: [],
  spread: [],
};

/** Permissions without restrictions. */
export const UNRESTRICTED: Permissions = {
  allowedImages: [],
  deniedImages: [],
  allowedRegistries: [],
  requireImageDigest: false,
  requiredImageDigests: [],
  requiredSignatures: [],
  allowedHostPorts: [],
  allowedContainerPorts: [],
  allowedRuntimes: [],
  requireVmExcept: [],
  denyHostUserns: false,
  denySecurityOpt: false,
  allowedCapabilities: [],
  allowedDevices: [],
  allowedEnvKeys: [],
  requiredLabels: [],
  quotas: [],
};

/** Default weights for scoring nodes. The weights for spread and affinity apply only if the policy has such rules. */
export const DEFAULT_SCORING: Scoring = {
  latencyWeight: 0.25,
  priceWeight: 0.25,
  reputationWeight: 0.25,
  queueWeight: 0.25,
  spreadWeight: 0.5,
  affinityWeight: 0.5,
};

/** A problem in a policy file. */
export interface Problem {
  /** Line, from 1; absent for a problem of the file as a whole. */
  line?: number;
  /** Column, from 1; absent if `line` is absent. */
  column?: number;
  /** Path of the value, such as `rules.nodes[0]`; empty for the root. */
  path: string;
  message: string;
}

/** Thrown for an invalid policy. The message contains the first problem; {@linkcode problems} contains all, ordered by line. */
export class PolicyError extends RuntimeError {
  /** `source` names the policy in the message: the path of its file, or "of the request" for the policy in a spawn request. */
  constructor(readonly source: string, readonly problems: readonly Problem[], options?: ErrorOptions) {
    const more = problems.length > 1 ? ` (and ${problems.length - 1} more)` : "";
    super("invalid", `${problemText(problems[0])}${more}`, { action: `use policy "${source}"`, ...options });
  }
}

/** Formats a problem for messages: `line 12, rules.max_latency_ms: must be a number`. */
export function problemText({ line, path, message }: Problem): string {
  const where = [...line === undefined ? [] : [`line ${line}`], ...path === "" ? [] : [path]].join(", ");
  return where === "" ? message : `${where}: ${message}`;
}

/** Removes keys with undefined values. */
export function defined<T extends Record<string, unknown>>(
  values: T,
): { [K in keyof T]: Exclude<T[K], undefined> } {
  const entries = Object.entries(values).filter(([, value]) => value !== undefined);
  return Object.fromEntries(entries) as { [K in keyof T]: Exclude<T[K], undefined> };
}
