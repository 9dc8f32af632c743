import { create } from "@bufbuild/protobuf";
import type { ScopedWorkload } from "../../spec/replica_name.ts";
import {
  type NodeStateResponse,
  type PolicyContext,
  PolicyContextSchema,
  type WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SecurityOptions } from "../../../runtime/engine.ts";
import { DEFAULT_CORES, DEFAULT_MEMORY_MIB } from "../../spec/limits.ts";
import { requestedMemoryMib } from "../../spec/resources.ts";
import type { WorkloadSpec } from "../../spec/mod.ts";
import { defined, type Policy } from "./policy.ts";

/** Node for which a policy is evaluated. Unknown properties are undefined. */
export interface Candidate {
  id: string;
  name: string;
  tags: Readonly<Record<string, string>>;
  capabilities?: readonly string[];
  /** Round-trip time to this candidate from the node that evaluates the policy, in milliseconds. */
  latencyMs?: number;
  jitterMs?: number;
  packetLossPercent?: number;
  queueDepth?: number;
  pricePerGb?: number;
  /** Reputation score, 0 to 1. */
  reputation?: number;
  workloads: readonly PlacedWorkload[];
  cordoned?: boolean;
  /**
   * Whether the node runs a different agent that does not enforce policies, such as the upstream Go
   * implementation.
   */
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
export interface PlacementRequest extends ScopedWorkload {
  /**
   * Id of the workload if it is being moved or rescheduled. Rules and quotas do not count the workload's
   * existing instance.
   */
  id?: string;
  image: string;
  milliCpus: number;
  /** CPU that a node reserves for the workload, in thousandths of a core. `milliCpus` by default. */
  reservedMilliCpus?: number;
  memoryBytes: number;
  /** Memory that a node reserves for the workload, in bytes. `memoryBytes` by default. */
  reservedBytes?: number;
  /** Whether the workload may exceed `milliCpus` while CPUs are idle. */
  usesIdleCpus?: boolean;
  /** Whether the workload may exceed `memoryBytes` while memory is free. */
  usesFreeMemory?: boolean;
  /** Environment variables as `KEY=value`; only the keys are evaluated. */
  env: readonly string[];
  /** The workload's secrets. The keys of `secretEnv` count as environment variables too. */
  secrets?: { secretEnv: Readonly<Record<string, string>> };
  ports: readonly { hostPort: number; containerPort: number }[];
  published?: readonly { hostPort: number; containerPort: number; count?: number }[];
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

/** The properties of this node that come from the node's beacon. */
export type LocalNodeInfo = Pick<
  Candidate,
  "capabilities" | "pricePerGb" | "reputation" | "queueDepth" | "latencyMs" | "jitterMs" | "packetLossPercent"
>;

/** Returns this node as a candidate for the evaluation of policies. */
export function localCandidate(options: {
  id: string;
  name: string;
  tags: Readonly<Record<string, string>>;
  workloads: readonly { id: string; spec: WorkloadSpec }[];
  capacity: { milliCpus: number; memoryBytes: number };
  usage: { milliCpus: number; memoryBytes: number };
  cordoned?: boolean;
  info: LocalNodeInfo;
}): Candidate {
  const { id, name, tags, capacity, usage, cordoned = false } = options;
  return {
    id,
    name,
    tags,
    latencyMs: 0,
    jitterMs: 0,
    packetLossPercent: 0,
    queueDepth: 0,
    ...options.info,
    cordoned,
    workloads: options.workloads.map(({ id, spec }) => placedWorkload(id, spec)),
    capacity: {
      milliCpus: capacity.milliCpus - usage.milliCpus,
      memoryBytes: capacity.memoryBytes - usage.memoryBytes,
    },
  };
}

/** Returns the properties of a workload that policies evaluate. */
export function placedWorkload(id: string, spec: WorkloadSpec): PlacedWorkload {
  const { name, image, labels, milliCpus, memoryBytes } = spec;
  return { id, ...(name !== undefined && { name }), image, labels, milliCpus, memoryBytes };
}

/** Another node's properties as measured by this node. */
export type Measured = Pick<Candidate, "latencyMs" | "jitterMs" | "packetLossPercent" | "reputation">;

const MEBIBYTE = 1_048_576;

export interface RemoteCandidateOptions {
  name: string;
  /** Whether the node's state has a verified signature. The reputation in an unsigned state is ignored. */
  isVerified: boolean;
  measured?: Measured;
  /** Workloads of the node. By default, the workloads in the node's published state. */
  workloads?: readonly PlacedWorkload[];
}

/**
 * Converts another node's published state to a candidate for policy evaluation. This node's own measurements take precedence over
 * the values in the other node's beacon. Without a beacon, properties such as price and queue depth are unknown.
 */
export function remoteCandidate(state: NodeStateResponse, options: RemoteCandidateOptions): Candidate {
  const { node, beacon, capacity, cordoned, tags } = state;
  const { name, isVerified, measured, workloads } = options;
  return {
    id: node?.id ?? "",
    name,
    tags,
    ...(beacon !== undefined && {
      capabilities: beacon.nodeCapabilities,
      latencyMs: beacon.latencyMs,
      jitterMs: beacon.jitterMs,
      packetLossPercent: beacon.packetLoss,
      queueDepth: beacon.queueDepth,
      pricePerGb: beacon.pricePerGb,
      reputation: isVerified ? scoreOf(beacon.reputationScore) : undefined,
    }),
    ...defined(measured ?? {}),
    workloads: workloads ?? state.workloads.map(placedState),
    cordoned,
    ...(capacity !== undefined && {
      capacity: {
        milliCpus: capacity.milliCpus - capacity.usedMilliCpus,
        memoryBytes: Number(capacity.memoryBytes - capacity.usedMemoryBytes),
      },
    }),
  };
}

/**
 * Converts a workload in a node's published state to the properties that policies evaluate. Omitted fields
 * get default values.
 */
export function placedState({ id, sourceRequest }: WorkloadState): PlacedWorkload {
  const name = sourceRequest?.name ?? "";
  return {
    id,
    ...(name !== "" && { name }),
    image: sourceRequest?.imageRef ?? "",
    labels: sourceRequest?.labels ?? {},
    ...quotaUse(sourceRequest),
  };
}

/** Returns the CPU and memory with which a workload counts towards a quota: its limits, or else defaults. */
export function quotaUse(
  request: WorkloadState["sourceRequest"],
): { milliCpus: number; memoryBytes: number } {
  return {
    milliCpus: request?.milliCpus || (request?.cores || DEFAULT_CORES) * 1000,
    memoryBytes: (request ? requestedMemoryMib(request) : DEFAULT_MEMORY_MIB) * MEBIBYTE,
  };
}

/**
 * Parses a reputation score, which is transmitted as text for compatibility with the upstream Go
 * implementation.
 */
function scoreOf(text: string): number | undefined {
  const score = text.trim() === "" ? NaN : Number(text);
  return Number.isFinite(score) ? score : undefined;
}

/**
 * Returns the policy fields of this node's published state: the id and mode of the node's policy, and the
 * node's tags as sorted `key=value` strings.
 */
export function policyContext(
  policy: Policy | undefined,
  tags: Readonly<Record<string, string>>,
): PolicyContext {
  return create(PolicyContextSchema, {
    policyId: policy?.id ?? "",
    enforcementLevel: policy?.mode ?? "",
    tags: Object.entries(tags).map(([key, value]) => `${key}=${value}`).sort(),
  });
}
