/** What a node knows about the cluster's membership, for deciding whether there is a quorum. */
export interface Membership {
  hasMajority: boolean;
  /** Whether this node has had a majority at any time since the agent started. */
  hadMajority: boolean;
  /** Number of members that have not left, including this node. */
  known: number;
  /** Returns the number of all enrolled members, including members that have left. */
  countEnrolled: () => number;
}

/**
 * Reports whether a node may own the ingress. This needs a majority, unless at most two members remain.
 *
 * A node that has not seen a majority since it started also counts the members that it remembers as having
 * left. They may have rejoined and formed a majority without this node.
 */
export function hasQuorum({ hasMajority, hadMajority, known, countEnrolled }: Membership): boolean {
  return hasMajority || (known <= 2 && (hadMajority || countEnrolled() <= 2));
}
