import type { WorkloadSpec } from "../spec/mod.ts";
import type { Candidate, PlacedWorkload } from "./candidates.ts";

/** Properties of this node that its beacon provides. */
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
  facts: LocalNodeInfo;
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
    ...options.facts,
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
