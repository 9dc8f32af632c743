import type { HealthCheck as HealthRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ImageHealthcheck } from "../../runtime/image/mod.ts";
import { ifSet, invalid } from "./invalid.ts";
import * as limits from "./limits.ts";

/** Path of an HTTP check: printable ASCII except spaces and `#`. */
const HTTP_PATH = /^\/[\x21\x22\x24-\x7e]*$/;

/** Health status of a workload, as in Docker: "starting" until the first check passes or the failure threshold is reached. */
export type HealthStatus = "starting" | "healthy" | "unhealthy";

/** Kind of a health check: a command in the container, or a GET request to it. */
export type HealthTest =
  | { kind: "command"; args: readonly string[] }
  | { kind: "http"; port: number; path: string };

/** Timing (in milliseconds) and failure threshold of a health check. */
export interface HealthTiming {
  intervalMs: number;
  timeoutMs: number;
  /** Grace period after the start, in which failures do not count. */
  startPeriodMs: number;
  /**
   * Maximum interval between health checks during the grace period after the workload's start, until the
   * first check succeeds.
   */
  startIntervalMs: number;
  /** Number of consecutive failures after which the workload is unhealthy. */
  retries: number;
}

/** Health check of a spawn request. Absent values default to those of the image. */
export interface HealthSpec extends Partial<HealthTiming> {
  test?: HealthTest | { kind: "none" };
  /**
   * Whether the agent terminates the process of an unhealthy workload, so that its restart policy applies.
   */
  restarts: boolean;
}

/** Health check of a workload, with all defaults applied. */
export interface HealthCheck {
  test: HealthTest;
  timing: HealthTiming;
}

/**
 * Returns a workload's health check; undefined if it has none. Values that the spawn request does not set default to those of the
 * image.
 */
export function healthCheck(spec: HealthSpec, image: ImageHealthcheck | undefined): HealthCheck | undefined {
  const test = spec.test ?? (image && { kind: "command", args: image.args });
  if (test === undefined || test.kind === "none") return undefined;
  const duration = (key: Exclude<keyof HealthTiming, "retries">, defaultMs: number) =>
    spec[key] ?? clamp(image?.[key] ?? defaultMs, limits.MIN_HEALTH_MS, limits.MAX_HEALTH_MS);
  const intervalMs = duration("intervalMs", limits.DEFAULT_HEALTH_MS);
  return {
    test,
    timing: {
      intervalMs,
      timeoutMs: duration("timeoutMs", limits.DEFAULT_HEALTH_MS),
      startPeriodMs: Math.max(intervalMs, duration("startPeriodMs", 0)),
      startIntervalMs: duration("startIntervalMs", limits.DEFAULT_HEALTH_START_MS),
      retries: spec.retries ??
        clamp(image?.retries ?? limits.DEFAULT_HEALTH_RETRIES, 1, limits.MAX_HEALTH_RETRIES),
    },
  };
}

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
    retries: ifSet(health.retries, { field: "health.retries", min: 1, max: limits.MAX_HEALTH_RETRIES }),
    restarts: onFailure === "restart",
  };
}

function parseTest({ test, httpPath }: HealthRequest, port: number | undefined): HealthSpec["test"] {
  if (httpPath !== "") {
    if (test.length > 0) {
      throw invalid("health.http_path", httpPath, "a health check has either a path or a command, not both");
    }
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
  return ifSet(ms, {
    field: `health.${field}`,
    min: limits.MIN_HEALTH_MS,
    max: limits.MAX_HEALTH_MS,
    unit: "ms",
  });
}

function clamp(value: number, min: number, max: number): number {
  return Math.min(Math.max(value, min), max);
}
