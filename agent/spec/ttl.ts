import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { inRange, invalid } from "./invalid.ts";
import { MAX_TTL_SECONDS } from "./limits.ts";
import { requestedVolumes } from "./mounts.ts";
import { isPoolMember } from "./pool_members.ts";

/** Reason for the removal of a workload whose time to live has passed. */
export const EXPIRED = "its time to live has passed";

/** Validates a time to live, in seconds. Throws `invalid`. */
export function parseTtlSeconds(seconds: number): number {
  return inRange(seconds, { field: "ttl_seconds", min: 1, max: MAX_TTL_SECONDS, unit: "s" });
}

/** Validates the time to live of a request. Throws `invalid`. */
export function checkTtl({ ttlSeconds, expiresAtMs }: VmSpawnRequest): void {
  if (ttlSeconds !== 0 || expiresAtMs !== 0n) parseTtlSeconds(ttlSeconds);
}

/** Throws `invalid` if the template of a service has a time to live. */
export function checkNoTtl({ ttlSeconds }: VmSpawnRequest): void {
  if (ttlSeconds === 0) return;
  const reason = "an application would start its replicas again; use spawn or run";
  throw invalid("ttl_seconds", String(ttlSeconds), reason);
}

/**
 * Returns a client's request unchanged. Throws `invalid` if it sets `expires_at_ms`, which only nodes may
 * set.
 */
export function requireNoExpiryTime<Request extends Partial<VmSpawnRequest>>(request: Request): Request {
  const { expiresAtMs } = request;
  if (expiresAtMs) throw invalid("expires_at_ms", String(expiresAtMs), "only nodes set it; use ttl_seconds");
  return request;
}

/**
 * Returns the request with its expiry time set, counting from `nowMs`. An expiry time from an earlier start
 * is kept. The time of a pool's member begins only at its claim.
 */
export function withTtlBegun(request: VmSpawnRequest, nowMs: number): VmSpawnRequest {
  if (request.ttlSeconds === 0 || request.expiresAtMs > 0n || isPoolMember(request)) return request;
  return { ...request, expiresAtMs: BigInt(Math.round(nowMs) + request.ttlSeconds * 1000) };
}

/**
 * Returns the time until a workload expires, in milliseconds. The result is zero or negative if it has
 * expired, and infinite if it has no time to live or has not started.
 */
export function msUntilExpiry(
  request: Pick<VmSpawnRequest, "expiresAtMs"> | undefined,
  nowMs: number,
): number {
  return request?.expiresAtMs ? Number(request.expiresAtMs) - nowMs : Infinity;
}

/**
 * Whether a workload has a time to live and no volume. Its state is then in its container, so it neither moves
 * nor fails over: its client's next command would succeed in an empty container with the same id.
 */
export function staysUntilExpiry(request: VmSpawnRequest | undefined): boolean {
  return request !== undefined && request.ttlSeconds > 0 && requestedVolumes(request).length === 0;
}

/** Says why and how long a workload stays on its node; see {@linkcode staysUntilExpiry}. */
export function stayText({ expiresAtMs }: VmSpawnRequest): string {
  const end = expiresAtMs > 0n ? ` at ${new Date(Number(expiresAtMs)).toISOString()}` : "";
  return `it has a time to live and no volume, so it stays until it is removed or expires${end}`;
}
