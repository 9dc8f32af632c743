/**
 * Leases of mirrored volumes, which end the workloads of a holder that may have been replaced.
 *
 * The holder renews a lease by a quorum read of the register. If the read still names it, any takeover commits after the read began.
 * The holder may therefore serve for `leaseMs` from that time, and a new holder without a copy in sync (`node lost`) waits longer
 * than that after its takeover. The voters need no timers, and clocks only need to run at about the same rate.
 *
 * A lease is also renewed by a heartbeat: a write that all copies in the data path have answered. Only such a
 * copy can take over, and it closes its export before it mounts. So none had mounted when the write was sent.
 *
 * @module
 */
import { isMirrored } from "./mirroring.ts";
import { majorityOf, type Register, type Vote } from "./register.ts";

/** Factor by which a new holder waits longer than the lease of the old one, for the delay of its fence and the drift of clocks. */
const MARGIN = 1.2;

/** Reports whether the voters of a register have a majority without its holder. Otherwise it cannot fail over, and needs no lease. */
export function canFailOver({ voters }: Pick<Register, "voters">): boolean {
  return voters.length >= 3;
}

/** Returns how long a new holder waits before it mounts a volume, from when it learns of its epoch, milliseconds. */
export function waitMsOf({ priorLeaseMs }: Pick<Register, "priorLeaseMs">): number {
  return priorLeaseMs * MARGIN;
}

/** Returns the end of a lease that `value` has confirmed, if the holder asked at `askedMs` and wants `leaseMs`. */
export function leaseEndMs(
  value: Register,
  { askedMs, leaseMs }: { askedMs: number; leaseMs: number },
): number {
  return askedMs + Math.min(leaseMs, value.leaseMs || leaseMs);
}

/**
 * Reports whether the heartbeats of a node's copy renew its lease, by the latest value that it knows. They do not during a
 * conversion from or to a plain directory, when no mirror answers them.
 */
export function isRenewedByWrites(value: Register, own: Pick<Register, "holder" | "copyId">): boolean {
  return isMirrored(value) && value.holder === own.holder && value.copyId === own.copyId;
}

/** The latest renewals of one volume's lease, by its holder's clock in milliseconds. */
export interface Renewals {
  /** Result of {@linkcode leaseEndMs} for the latest answer of a majority. */
  majorityEndMs: number;
  /** When the latest answered heartbeat of the present mount was sent. Absent without one, and unless {@linkcode isRenewedByWrites}. */
  heartbeatSentMs?: number;
}

/**
 * Returns when a workload must have ended, given the renewals of all its leased volumes; infinity without any. The watchdog
 * (`runtime/container/fence.ts`) computes the same.
 */
export function workloadEndMs(volumes: readonly Renewals[], leaseMs: number): number {
  return Math.min(
    ...volumes.map(({ majorityEndMs, heartbeatSentMs = -Infinity }) =>
      Math.max(majorityEndMs, heartbeatSentMs + leaseMs)
    ),
  );
}

/** Returns a voter's answer to a renewal: a version string ("stamp") for each leased register of `holder` that has no pending change. */
export function confirmedStamps(votes: readonly Vote[], primary: string): string[] {
  return votes.filter(({ chosen, accepted }) =>
    chosen.holder === primary && chosen.leaseMs > 0 && accepted === undefined && chosen.joint === undefined
  )
    .map(({ chosen }) => stampOf(chosen));
}

/** Reports whether a majority of a value's voters has confirmed it. `answers` has their stamps, by the id of the voter. */
export function isConfirmed(value: Register, answers: ReadonlyMap<string, ReadonlySet<string>>): boolean {
  const stamp = stampOf(value);
  return value.voters.filter(({ id }) => answers.get(id)?.has(stamp)).length >= majorityOf(value);
}

function stampOf({ id, generation, founder, version }: Register): string {
  return [id, generation, founder, version].join("/");
}
