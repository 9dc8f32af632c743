import { create } from "@bufbuild/protobuf";
import { type UsageDay, type UsageGap, UsageGapSchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import type { NameList } from "./node_names.ts";
import { DAY_MS, startOf } from "./record.ts";
import type { Period } from "./totals.ts";

/** How far the clocks of two nodes may differ and still count as right, in milliseconds. */
const MAX_SKEW_MS = 60_000;
const CLOCK_AHEAD = "its clock is ahead";
const NOT_COUNTED = "its release did not count usage yet";

/** What is known about a node whose usage belongs in a report. */
export interface ReportedNode {
  id: string;
  name: string;
  /** The newest version of each of its days that any node has. */
  days: readonly UsageDay[];
  /** All versions of its days. */
  versions?: readonly UsageDay[];
  /** Why the node has not supplied its current sums; absent if it has. */
  problem?: string;
  /** When the node was revoked or removed, in milliseconds since the epoch. */
  endedMs?: number;
  list?: NameList;
}

export interface GapOptions {
  period: Period;
  nowMs: number;
  /** Reports whether the report is about a name or pattern of a node's list. Absent in a report about all names. */
  concerns?: (name: string, gap: UsageGap) => boolean;
}

/** Returns the times in a period, until `nowMs`, for which a node's sums of the report's names are missing. */
export function gapsOf(node: ReportedNode, options: GapOptions): UsageGap[] {
  const { list } = node;
  const { concerns } = options;
  return missingTimes(node, options).flatMap((gap) => {
    if (list === undefined || gap.sinceMs < list.sinceMs || gap.reason === NOT_COUNTED) return gap;
    const names = list.names.filter((name) => concerns?.(name, gap) ?? true);
    return names.length > 0 || concerns === undefined ? { ...gap, names } : [];
  });
}

/** Returns the part of a gap that lies in a period, as a list of one gap or none. */
export function gapWithin(period: Period, gap: Period & Partial<Omit<UsageGap, "$typeName">>): UsageGap[] {
  const sinceMs = Math.max(gap.sinceMs, period.sinceMs);
  const untilMs = Math.min(gap.untilMs, period.untilMs);
  return sinceMs < untilMs ? [create(UsageGapSchema, { ...gap, sinceMs, untilMs })] : [];
}

/** Reports whether a node wrote a day while its clock was ahead, and so counts usage for hours that have not begun. */
export function isAhead({ countedMs }: UsageDay, nowMs: number): boolean {
  return countedMs > nowMs + MAX_SKEW_MS;
}

/** Returns until when a node has counted with a credible clock, according to some of its days. */
export function credibleMs(days: readonly UsageDay[], nowMs: number): number {
  return Math.max(0, ...days.filter((day) => !isAhead(day, nowMs)).map(({ countedMs }) => countedMs));
}

function missingTimes(node: ReportedNode, { period, nowMs }: GapOptions): UsageGap[] {
  const gaps: UsageGap[] = [];
  const add = (sinceMs: number, toMs: number, reason: string) => {
    const untilMs = Math.min(toMs, nowMs, node.endedMs ?? Infinity);
    for (const gap of gapWithin(period, { node: node.name, nodeId: node.id, sinceMs, untilMs, reason })) {
      const last = gaps.at(-1);
      if (last?.untilMs === gap.sinceMs && last.reason === reason) last.untilMs = gap.untilMs;
      else gaps.push(gap);
    }
  };
  // Days in the future were written while the node's clock was wrong.
  const newest = node.days.filter(({ dayMs }) => dayMs <= nowMs).sort((a, b) =>
    b.writtenMs - a.writtenMs || b.dayMs - a.dayMs
  ).at(0);
  if (newest === undefined) {
    const problem = node.days.length > 0 ? CLOCK_AHEAD : node.problem;
    if (problem !== undefined) add(0, Infinity, problem);
    return gaps;
  }
  if (newest.wasUpgraded) add(0, newest.firstMs, NOT_COUNTED);
  const days = new Map(node.days.map((day) => [day.dayMs, day]));
  const firstDayMs = startOf(Math.max(period.sinceMs, newest.firstMs), DAY_MS);
  const countedMs = isAhead(newest, nowMs) ? credibleMs(node.versions ?? [], nowMs) : newest.countedMs;
  const endMs = Math.min(countedMs, period.untilMs);
  for (let dayMs = firstDayMs; dayMs < endMs; dayMs += DAY_MS) {
    const day = days.get(dayMs);
    if (day !== undefined && day.writtenMs >= newest.writtenMs) continue;
    const fromMs = Math.max(dayMs, newest.firstMs, day?.countedMs ?? 0);
    add(fromMs, Math.min(dayMs + DAY_MS, endMs), "no node that responds has its sums");
  }
  const wasRemoved = newest.isLast && node.endedMs !== undefined;
  if (isAhead(newest, nowMs)) add(countedMs, Infinity, CLOCK_AHEAD);
  else if (node.problem !== undefined && !wasRemoved) {
    add(Math.max(countedMs, newest.firstMs), Infinity, node.problem);
  }
  return gaps;
}
