/**
 * A usage record is what one node has signed about one name for one day in UTC: 24 hourly sums of each
 * figure. The name is that of an application, or of a workload that belongs to no application. A record
 * holds no figure of another name, so a tenant's records can be verified without the others.
 */

import { canonicalJson, type CanonicalValue, parseCanonical } from "../../../runtime/lib/json.ts";
import { fromBase64, type NodeIdentity, PUBLIC_KEY_BYTES, SIGNATURE_BYTES } from "../beacon/identity.ts";
import { isCount } from "../proof/body.ts";
import { hashOf, isSigned, signBody } from "../proof/entry.ts";

export const HOUR_MS = 3_600_000;
export const HOURS_PER_DAY = 24;
export const DAY_MS = HOURS_PER_DAY * HOUR_MS;
/** How long usage is kept, in milliseconds. */
export const RETENTION_MS = 90 * DAY_MS;

/** The figures that add up over nodes and hours. `memory_kib_s` is KiB in use, multiplied by seconds. */
export const FIGURES = [
  "running_ms",
  "cpu_us",
  "memory_kib_s",
  "network_in_bytes",
  "network_out_bytes",
] as const;
export type Figure = typeof FIGURES[number];

/** Content of a usage record. Each figure has 24 integers, the first for the hour from 00:00 UTC. */
export type UsageBody = Record<Figure, number[]> & {
  v: 1;
  kind: "usage";
  /** Id of the measuring node. */
  node: string;
  name: string;
  /** When the name's previous owner was deleted, or 0. All times are in milliseconds since the epoch. */
  owned_since_ms: number;
  /** Start of the day. */
  day_ms: number;
  /** `day_ms` of the node's previous record for this name and owner, or 0. It reveals an omitted record. */
  prev_day_ms: number;
  /** The size of each volume in each hour, in KiB; 0 if the node did not have the volume. */
  volumes: { id: string; kib: number[] }[];
};

/** A signed usage record, which is hashed and signed like a proof. */
export interface UsageRecord {
  body: UsageBody;
  hash: string;
  key: string;
  signature: string;
}

/** Signs a usage record, and returns it as a line of canonical JSON without a line feed. */
export function signUsage(body: UsageBody, identity: NodeIdentity): string {
  return canonicalJson(signBody(body, identity));
}

/**
 * Parses a line, and verifies its format, hash and signature. The caller must still verify that `key` belongs
 * to the node. Returns the reason if the line is invalid.
 */
export function readUsage(line: string): { record: UsageRecord; key: Uint8Array } | { reason: string } {
  const read = parseCanonical(line);
  if ("reason" in read) return read;
  const record = read.value as unknown as UsageRecord;
  if (!hasFields(record, "body,hash,key,signature") || !isUsageBody(record.body)) {
    return { reason: "it is not a usage record" };
  }
  if (hashOf(record.body) !== record.hash) return { reason: "its hash does not match its body" };
  const key = fromBase64(record.key, PUBLIC_KEY_BYTES);
  const signature = fromBase64(record.signature, SIGNATURE_BYTES);
  if (key === undefined || signature === undefined || !isSigned(record.hash, { key, signature })) {
    return { reason: "its signature does not match its key" };
  }
  return { record, key };
}

/** Returns the body of a line without verifying the hash and signature; undefined if the line is malformed. */
export function peekUsage(line: string): UsageBody | undefined {
  try {
    const { body } = JSON.parse(line);
    return isUsageBody(body) ? body : undefined;
  } catch {
    return undefined;
  }
}

/** Returns the body of a record in which nothing was used. */
export function emptyUsage(
  fields: Pick<UsageBody, "node" | "name" | "owned_since_ms" | "day_ms" | "prev_day_ms">,
): UsageBody {
  const figures = Object.fromEntries(FIGURES.map((figure) => [figure, emptyHours()]));
  return { v: 1, kind: "usage", ...fields, ...figures as Record<Figure, number[]>, volumes: [] };
}

export function emptyHours(): number[] {
  return new Array(HOURS_PER_DAY).fill(0);
}

/** Returns the start of the hour or day that contains a time. */
export function startOf(atMs: number, unitMs: number): number {
  return Math.floor(atMs / unitMs) * unitMs;
}

const TIMES = ["owned_since_ms", "day_ms", "prev_day_ms"] as const;
const BODY_FIELDS = [...FIGURES, ...TIMES, "v", "kind", "node", "name", "volumes"].sort().join();
/** Printable ASCII without spaces, so that a terminal and `jq` show the text as it was signed. */
const TEXT = /^[\x21-\x7e]{1,256}$/;

function isUsageBody(value: CanonicalValue): value is UsageBody {
  if (!hasFields(value, BODY_FIELDS)) return false;
  const body = value as UsageBody;
  return body.v === 1 && body.kind === "usage" && isText(body.node) && isText(body.name) &&
    TIMES.every((field) => isCount(body[field])) && body.day_ms % DAY_MS === 0 &&
    body.prev_day_ms < body.day_ms && FIGURES.every((figure) => isHours(body[figure])) &&
    Array.isArray(body.volumes) &&
    body.volumes.every((volume) => hasFields(volume, "id,kib") && isText(volume.id) && isHours(volume.kib));
}

function hasFields(value: unknown, fields: string): boolean {
  return typeof value === "object" && value !== null && Object.keys(value).sort().join() === fields;
}

function isHours(value: unknown): boolean {
  return Array.isArray(value) && value.length === HOURS_PER_DAY && value.every(isCount);
}

function isText(value: unknown): boolean {
  return typeof value === "string" && TEXT.test(value);
}
