import type { ImageHealthcheck } from "../../runtime/image/mod.ts";
import * as limits from "./limits.ts";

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
  /** Maximum interval between checks in the start period, until the first success. */
  startIntervalMs: number;
  /** Number of consecutive failures after which the workload is unhealthy. */
  retries: number;
}

/** Health check of a spawn request. Absent values default to those of the image. */
export interface HealthSpec extends Partial<HealthTiming> {
  test?: HealthTest | { kind: "none" };
  /** Whether the agent ends the process of an unhealthy workload, so that its restart policy applies. */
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

function clamp(value: number, min: number, max: number): number {
  return Math.min(Math.max(value, min), max);
}
