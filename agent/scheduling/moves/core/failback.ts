/**
 * Decides when a group of replicas and volumes fails back to its application's home node. See
 * docs/explanations/failover.md.
 *
 * @module
 */
import type { HomeGroup } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { backoffMs } from "../../../../runtime/lib/backoff.ts";

/**
 * One day in milliseconds. It is the longest wait before services fail back to their home node. It is also
 * how long they must stay there before their earlier failures are forgotten.
 */
export const DAY_MS = 86_400_000;
/** Initial retry delay after a failed move to a new home node, in milliseconds. */
export const RETRY_MS = 10_000;
/**
 * A machine with more planned shutdowns than this within {@linkcode SHUTDOWN_WINDOW_MS} counts as flapping,
 * for example because it overheats.
 */
export const MAX_PLANNED_SHUTDOWNS = 3;
export const SHUTDOWN_WINDOW_MS = 3_600_000;

/**
 * The state of a group of replicas and volumes, as seen by the node to which the group fails back (its home
 * node).
 */
export interface GroupObservation {
  isHome: boolean;
  /**
   * Whether an operator has moved these replicas and volumes away from the node on which they normally run.
   */
  isMovedAway: boolean;
  isCordoned: boolean;
  /** Whether the replicas and volumes left their home node because of a planned shutdown of that node. */
  isPlanned: boolean;
  /**
   * Whether the node to which the volumes would fail back has no fault, and can reach their current primary.
   */
  isWell: boolean;
  /**
   * Whether the application's home node has in-sync copies of all mirrored volumes that would fail back to it
   * together.
   */
  isInSync: boolean;
  /**
   * Whether a failback of this group of services would move nothing to the home node, where the group
   * normally runs. True if the group has no managed directory, and none of its replicas may be restarted on
   * another node.
   */
  isIdle: boolean;
}

/**
 * Returns the failback state of a group of services, updated with its current location and condition
 * (`seen`). `nowMs` is in milliseconds since the epoch.
 */
export function observed(group: HomeGroup, seen: GroupObservation, nowMs: number): HomeGroup {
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

/**
 * Returns the condition that must be met before a group of services starts its waiting period for moving back
 * to its usual node (the home node). Returns undefined if all conditions are met.
 */
export function awaitedBy({ arrivedAtMs }: HomeGroup, seen: GroupObservation): string | undefined {
  if (seen.isMovedAway) return "it is moved back";
  if (seen.isCordoned) return "the home node is no longer cordoned";
  if (!seen.isWell) return "both nodes are healthy";
  if (seen.isIdle) return "it runs, with a restart policy";
  // Wait for the home node's copies to be in sync only if the services have run on this home node before. On
  // a new home node, the move itself creates the copies, or reports why it cannot.
  if (!seen.isInSync && arrivedAtMs > 0) return "the home node's copy is in sync";
}

/**
 * Returns how long all conditions for a failback must hold before a group of services moves back to its home
 * node, in milliseconds. The delay is `firstMs` after one failure, and grows with further failures.
 */
export function waitMs({ arrivedAtMs, failures }: HomeGroup, firstMs: number): number {
  const isNewHomeNode = arrivedAtMs === 0;
  if (isNewHomeNode && failures === 0) return 0;
  return backoffMs(Math.max(0, failures - 1), { firstMs: isNewHomeNode ? RETRY_MS : firstMs, maxMs: DAY_MS });
}

/**
 * Returns the failback record of a group of replicas and volumes, after an attempt to move them to their home
 * node has failed. `before` must be the record from before the attempt, because the attempt may have briefly
 * marked the group as being at home.
 */
export function afterFailedMove(before: HomeGroup, failure: string): HomeGroup {
  return { ...before, failures: before.failures + 1, failure };
}

/**
 * Returns the times of the shutdowns that count towards flapping, including a new one at `nowMs`. All times
 * are in milliseconds since the epoch.
 */
export function recentShutdowns(earlierMs: readonly number[], nowMs: number): number[] {
  const recent = earlierMs.filter((ms) => Math.abs(nowMs - ms) < SHUTDOWN_WINDOW_MS);
  return [...recent.slice(-MAX_PLANNED_SHUTDOWNS), nowMs];
}

/**
 * Returns whether a node shuts down so often ({@linkcode recentShutdowns}) that its latest shutdown is
 * treated as a failure, although it was orderly.
 */
export function shutsDownTooOften(recentMs: readonly number[]): boolean {
  return recentMs.length > MAX_PLANNED_SHUTDOWNS;
}
