import type { Voter } from "./register.ts";

/**
 * The possible numbers of nodes that vote on a volume's state, largest first. They are odd, because an even
 * number would tolerate no more failures than the odd number below it.
 */
const SIZES = [5, 3, 1];

/**
 * Maximum number of nodes that vote on changes of a volume's replicated state. The other members do not take
 * part.
 */
export const MAX_VOTERS = SIZES[0];

/**
 * State of a voter, one of the nodes that must agree on changes of a volume's replicated state:
 *
 * - `live`: its node is reachable
 * - `away`: its node has been unreachable for a short time
 * - `absent`: its node has been unreachable for so long that any live node should replace it
 * - `gone`: it cannot come back, because its node was revoked or has lost its stored votes
 */
export type VoterState = "live" | "away" | "absent" | "gone";

/** What a volume's primary knows about the nodes that could vote on the volume's replicated state. */
export interface Electorate {
  /**
   * The live nodes that could vote on a volume's state, in order of preference, starting with the volume's
   * primary.
   */
  live: readonly Voter[];
  stateOf(voter: Voter): VoterState;
}

/** Returns the nodes that should vote on a volume's state. */
export function wantedVoters(current: readonly Voter[], { live, stateOf }: Electorate): Voter[] {
  const having = (state: VoterState) => current.filter((voter) => stateOf(voter) === state);
  const all = [live[0], ...having("away"), ...live.slice(1), ...having("absent")];
  const distinct = all.filter(({ id }, at) => all.findIndex((other) => other.id === id) === at);
  return distinct.slice(0, SIZES.find((size) => size <= distinct.length));
}

/**
 * Returns the nodes that vote on a volume's state after one membership change towards {@linkcode
 * wantedVoters}. Returns undefined if no change is needed.
 */
export function nextVoters(current: readonly Voter[], electorate: Electorate): Voter[] | undefined {
  const wanted = wantedVoters(current, electorate);
  const lacking = (voters: readonly Voter[]) => (voter: Voter) =>
    !voters.some(({ id, nodeId }) => id === voter.id && nodeId === voter.nodeId);
  const [added] = wanted.filter(lacking(current));
  const surplus = current.filter(lacking(wanted));
  // If a voter's stored votes have moved to another node, replace the voter's old entry with the new one in a
  // single change. While both entries are listed, that voter would count twice.
  const moved = surplus.find(({ id }) => id === added?.id);
  if (moved === undefined && current.length < wanted.length) return [...current, added];
  const removed = moved ?? surplus.find((voter) => electorate.stateOf(voter) !== "live") ?? surplus.at(0);
  if (removed === undefined) return undefined;
  const kept = current.filter((voter) => voter !== removed);
  return added === undefined ? kept : [...kept, added];
}
