import type { SecurityOptions } from "../../runtime/engine.ts";

/** Node for which a policy is evaluated. Unknown properties are undefined. */
export interface Candidate {
  id: string;
  name: string;
  tags: Readonly<Record<string, string>>;
  capabilities?: readonly string[];
  /** Round-trip time from the evaluating node. */
  latencyMs?: number;
  jitterMs?: number;
  packetLossPercent?: number;
  queueDepth?: number;
  pricePerGb?: number;
  /** Reputation score, 0 to 1. */
  reputation?: number;
  workloads: readonly PlacedWorkload[];
  cordoned?: boolean;
  /** Whether the node runs a different agent that does not enforce policies, such as the original Go implementation. */
  isForeign?: boolean;
  /** Free capacity of the node. */
  capacity?: { milliCpus: number; memoryBytes: number };
}

/** A workload on a node. */
export interface PlacedWorkload {
  id: string;
  name?: string;
  image: string;
  labels: Readonly<Record<string, string>>;
  milliCpus: number;
  memoryBytes: number;
}

/** Workload for which a policy is evaluated. `WorkloadSpec` is assignable to this type. */
export interface PlacementRequest {
  /** Id of the workload if it is being moved or rescheduled. Rules and quotas do not count its existing copy. */
  id?: string;
  name?: string;
  image: string;
  milliCpus: number;
  memoryBytes: number;
  /** Whether the workload may exceed `milliCpus` while CPUs are idle. */
  usesIdleCpus?: boolean;
  /** Whether the workload may exceed `memoryBytes` while memory is free. */
  usesFreeMemory?: boolean;
  /** Environment variables as `KEY=value`; only the keys are evaluated. */
  env: readonly string[];
  /** The keys of `secretEnv` are environment variables too. */
  secrets?: { secretEnv: Readonly<Record<string, string>> };
  ports: readonly { hostPort: number; containerPort: number }[];
  published?: readonly { hostPort: number; containerPort: number }[];
  runtime: { name: string };
  hasHostUsers?: boolean;
  security?: SecurityOptions;
  devices?: readonly { source: string }[];
  labels: Readonly<Record<string, string>>;
}

/** A violated rule. */
export interface Violation {
  /** Path of the rule in the policy file, such as `rules.max_latency_ms`. */
  rule: string;
  /** Explanation for users, such as "latency is 90 ms, at most 80 ms is allowed". */
  reason: string;
  /** Name of the violated policy. */
  policy: string;
  /** Whether the violation is only reported, because the policy is permissive. */
  advisory: boolean;
}
