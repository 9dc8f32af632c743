import type { Candidate, PlacedWorkload, PlacementRequest } from "./candidates.ts";
import { NO_RULES, type Policy, UNRESTRICTED } from "./policy.ts";
import { PolicyParser } from "./parse.ts";
import type { PolicyFile } from "./convert.ts";

/** Creates a policy; by default enforcing and without rules. */
export function policy(fields: Partial<Policy> = {}): Policy {
  return {
    id: "sha256:0",
    name: "test",
    description: "",
    mode: "enforce",
    onFailure: "refuse",
    rules: NO_RULES,
    permissions: UNRESTRICTED,
    ...fields,
  };
}

/** Creates a candidate node with good measured values. */
export function candidate(fields: Partial<Candidate> = {}): Candidate {
  const name = fields.name ?? "n1";
  return {
    id: `id-${name}`,
    name,
    tags: {},
    capabilities: ["arch:amd64"],
    latencyMs: 10,
    jitterMs: 1,
    packetLossPercent: 0,
    queueDepth: 0,
    pricePerGb: 0.01,
    reputation: 0.9,
    workloads: [],
    ...fields,
  };
}

/** Creates a small running workload. */
export function placed(fields: Partial<PlacedWorkload> = {}): PlacedWorkload {
  return {
    id: "0".repeat(12),
    image: "web:1",
    labels: {},
    milliCpus: 1000,
    memoryBytes: 512 * 2 ** 20,
    ...fields,
  };
}

/** Creates a request for a small workload. */
export function placement(fields: Partial<PlacementRequest> = {}): PlacementRequest {
  return {
    image: "web:1",
    milliCpus: 1000,
    memoryBytes: 512 * 2 ** 20,
    env: [],
    ports: [],
    runtime: { name: "runc" },
    labels: {},
    ...fields,
  };
}

/** Returns a function that parses the content of a policy file, with default values for `name` and `mode`. */
export function fileParser(): (file: Omit<PolicyFile, "name" | "mode"> & Partial<PolicyFile>) => Policy {
  const parser = new PolicyParser();
  return (file) =>
    parser.parse(JSON.stringify({ name: "test", mode: "enforce", ...file }), "test.json").policy;
}
