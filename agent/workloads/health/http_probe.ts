import { get } from "node:http";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { CheckResult } from "./schedule.ts";

/**
 * Checks a container's health by a GET request. A status from 200 to 399 passes. The Host header is "localhost", which applications
 * with a list of allowed hosts usually accept.
 */
export function httpCheck(
  { hostname, port, path }: { hostname: string; port: number; path: string },
  signal: AbortSignal,
): Promise<CheckResult> {
  const { promise, resolve } = Promise.withResolvers<CheckResult>();
  const headers = { Host: "localhost", "User-Agent": "hypercore-health-check", Connection: "close" };
  const request = get({ hostname, port, path, headers, agent: false, signal }, (response) => {
    const { statusCode = 0 } = response;
    response.destroy();
    const isPassed = statusCode >= 200 && statusCode < 400;
    resolve(isPassed ? { outcome: "passed", reason: "" } : failed(`status ${statusCode}`));
  });
  request.on("error", (error) => resolve(failed(reasonOf(error))));
  // If the response switches to another protocol (status 101), the request emits only this event.
  request.on("close", () => resolve(failed("no response")));
  return promise;

  function failed(reason: string): CheckResult {
    return { outcome: "failed", reason: `GET ${path}: ${reason}` };
  }
}
