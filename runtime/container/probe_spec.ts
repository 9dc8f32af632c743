import { DEFAULT_RUNTIME } from "../catalog/plans.ts";
import type { ContainerSpec } from "../engine.ts";

/** Returns the spec of a small container with which the node tests whether it can run containers. */
export function probeSpec(own: Pick<ContainerSpec, "id" | "image" | "args" | "hostname">): ContainerSpec {
  return {
    ...own,
    env: [],
    milliCpus: 1_000,
    memoryBytes: 64 << 20,
    pidsLimit: 64,
    tty: false,
    stdin: false,
    runtime: { name: DEFAULT_RUNTIME, options: {} },
    labels: {},
  };
}
