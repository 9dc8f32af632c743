import { create } from "@bufbuild/protobuf";
import { type UsageDay, type UsageGap, UsageGapSchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { DAY_MS, startOf } from "./record.ts";
import type { Period } from "./totals.ts";

/** What is known about a node whose usage belongs in a report. */
export interface ReportedNode {
  id: string;
  name: string;
  /** The newest version of each of its days that any node has. */
  days: readonly UsageDay[];
  /** Why the node has not supplied its current sums; absent if it has. */
  problem?: string;
  /** When the node was revoked or removed, in milliseconds since the epoch. */
  endedMs?: number;
}

/** Returns the times in a period, until `nowMs`, for which the sums of a node are missing. */
export function gapsOf(node: ReportedNode, { period, nowMs }: { period: Period; nowMs: number }): UsageGap[] {
  const gaps: UsageGap[] = [];
  const add = (fromMs: number, toMs: number, reason: string) => {
    const sinceMs = Math.max(fromMs, period.sinceMs);
    const untilMs = Math.min(toMs, period.untilMs, nowMs, node.endedMs ?? Infinity);
    const last = gaps.at(-1);
    if (sinceMs >= untilMs) return;
    if (last?.untilMs === sinceMs && last.reason === reason) last.untilMs = untilMs;
    else gaps.push(create(UsageGapSchema, { node: node.name, nodeId: node.id, sinceMs, untilMs, reason }));
  };
  // Days in the future were written while the node's clock was wrong.
  const newest = node.days.filter(({ dayMs }) => dayMs <= nowMs).sort((a, b) =>
    b.writtenMs - a.writtenMs || b.dayMs - a.dayMs
  ).at(0);
  if (newest === undefined) {
    if (node.problem !== undefined) add(0, Infinity, node.problem);
    return gaps;
  }
  if (newest.wasUpgraded) add(0, newest.firstMs, "its release did not count usage yet");
  const days = new Map(node.days.map((day) => [day.dayMs, day]));
  const newestDayMs = startOf(newest.writtenMs, DAY_MS);
  const firstDayMs = startOf(Math.max(period.sinceMs, newest.firstMs), DAY_MS);
  for (let dayMs = firstDayMs; dayMs < Math.min(newestDayMs, period.untilMs); dayMs += DAY_MS) {
    const day = days.get(dayMs);
    if (day !== undefined && day.writtenMs >= newest.writtenMs) continue;
    const fromMs = Math.max(dayMs, newest.firstMs, day?.writtenMs ?? 0);
    add(fromMs, dayMs + DAY_MS, "no node that responds has its sums");
  }
  const wasRemoved = newest.isLast && node.endedMs !== undefined;
  if (node.problem !== undefined && !wasRemoved) {
    add(Math.max(newest.countedMs, newest.firstMs), Infinity, node.problem);
  }
  return gaps;
}
