/** What a node knows about its place in the cluster. */
export interface Membership {
  hasMajority: boolean;
  /** Whether it has had a majority at any time since its agent started. */
  hadMajority: boolean;
  /** Number of members that have not left, this one included. */
  known: number;
  /** Returns the number of all members, also those that have left. */
  countEnrolled: () => number;
}

/**
 * Reports whether a node may hold the way in. One of two needs no majority. A node that has started alone cannot rely on what it remembers
 * of members that have left, because they may be back, and form the majority without it.
 */
export function hasQuorum({ hasMajority, hadMajority, known, countEnrolled }: Membership): boolean {
  return hasMajority || (known <= 2 && (hadMajority || countEnrolled() <= 2));
}
