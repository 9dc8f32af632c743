/**
 * When a group of replicas and volumes returns to the home of its application. See docs/explanations/failover.md.
 *
 * @module
 */
import type { HomeGroup } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { backoffMs } from "../../../../runtime/lib/backoff.ts";

/** Longest wait for a return, and the time at home after which failures are forgotten; milliseconds. */
export const DAY_MS = 86_400_000;
/** First delay after a failed move to a new home, milliseconds. */
export const RETRY_MS = 10_000;
/** A machine with more planned shutdowns than this in {@linkcode SHUTDOWN_WINDOW_MS} is flapping, as when it overheats. */
export const MAX_PLANNED_SHUTDOWNS = 3;
export const SHUTDOWN_WINDOW_MS = 3_600_000;

/** What the home sees of a group. */
export interface Whereabouts {
  isHome: boolean;
  /** Whether an operator has moved it away. */
  isMovedAway: boolean;
  isCordoned: boolean;
  /** Whether a planned shutdown of the home node has sent it away. */
  isPlanned: boolean;
  /** Whether the home has no condition, and reaches the holder. */
  isWell: boolean;
  /** Whether the home has copies in sync of those volumes that are mirrored. */
  isInSync: boolean;
  /** Whether it has neither a covered folder nor a replica that a move may restart. */
  isIdle: boolean;
}

/** Returns what the home remembers of a group after it has seen this. `nowMs` is in milliseconds since the epoch. */
export function observed(group: HomeGroup, seen: Whereabouts, nowMs: number): HomeGroup {
  if (!seen.isHome) {
    const isIntended = seen.isMovedAway || seen.isCordoned || seen.isPlanned;
    const hasFailed = group.arrivedAtMs > 0 && !group.isAway && !isIntended;
    return { ...group, isAway: true, failures: group.failures + Number(hasFailed) };
  }
  const isFirst = group.arrivedAtMs === 0;
  const arrivedAtMs = isFirst || group.isAway ? nowMs : group.arrivedAtMs;
  const failures = isFirst || Math.abs(nowMs - arrivedAtMs) >= DAY_MS ? 0 : group.failures;
  return { ...group, isAway: false, arrivedAtMs, failures, failure: "" };
}

/** Returns what must be true before the wait of a group that is away begins; undefined if nothing. */
export function awaitedBy({ arrivedAtMs }: HomeGroup, seen: Whereabouts): string | undefined {
  if (seen.isMovedAway) return "it is moved back";
  if (seen.isCordoned) return "the home node is no longer cordoned";
  if (!seen.isWell) return "both nodes are healthy";
  if (seen.isIdle) return "it runs, with a restart policy";
  // The move to a new home makes its copies, or says why it cannot.
  if (!seen.isInSync && arrivedAtMs > 0) return "the home node's copy is in sync";
}

/** Returns the time for which nothing may be awaited before a group returns; `firstMs` after one failure. In milliseconds. */
export function waitMs({ arrivedAtMs, failures }: HomeGroup, firstMs: number): number {
  const isNewHome = arrivedAtMs === 0;
  if (isNewHome && failures === 0) return 0;
  return backoffMs(Math.max(0, failures - 1), { firstMs: isNewHome ? RETRY_MS : firstMs, maxMs: DAY_MS });
}

/** Returns a group after a move that has failed. `before` is the group before that move, which may have brought it home for a moment. */
export function afterFailedMove(before: HomeGroup, failure: string): HomeGroup {
  return { ...before, failures: before.failures + 1, failure };
}

/** Returns the times of the shutdowns that count toward flapping, including one at `nowMs`. All are milliseconds since the epoch. */
export function recentShutdowns(earlierMs: readonly number[], nowMs: number): number[] {
  const recent = earlierMs.filter((ms) => Math.abs(nowMs - ms) < SHUTDOWN_WINDOW_MS);
  return [...recent.slice(-MAX_PLANNED_SHUTDOWNS), nowMs];
}

/** Reports whether the last of the {@linkcode recentShutdowns} counts as a failure, although it was orderly. */
export function shutsDownTooOften(recentMs: readonly number[]): boolean {
  return recentMs.length > MAX_PLANNED_SHUTDOWNS;
}
