import type { MessageInitShape } from "@bufbuild/protobuf";
import type { HealthCheckSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { UsageError } from "../../exit.ts";

/** Options of `hypercore spawn` for health checks; durations in milliseconds. */
export interface HealthOptions {
  healthCmd?: string;
  healthHttp?: string;
  healthInterval?: number;
  healthTimeout?: number;
  healthRetries?: number;
  healthStartPeriod?: number;
  healthStartInterval?: number;
  healthOnFailure?: string;
  /** False with `--no-healthcheck`. */
  healthcheck?: boolean;
}

/**
 * Converts the flags for health checks to the health check of a spawn request. Returns undefined if none is given. Throws
 * {@linkcode UsageError}.
 */
export function healthRequest(
  { healthcheck, ...options }: HealthOptions,
): MessageInitShape<typeof HealthCheckSchema> | undefined {
  const { healthCmd, healthHttp } = options;
  const isGiven = Object.entries(options).some(([name, value]) =>
    name.startsWith("health") && value !== undefined
  );
  if (healthcheck === false) {
    if (isGiven) throw new UsageError("--no-healthcheck and the --health flags exclude each other");
    return { test: ["NONE"] };
  }
  if (!isGiven) return undefined;
  if (healthCmd !== undefined && healthHttp !== undefined) {
    throw new UsageError("--health-cmd and --health-http exclude each other");
  }
  return {
    test: healthCmd === undefined ? [] : ["CMD-SHELL", healthCmd],
    httpPath: healthHttp,
    intervalMs: options.healthInterval,
    timeoutMs: options.healthTimeout,
    retries: options.healthRetries,
    startPeriodMs: options.healthStartPeriod,
    startIntervalMs: options.healthStartInterval,
    onFailure: options.healthOnFailure,
  };
}
