import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { inRange, invalid } from "./invalid.ts";
import { MAX_SLEEP_AFTER_MS, MIN_SLEEP_AFTER_MS } from "./limits.ts";
import type { WorkloadSpec } from "./spec.ts";

/**
 * Validates the idle time after which a workload sleeps. Throws `invalid` for jobs, and for workloads that no request could wake.
 * Also rejects published UDP ports, because the datagram that wakes the workload would be lost.
 */
export function parseSleep(
  { sleepAfterMs, ports, publish, networks, job }: Pick<
    VmSpawnRequest,
    "sleepAfterMs" | "ports" | "publish" | "networks" | "job"
  >,
): Pick<WorkloadSpec, "sleepAfterMs"> {
  if (sleepAfterMs === 0) return {};
  const refuse = (reason: string) => invalid("sleep_after_ms", String(sleepAfterMs), reason);
  if (job !== undefined) throw refuse("a job ends by itself");
  if (publish.some(({ protocol }) => protocol === "udp")) throw refuse("a published UDP port cannot wake it");
  if (Object.keys(ports).length + publish.length + networks.length === 0) {
    throw refuse("nothing could wake it, because it has no ports and no private network");
  }
  const bounds = { min: MIN_SLEEP_AFTER_MS, max: MAX_SLEEP_AFTER_MS, unit: "ms" };
  return { sleepAfterMs: inRange(sleepAfterMs, { field: "sleep_after_ms", ...bounds }) };
}
