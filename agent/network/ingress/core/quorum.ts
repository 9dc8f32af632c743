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
 * Reports whether a node may become the ingress node. This needs a majority, unless at most two members
 * remain.
 *
 * If the node has not seen a majority since it started, members that it remembers as having left count as
 * remaining. They may have rejoined, and formed a majority without this node.
 */
export function hasQuorum({ hasMajority, hadMajority, known, countEnrolled }: Membership): boolean {
  return hasMajority || (known <= 2 && (hadMajority || countEnrolled() <= 2));
}
