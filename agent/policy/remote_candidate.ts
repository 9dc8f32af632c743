import type { NodeStateResponse, WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DEFAULT_CORES, DEFAULT_MEMORY_MIB } from "../spec/limits.ts";
import type { Candidate, PlacedWorkload } from "./candidates.ts";

/** Another node's properties as measured by this node. */
export type Measured = Pick<Candidate, "latencyMs" | "jitterMs" | "packetLossPercent" | "reputation">;

const MEBIBYTE = 1_048_576;

/** Options for {@linkcode remoteCandidate}. */
export interface RemoteCandidateOptions {
  name: string;
  /** Whether the node signed its state. The reputation in an unsigned state is ignored. */
  isVerified: boolean;
  measured?: Measured;
  /** Workloads of the node; by default those in its state. */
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
    ...known(measured ?? {}),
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

/** Converts a workload of a node's published state to the properties that policies evaluate. Omitted fields get their defaults. */
export function placedState({ id, sourceRequest }: WorkloadState): PlacedWorkload {
  const name = sourceRequest?.name ?? "";
  const milliCpus = sourceRequest?.milliCpus || (sourceRequest?.cores || DEFAULT_CORES) * 1000;
  return {
    id,
    ...(name !== "" && { name }),
    image: sourceRequest?.imageRef ?? "",
    labels: sourceRequest?.labels ?? {},
    milliCpus,
    memoryBytes: (sourceRequest?.memory || DEFAULT_MEMORY_MIB) * MEBIBYTE,
  };
}

/** Parses a reputation score. It is transmitted as text, for compatibility with the original Go implementation. */
function scoreOf(text: string): number | undefined {
  const score = text.trim() === "" ? NaN : Number(text);
  return Number.isFinite(score) ? score : undefined;
}

/** Removes undefined values, which would override those of the beacon. */
function known(measured: Measured): Measured {
  return Object.fromEntries(Object.entries(measured).filter(([, value]) => value !== undefined));
}
