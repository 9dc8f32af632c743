/**
 * A usage record is what one node has signed about one name for one day in UTC: 24 hourly sums of each
 * figure. The name is that of an application, or of a workload that belongs to no application. A record
 * holds no figure of another name, so a tenant's records can be verified without the others.
 *
 * Release 0.6.0 rejects a body with further figures. These are in a supplement: a second signed record in the
 * same line, which names the hash of the first. A line stays valid without its supplement.
 */

import { canonicalJson, type CanonicalValue, parseCanonical } from "../../../runtime/lib/json.ts";
import type { Usage } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { isCount } from "../proof/body.ts";
import { signBody, signerOf } from "../proof/entry.ts";

export const HOUR_MS = 3_600_000;
export const HOURS_PER_DAY = 24;
export const DAY_MS = HOURS_PER_DAY * HOUR_MS;
/** How long usage is kept, in milliseconds. */
export const RETENTION_MS = 90 * DAY_MS;

const KIB_SECONDS_PER_GIB_HOUR = 2 ** 20 * 3_600;

/**
 * The figures that add up over nodes and hours. Each has a `field` in the totals, whose unit is `per` times the
 * figure's. `kib_s` is KiB multiplied by seconds.
 */
export const FIGURE_TABLE = {
  running_ms: { field: "runningSeconds", per: 1e3, part: "body" },
  cpu_us: { field: "cpuSeconds", per: 1e6, part: "body" },
  memory_kib_s: { field: "memoryGibHours", per: KIB_SECONDS_PER_GIB_HOUR, part: "body" },
  network_in_bytes: { field: "networkInBytes", per: 1, part: "body" },
  network_out_bytes: { field: "networkOutBytes", per: 1, part: "body" },
  external_in_bytes: { field: "externalInBytes", per: 1, part: "supplement" },
  external_out_bytes: { field: "externalOutBytes", per: 1, part: "supplement" },
  reserved_cpu_ms: { field: "reservedCpuSeconds", per: 1e3, part: "supplement" },
  reserved_memory_kib_s: {
    field: "reservedMemoryGibHours",
    per: KIB_SECONDS_PER_GIB_HOUR,
    part: "supplement",
  },
  file_kib_s: { field: "fileGibHours", per: KIB_SECONDS_PER_GIB_HOUR, part: "supplement" },
} as const satisfies Record<string, { field: keyof Usage; per: number; part: "body" | "supplement" }>;
export type Figure = keyof typeof FIGURE_TABLE;
export const FIGURES = Object.keys(FIGURE_TABLE) as readonly Figure[];
const SUPPLEMENT_FIGURES: readonly Figure[] = FIGURES.filter((each) =>
  FIGURE_TABLE[each].part === "supplement"
);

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

/** The figures of a {@linkcode UsageBody} that are signed in its supplement, and the rest. */
export interface UsageParts {
  body: { kind: string; [field: string]: CanonicalValue };
  supplement?: Partial<Record<Figure, number[]>>;
}

type Signed = Record<"body" | "hash" | "key" | "signature", CanonicalValue>;

/** Signs a usage record like a proof, and returns it as a line of canonical JSON without a line feed. */
export function signUsage(usage: UsageBody, identity: NodeIdentity): string {
  const { body, supplement } = splitUsage(usage);
  const record = signBody(body, identity);
  if (supplement === undefined) return canonicalJson(record);
  const signed = signBody({ kind: "supplement", of: record.hash, ...supplement }, identity);
  return canonicalJson({ ...record, supplement: signed });
}

/**
 * Parses a line, and verifies its format, hashes and signatures. The caller must still verify that `key` belongs
 * to the node. Returns the reason if the line is invalid.
 */
export function readUsage(
  line: string,
): { record: { body: UsageBody }; key: Uint8Array } | { reason: string } {
  const read = parseCanonical(line);
  if ("reason" in read) return read;
  const { supplement, ...record }: Signed & { supplement?: Signed } = Object(read.value);
  const parts = supplement === undefined ? [record] : [record, supplement];
  const body = peekUsage(line);
  if (body === undefined || !parts.every((part) => hasFields(part, "body,hash,key,signature"))) {
    return { reason: "it is not a usage record" };
  }
  if (parts.some(({ key }) => key !== record.key)) return { reason: "its supplement has another key" };
  const [signer, ...others] = parts.map(signerOf);
  if ("reason" in signer) return signer;
  return others.find((each) => "reason" in each) ?? { record: { body }, key: signer.key };
}

/** Returns the body of a line without verifying the hash and signature; undefined if the line is malformed. */
export function peekUsage(line: string): UsageBody | undefined {
  try {
    const { body, hash, supplement } = JSON.parse(line);
    if (!hasFields(body, BODY_FIELDS)) return undefined;
    const { kind, of, ...figures } = supplement?.body ?? {};
    const belongs = kind === "supplement" && of === hash && hasFields(figures, SUPPLEMENT_FIELDS);
    const usage = joinUsage({ body, supplement: figures });
    return (supplement === undefined || belongs) && isUsageBody(usage) ? usage : undefined;
  } catch {
    return undefined;
  }
}

/** Returns a line in the form that release 0.6.0 accepts. */
export function withoutSupplement(line: string): string {
  const { supplement: _, ...record } = JSON.parse(line);
  return canonicalJson(record);
}

/** Splits a record for signing or storing. It has no supplement if all those figures are zero. */
export function splitUsage(usage: UsageBody): UsageParts {
  const body: UsageParts["body"] = { ...usage };
  for (const figure of SUPPLEMENT_FIGURES) delete body[figure];
  if (!SUPPLEMENT_FIGURES.some((figure) => usage[figure].some(Boolean))) return { body };
  return {
    body,
    supplement: Object.fromEntries(SUPPLEMENT_FIGURES.map((figure) => [figure, usage[figure]])),
  };
}

export function joinUsage({ body, supplement }: UsageParts): UsageBody {
  const figures = SUPPLEMENT_FIGURES.map((figure) => [figure, emptyHours()]);
  return { ...body, ...Object.fromEntries(figures), ...supplement };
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
const BODY_FIGURES = FIGURES.filter((each) => FIGURE_TABLE[each].part === "body");
const BODY_FIELDS = [...BODY_FIGURES, ...TIMES, "v", "kind", "node", "name", "volumes"].sort().join();
const SUPPLEMENT_FIELDS = SUPPLEMENT_FIGURES.toSorted().join();
/** Printable ASCII without spaces, so that a terminal and `jq` show the text as it was signed. */
const TEXT = /^[\x21-\x7e]{1,256}$/;

function isUsageBody(body: UsageBody): boolean {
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
