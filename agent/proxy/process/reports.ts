/**
 * Validates the messages that the proxy process sends. The proxy faces the internet, so the agent accepts
 * only values of the expected types and sizes. Each parser throws an Error for any other value.
 *
 * @module
 */
import type { Log } from "../../../runtime/lib/log.ts";
import { BUCKETS, sumStats } from "../telemetry/counters.ts";
import type { RequestEntry } from "../telemetry/request_log.ts";
import { noRequests, type ServiceRequests } from "../telemetry/service_requests.ts";
import type { PortFailure, ProxyStats, WorkloadActivity, WorkloadRequests } from "../types.ts";
import type { AgentCalls } from "./protocol.ts";

/** Strings from the proxy process are truncated to this many characters. */
const MAX_TEXT_CHARS = 2_000;
const MAX_LOG_FIELDS = 16;
/**
 * Maximum number of log entries per second from the proxy process, and likewise of stale route reports.
 * Further reports are dropped.
 */
export const MAX_REPORTS_PER_SECOND = 200;
const LEVELS: readonly (keyof Log)[] = ["debug", "info", "warn", "error"];

/** Returns a function that validates a call from the proxy process, and passes the call to `agent`. */
export function checkedCalls(agent: AgentCalls): (method: string, args: unknown[]) => unknown {
  const mayLog = rateLimit();
  const mayReport = rateLimit();
  const calls: Record<keyof AgentCalls, (...args: unknown[]) => unknown> = {
    log(level, message, fields) {
      if (mayLog()) agent.log(oneOf(LEVELS, level), like("", message), parseFields(fields));
    },
    access: (lines) => agent.access(typeof lines === "string" ? lines : malformed()),
    stale(value) {
      const route = like({ id: "", hostPort: 0, node: "", reason: "", detail: "" }, value);
      const reason = oneOf(["not-here", "unreachable", "refused"], route.reason);
      if (mayReport()) agent.stale({ ...route, reason });
    },
    wanted: (address) => agent.wanted(like("", address)),
    lookUp: (client, name) => agent.lookUp(like("", client), like("", name)),
    ports: (ports) => agent.ports(parsePorts(ports)),
  };
  const names = Object.keys(calls) as (keyof AgentCalls)[];
  return (method, args) => calls[oneOf(names, method)](...args);
}

export function parsePorts(value: unknown): number[] {
  return list(value).map((port) => like(0, port));
}

export function parseFailures(value: unknown): PortFailure[] {
  return list(value).map((each) => {
    const { protocol, isPartial, isTaken } = record(each);
    return {
      ...like({ hostPort: 0, reason: "" }, each),
      ...protocol !== undefined && { protocol: oneOf(["tcp", "udp"], protocol) },
      ...isPartial === true && { isPartial },
      ...isTaken === true && { isTaken },
    };
  });
}

export function parseActivity(value: unknown): WorkloadActivity {
  return like({ inUse: 0, idleMs: 0 }, value);
}

export function parseStats(value: unknown): ProxyStats {
  return like(sumStats([]), value);
}

export function parseRequests(value: unknown): WorkloadRequests[] {
  const example = { id: "", count: 0, errors: 0, durations: new Array<number>(BUCKETS).fill(0) };
  return list(value).map((each) => {
    const { id, count, errors, durations } = like(example, each);
    return { id, count, errors: Math.min(errors, count), durations: Uint32Array.from(durations) };
  });
}

export function parseServiceRequests(value: unknown): ServiceRequests[] {
  const example = { id: "", ...noRequests() };
  return list(value).map((each) => like(example, each));
}

export function parseRequestLog(value: unknown): RequestEntry[] {
  const texts = { id: "", method: "", host: "", path: "", cause: "", service: "", workloadId: "" };
  const example = { ...texts, atMs: 0, status: 0, durationMs: 0, waitedMs: 0, slot: 0 };
  return list(value).map((each) => ({
    ...like(example, each),
    kind: oneOf(["failed", "slow"], record(each).kind),
  }));
}

/**
 * Validates the fields of a log entry from the proxy. Fields that would overwrite the time, level or message
 * are dropped, and `process: "proxy"` is added.
 */
function parseFields(value: unknown = {}): Record<string, unknown> {
  const fields = Object.entries(record(value)).slice(0, MAX_LOG_FIELDS)
    .filter(([key]) => /^(?!(time|level|msg|message)$)[a-zA-Z]{1,32}$/.test(key))
    .map(([key, each]) => [key, typeof each === "object" ? JSON.stringify(each) : each])
    .map(([key, each]) => [key, typeof each === "string" ? like("", each) : each]);
  return { ...Object.fromEntries(fields), process: "proxy" };
}

/**
 * Validates a value against an example, and returns a copy with exactly the example's keys, types and array
 * lengths. Negative numbers are rejected, and control characters in strings are replaced.
 */
function like<T>(example: T, value: unknown): T;
function like(example: unknown, value: unknown): unknown {
  if (typeof value !== typeof example) malformed();
  if (typeof value === "string") return value.slice(0, MAX_TEXT_CHARS).replace(/\p{Cc}/gu, " ");
  if (typeof value === "number") return value >= 0 && value < Infinity ? value : malformed();
  if (Array.isArray(example)) return example.map((each, i) => like(each, list(value)[i]));
  const entries = Object.entries(record(example));
  return Object.fromEntries(entries.map(([key, each]) => [key, like(each, record(value)[key])]));
}

function oneOf<const T>(choices: readonly T[], value: unknown): T {
  return choices.find((each) => each === value) ?? malformed();
}

function list(value: unknown): unknown[] {
  return Array.isArray(value) ? value : malformed();
}

function record(value: unknown): Record<string, unknown> {
  return typeof value === "object" && value !== null ? value as Record<string, unknown> : malformed();
}

function malformed(): never {
  throw new Error("the proxy has sent a malformed message");
}

/**
 * Returns a rate limiter: a function that returns true at most {@linkcode MAX_REPORTS_PER_SECOND} times per
 * second.
 */
function rateLimit(): () => boolean {
  let second = 0;
  let count = 0;
  return () => {
    const now = Math.floor(performance.now() / 1_000);
    if (now !== second) [second, count] = [now, 0];
    return ++count <= MAX_REPORTS_PER_SECOND;
  };
}
