import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { inRange, invalid } from "./invalid.ts";
import { MAX_TTL_SECONDS } from "./limits.ts";

/**
 * Tag of the agents that know `ttl_seconds`, and a placement constraint of each workload that has one. Version 0.1.0 would ignore the
 * field, but it obeys the constraint when it spawns, moves or reschedules the workload.
 */
export const TTL_TAG = "hc.ttl";

/** Reason for the removal of a workload whose time to live has passed. */
export const EXPIRED = "its time to live has passed";

/** Validates a time to live, in seconds. Throws `invalid`. */
export function parseTtlSeconds(seconds: number): number {
  return inRange(seconds, { field: "ttl_seconds", min: 1, max: MAX_TTL_SECONDS, unit: "s" });
}

/** Validates the time to live of a request. Throws `invalid`. */
export function checkTtl(
  { ttlSeconds, expiresAtMs, constraints }: VmSpawnRequest,
): void {
  if (ttlSeconds === 0) {
    if (expiresAtMs === 0n && !constraints.includes(TTL_TAG)) return;
    throw invalid("ttl_seconds", "0", "it is missing; an agent of version 0.1.0 may have dropped it");
  }
  parseTtlSeconds(ttlSeconds);
}

/** Throws `invalid` if the template of a service has a time to live. */
export function checkNoTtl({ ttlSeconds }: VmSpawnRequest): void {
  if (ttlSeconds === 0) return;
  const reason = "an application would start its replicas again; use spawn or run";
  throw invalid("ttl_seconds", String(ttlSeconds), reason);
}

/** Returns a client's request with the constraint {@linkcode TTL_TAG} if it needs it. Throws `invalid` if it sets the time of its end. */
export function withTtlConstraint<Request extends Partial<VmSpawnRequest>>(request: Request): Request {
  const { ttlSeconds, expiresAtMs, constraints = [] } = request;
  if (expiresAtMs) throw invalid("expires_at_ms", String(expiresAtMs), "only nodes set it; use ttl_seconds");
  if (!ttlSeconds || constraints.includes(TTL_TAG)) return request;
  return { ...request, constraints: [...constraints, TTL_TAG] };
}

/** Returns a request without its time to live and that constraint. */
export function withoutTtl(request: VmSpawnRequest): VmSpawnRequest {
  if (request.ttlSeconds === 0) return request;
  return { ...request, ttlSeconds: 0, constraints: request.constraints.filter((text) => text !== TTL_TAG) };
}

/** Returns a request whose time to live has begun: at `nowMs`, unless it did at an earlier start. */
export function withTtlBegun(request: VmSpawnRequest, nowMs: number): VmSpawnRequest {
  if (request.ttlSeconds === 0 || request.expiresAtMs > 0n) return request;
  return { ...request, expiresAtMs: BigInt(Math.round(nowMs) + request.ttlSeconds * 1000) };
}

/** Returns the time until a workload expires, in milliseconds: at most 0 if it has, and infinite if it never does or has not started. */
export function msUntilExpiry(
  request: Pick<VmSpawnRequest, "expiresAtMs"> | undefined,
  nowMs: number,
): number {
  return request?.expiresAtMs ? Number(request.expiresAtMs) - nowMs : Infinity;
}
