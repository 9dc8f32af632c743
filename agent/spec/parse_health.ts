import type { HealthCheck as HealthRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { inRange, invalid } from "./invalid.ts";
import * as limits from "./limits.ts";
import type { HealthSpec } from "./health_check.ts";

/** Path of an HTTP check: printable ASCII except spaces and `#`. */
const HTTP_PATH = /^\/[\x21\x22\x24-\x7e]*$/;

/**
 * Validates the health check of a spawn request. `containerPort` is the workload's first port, which HTTP checks use. Throws
 * `invalid`; error messages omit the command, which may contain secrets.
 */
export function parseHealth(
  health: HealthRequest | undefined,
  containerPort: number | undefined,
): HealthSpec {
  if (health === undefined) return { restarts: false };
  const { onFailure } = health;
  if (!["", "none", "restart"].includes(onFailure)) {
    throw invalid("health.on_failure", onFailure, "it must be none or restart");
  }
  return {
    test: parseTest(health, containerPort),
    intervalMs: parseMs("interval_ms", health.intervalMs),
    timeoutMs: parseMs("timeout_ms", health.timeoutMs),
    startPeriodMs: parseMs("start_period_ms", health.startPeriodMs),
    startIntervalMs: parseMs("start_interval_ms", health.startIntervalMs),
    retries: health.retries === 0 ? undefined : inRange(health.retries, {
      field: "health.retries",
      min: 1,
      max: limits.MAX_HEALTH_RETRIES,
    }),
    restarts: onFailure === "restart",
  };
}

function parseTest({ test, httpPath }: HealthRequest, port: number | undefined): HealthSpec["test"] {
  if (httpPath !== "") {
    if (test.length > 0) throw invalid("health.http_path", httpPath, "there is a command too");
    if (httpPath.length > limits.MAX_HEALTH_PATH_LENGTH || !HTTP_PATH.test(httpPath)) {
      const reason = `a path is / and at most ${limits.MAX_HEALTH_PATH_LENGTH} characters of a URL`;
      throw invalid("health.http_path", httpPath, reason);
    }
    if (port === undefined) throw invalid("health.http_path", httpPath, "the workload has no port");
    return { kind: "http", port, path: httpPath };
  }
  const [kind, ...args] = test;
  if (kind === undefined) return undefined;
  if (kind === "NONE" && args.length === 0) return { kind: "none" };
  const isCommand = kind === "CMD" ? (args[0] ?? "") !== "" : kind === "CMD-SHELL" && args.length === 1;
  if (!isCommand) {
    throw invalid("health.test", kind, 'it must be "CMD" and a command, "CMD-SHELL" and a text, or "NONE"');
  }
  const length = args.reduce((sum, arg) => sum + arg.length + 1, 0);
  if (length > limits.MAX_HEALTH_COMMAND_LENGTH || args.some((arg) => arg.includes("\0"))) {
    const reason = `a command has at most ${limits.MAX_HEALTH_COMMAND_LENGTH} characters and no NUL`;
    throw invalid("health.test", kind, reason);
  }
  return { kind: "command", args: kind === "CMD" ? args : ["/bin/sh", "-c", ...args] };
}

function parseMs(field: string, ms: number): number | undefined {
  if (ms === 0) return undefined;
  const range = { min: limits.MIN_HEALTH_MS, max: limits.MAX_HEALTH_MS, unit: "ms" };
  return inRange(ms, { field: `health.${field}`, ...range });
}
