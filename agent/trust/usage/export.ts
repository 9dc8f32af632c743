/** The file of `usage --export`: the signed records of a period, with the period and its gaps in the seal. */

import { create, fromJson, type JsonValue, toJson } from "@bufbuild/protobuf";
import {
  type GetUsageResponse,
  GetUsageResponseSchema,
  type UsageGap,
  UsageGapSchema,
} from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import type { CanonicalValue } from "../../../runtime/lib/json.ts";
import { isSameBytes, type NodeIdentity, verifyClaim } from "../beacon/identity.ts";
import { parseIdentity } from "../proof/export.ts";
import { MAX_SEALED_BYTES, type SealedContent, sealFile, USAGE_FORMAT } from "../proof/sealed_file.ts";
import type { ClusterUsage, UsageQuery, UsageReader } from "./cluster_usage.ts";
import { DAY_MS, readUsage, startOf, type UsageBody } from "./record.ts";
import { UsageTotals } from "./totals.ts";

/** Maximum total size of the records in an export, in bytes. The rest of a sealed file is room for identities. */
export const MAX_EXPORTED_BYTES = MAX_SEALED_BYTES - (32 << 20);

/**
 * The records of all running exports may take this fraction of the node's memory. Until it is sent, an export
 * takes about six times the size of its records.
 */
const MEMORY_SHARE = 1 / 24;

/** Total size of the records that the running exports of this process hold, in bytes. */
let heldBytes = 0;

export interface ExportOptions extends UsageReader {
  usage: Pick<ClusterUsage, "read">;
  identity: NodeIdentity;
  /** Maximum total size of the records of all running exports, in bytes. */
  maxBytes?: number;
}

/** Returns the file for a query. Throws like `ClusterUsage.read`, and `exhausted` if it would be too large. */
export async function exportUsage(
  query: UsageQuery,
  { usage, identity, maxBytes = maxHeldBytes(), ...reader }: ExportOptions,
): Promise<{ file: Uint8Array<ArrayBuffer>; gaps: UsageGap[] }> {
  const linesByIdentity = new Map<string, string[]>();
  let bytes = 0;
  using held = new DisposableStack();
  held.defer(() => heldBytes -= bytes);
  const { period, gaps } = await usage.read(query, {
    ...reader,
    onRecords({ identity, records }) {
      const lines = linesByIdentity.getOrInsert(identity, []);
      for (const { line } of records) {
        lines.push(line);
        bytes += line.length + 1;
        heldBytes += line.length + 1;
      }
      if (heldBytes <= maxBytes) return;
      const reason = bytes > maxBytes
        ? `it is larger than this node's limit of ${
          maxBytes >> 20
        } MiB; choose a shorter period, or one application`
        : "other exports are using the memory for it; try again when they have finished";
      throw cannot("export usage", "exhausted", reason);
    },
  });
  const sections = Array.from(linesByIdentity, ([text, lines]) => {
    const read = parseIdentity(text);
    if ("claim" in read) return { claim: read.claim, lines };
    throw cannot("export usage", "failed", `a node's stored identity is invalid: ${read.reason}`);
  });
  const stated = toJson(GetUsageResponseSchema, create(GetUsageResponseSchema, { ...period, gaps }), {
    useProtoFieldName: true,
  }) as Record<string, CanonicalValue>;
  const about = { ...stated, subject: query.name || (reader.scope?.name ?? "") };
  return { file: sealFile({ format: USAGE_FORMAT, about, sections }, { identity, nowMs: Date.now() }), gaps };
}

function maxHeldBytes(): number {
  return Math.min(MAX_EXPORTED_BYTES, Deno.systemMemoryInfo().total * MEMORY_SHARE);
}

/**
 * Verifies the records of an opened export, and adds them up as `UsageService.Get` does. A record that another
 * record refers to, but that the file lacks, becomes a gap. Returns the reason if the file is invalid.
 */
export function verifyUsage({ about, sections }: SealedContent): GetUsageResponse | { reason: string } {
  let report: GetUsageResponse;
  try {
    report = fromJson(GetUsageResponseSchema, about as JsonValue, { ignoreUnknownFields: true });
  } catch (error) {
    return { reason: `its seal states no valid period: ${reasonOf(error)}` };
  }
  const totals = new UsageTotals(report);
  const present = new Set<string>();
  const referred = new Map<string, { nodeId: string; name: string; dayMs: number }>();
  for (const { claim, claim: { nodeId }, lines } of sections) {
    const invalid = (reason: string) => ({ reason: `a record of node ${nodeId} is invalid: ${reason}` });
    const identity = verifyClaim(claim);
    if ("reason" in identity) {
      return { reason: `the identity of node ${nodeId} is invalid: ${identity.reason}` };
    }
    for (const line of lines) {
      const read = readUsage(line);
      if ("reason" in read) return invalid(read.reason);
      const { body, body: { name, day_ms, prev_day_ms } } = read.record;
      if (body.node !== nodeId || !identity.keys.some((key) => isSameBytes(key, read.key))) {
        return invalid("another node has signed it");
      }
      if (present.has(keyOf(body, day_ms))) return invalid("it appears twice");
      present.add(keyOf(body, day_ms));
      referred.set(keyOf(body, prev_day_ms), { nodeId, name, dayMs: prev_day_ms });
      totals.add(body);
    }
  }
  const gaps = [...report.gaps];
  for (const [key, { nodeId, name, dayMs }] of referred) {
    if (present.has(key) || dayMs === 0 || dayMs < startOf(report.sinceMs, DAY_MS)) continue;
    const day = { node: nodeId, nodeId, sinceMs: dayMs, untilMs: dayMs + DAY_MS };
    const isStated = report.gaps.some((gap) =>
      gap.nodeId === nodeId && gap.sinceMs < day.untilMs && gap.untilMs > day.sinceMs
    );
    if (!isStated) {
      gaps.push(create(UsageGapSchema, { ...day, reason: `the file lacks a record of "${name}"` }));
    }
  }
  return { ...report, usage: totals.list(), gaps };
}

/** Identifies the record of the same node, name and owner as `body`, for a day. */
function keyOf({ node, name, owned_since_ms }: UsageBody, dayMs: number): string {
  return `${node} ${name} ${owned_since_ms} ${dayMs}`;
}
