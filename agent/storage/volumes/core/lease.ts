/**
 * Leases of mirrored volumes. When its lease expires, a primary stops its workloads, because another node may
 * have replaced it.
 *
 * The primary renews its lease by reading the volume's replicated state from a majority of the nodes that
 * vote on it. If the state still names this primary, any takeover must commit after the read began. The
 * primary may therefore serve for `leaseMs` from that time. A new primary without an in-sync copy (`node
 * lost`) waits longer than that after its takeover. The voting nodes need no timers, and clocks only need to
 * run at about the same rate.
 *
 * A heartbeat also renews the lease. A heartbeat is a write that all in-sync mirrors have acknowledged. Only
 * such a mirror can take over, and it stops accepting the old primary's writes before it mounts the volume.
 * So the acknowledgement proves that no mirror had taken over when the write was sent.
 *
 * @module
 */
import { isMirrored } from "./mirroring.ts";
import { majorityOf, type Register, type Vote } from "./register.ts";

/**
 * Factor by which a new primary waits longer than the old primary's lease, to allow for clock drift and the
 * time that fencing takes.
 */
const MARGIN = 1.2;

/**
 * Returns whether the nodes that vote on a volume's state can form a majority without the volume's primary.
 * If they cannot, the volume cannot fail over, and its primary needs no lease.
 */
export function canFailOver({ voters }: Pick<Register, "voters">): boolean {
  return voters.length >= 3;
}

/**
 * Returns how long a new primary must wait for the old primary's lease to expire before it mounts a volume,
 * in milliseconds from when it learns that it is the primary.
 */
export function waitMsOf({ priorLeaseMs }: Pick<Register, "priorLeaseMs">): number {
  return priorLeaseMs * MARGIN;
}

/**
 * Returns the time at which a primary's lease on a volume ends. The lease was requested at `askedMs` for a
 * duration of `leaseMs`. `value` is the volume's replicated state that confirmed the request, and may limit
 * the duration.
 */
export function leaseEndMs(
  value: Register,
  { askedMs, leaseMs }: { askedMs: number; leaseMs: number },
): number {
  return askedMs + Math.min(leaseMs, value.leaseMs || leaseMs);
}

/**
 * Returns whether a node can renew its lease on a volume by writing heartbeats to the mirrors, according to
 * the volume's latest known state. It cannot while the volume is converted from or to a plain directory,
 * because no mirror acknowledges writes then.
 */
export function isRenewedByWrites(value: Register, own: Pick<Register, "holder" | "copyId">): boolean {
  return isMirrored(value) && value.holder === own.holder && value.copyId === own.copyId;
}

/** The latest renewals of one volume's lease. Times are in milliseconds on the primary's clock. */
export interface Renewals {
  /**
   * When the volume's lease expires, according to the last renewal that a majority of the volume's voters
   * confirmed. See {@linkcode leaseEndMs}.
   */
  majorityEndMs: number;
  /**
   * When the primary sent the latest heartbeat write that the mirrors acknowledged, during the volume's
   * current mount. Absent if there is none, or if heartbeats do not renew this volume's lease.
   */
  heartbeatSentMs?: number;
}

/**
 * Returns the time by which a workload must have stopped, given the renewals of all its leased volumes.
 * Returns Infinity if it has none. The watchdog (`runtime/container/fence.ts`) computes the same time.
 */
export function workloadEndMs(volumes: readonly Renewals[], leaseMs: number): number {
  return Math.min(
    ...volumes.map(({ majorityEndMs, heartbeatSentMs = -Infinity }) =>
      Math.max(majorityEndMs, heartbeatSentMs + leaseMs)
    ),
  );
}

/**
 * Returns this node's response when the node `primary` asks it to confirm that node's leases on volumes. The
 * response has one string per leased volume, which identifies the version of the volume's replicated state
 * that this node knows. Volumes with a pending change are left out.
 */
export function confirmedStamps(votes: readonly Vote[], primary: string): string[] {
  return votes.filter(({ chosen, accepted }) =>
    chosen.holder === primary && chosen.leaseMs > 0 && accepted === undefined && chosen.joint === undefined
  )
    .map(({ chosen }) => stampOf(chosen));
}

/**
 * Returns whether `value` is the current replicated state of a volume, as confirmed by a majority of the
 * nodes that vote on that state. `answers` maps each voter's id to the version strings of the states that the
 * voter considers current.
 */
export function isConfirmed(value: Register, answers: ReadonlyMap<string, ReadonlySet<string>>): boolean {
  const stamp = stampOf(value);
  return value.voters.filter(({ id }) => answers.get(id)?.has(stamp)).length >= majorityOf(value);
}

function stampOf({ id, generation, founder, version }: Register): string {
  return [id, generation, founder, version].join("/");
}
