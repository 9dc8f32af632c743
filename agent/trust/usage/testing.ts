import { create } from "@bufbuild/protobuf";
import { UsageGapSchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { canonicalJson } from "../../../runtime/lib/json.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { identityFields } from "../proof/export.ts";
import { exportUsage } from "./export.ts";
import { DAY_MS, emptyUsage, HOUR_MS, HOURS_PER_DAY, signUsage, type UsageBody } from "./record.ts";

/** The day on which the usage of tests begins: 2027-01-01. */
export const FIRST_DAY_MS = Date.UTC(2027, 0);

/** Returns the record of an application that runs all day with a volume, and uses 1.5 CPU seconds an hour. */
export function busyDay(node: string, { name, dayMs }: { name: string; dayMs: number }): UsageBody {
  const hours = (value: number) => new Array(HOURS_PER_DAY).fill(value);
  return {
    ...emptyUsage({ node, name, owned_since_ms: 0, day_ms: dayMs, prev_day_ms: dayMs - DAY_MS }),
    running_ms: hours(HOUR_MS),
    cpu_us: hours(1_500_000),
    memory_kib_s: hours(471_859_200),
    network_in_bytes: hours(1_234_567),
    network_out_bytes: hours(12_345_678),
    external_out_bytes: hours(2_000_000),
    reserved_cpu_ms: hours(HOUR_MS / 2),
    volumes: [{ id: `${name}_data`, kib: hours(1 << 20) }],
  };
}

export interface TestExportOptions {
  /** The days for which each node has a record of "shop", counted from {@linkcode FIRST_DAY_MS}. */
  days: number[];
  /** Changes each record before it is signed. */
  change?: Partial<UsageBody>;
  /** Whether the last hour of the node "n2" is missing. */
  hasGap?: boolean;
  maxBytes?: number;
}

/** Returns what the first of `nodes` exports for the 60 hours that start at noon of the first day. */
export async function testExport(nodes: NodeIdentity[], options: TestExportOptions): Promise<Uint8Array> {
  const period = { sinceMs: FIRST_DAY_MS + DAY_MS / 2, untilMs: FIRST_DAY_MS + 3 * DAY_MS };
  const gap = {
    node: "n2",
    sinceMs: period.untilMs - HOUR_MS,
    untilMs: period.untilMs,
    reason: "it is down",
  };
  const { file } = await exportUsage(
    { name: "", ...period },
    {
      identity: nodes[0],
      maxBytes: options.maxBytes,
      signal: new AbortController().signal,
      usage: {
        async read(_query, { onRecords }) {
          for (const node of nodes) {
            const records = options.days.map((day) => {
              const dayMs = FIRST_DAY_MS + day * DAY_MS;
              const body = { ...busyDay(node.nodeId, { name: "shop", dayMs }), ...options.change };
              return { body, line: signUsage(body, node) };
            });
            await onRecords({ nodeId: node.nodeId, identity: canonicalJson(identityFields(node)), records });
          }
          return { period, gaps: options.hasGap ? [create(UsageGapSchema, gap)] : [] };
        },
      },
    },
  );
  return file;
}
