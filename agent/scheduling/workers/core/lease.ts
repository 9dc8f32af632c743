import { isMajority } from "../../../cluster/core/rank.ts";
import { WORKER_LEASE_MS } from "../../../spec/failover.ts";

/** The `endMs` of a lease for which a majority has pinned its votes. */
export const PINNED = Infinity;

/** The outcome of one request for a lease to all of its voters. */
export interface Round {
  askedMs: number;
  /** Whether the request asked to pin the votes. */
  isPinned: boolean;
  /** Whether the asking agent is stopping. */
  isStopping: boolean;
  /** Number of the lease's voters, whether or not their agents run. */
  voterCount: number;
  /** The voters that have confirmed their vote. */
  confirmed: readonly { isStopping: boolean }[];
}

/** A node's lease of one single worker. It is pinned for as long as stopped agents would prevent its renewal. */
export class Lease {
  /** When the lease ends, in milliseconds on the fence's clock. Absent before it is granted, and 0 once it is released. */
  endMs?: number;
  /** Whether the latest round has had a majority only with voters that are stopping. */
  #losesMajority = false;

  /** Reports whether the next request must ask to pin the votes. Any other request lets them expire. */
  needsPin({ isStopping }: { isStopping: boolean }): boolean {
    return isStopping || this.#losesMajority || this.endMs === PINNED;
  }

  /** Renews the lease if a majority has confirmed its vote, and returns whether it did. */
  count({ askedMs, isPinned, isStopping, voterCount: known, confirmed }: Round): boolean {
    const isGranted = isMajority({ alive: confirmed.length, known });
    const staysRenewable = isMajority({ alive: confirmed.filter((each) => !each.isStopping).length, known });
    this.#losesMajority = isGranted && !staysRenewable && !isPinned;
    if (!isGranted) return false;
    this.endMs = isPinned && (isStopping || !staysRenewable) ? PINNED : askedMs + WORKER_LEASE_MS;
    return true;
  }
}
