import { compareTexts } from "../../../../runtime/lib/text.ts";
import { MAX_UNREACHED } from "./limits.ts";

/**
 * How eligible a node is to own the ingress. The owner hands over to a node with a higher value, unless that
 * node has worse connectivity.
 */
export const FITNESS = {
  /**
   * The node cannot act as the ingress, because it is starting or stopping, cannot reach a majority, or has
   * no network link.
   */
  unfit: 0,
  /**
   * The node could act as the ingress, but is drained or unhealthy, so it is chosen only if no other node is
   * ready.
   */
  lastResort: 1,
  ready: 2,
} as const;

/** The connectivity problems of a candidate for a floating address. */
export interface Reach {
  /** Set if the node has no router on the floating address's LAN, or if the router does not respond. */
  router?: "none" | "silent";
  /**
   * Ids of the nodes that run workloads and that this candidate node cannot reach. Absent if it reaches all
   * such nodes.
   */
  unreached?: readonly string[];
}

/** The state that a node publishes for one ingress election. */
export interface ElectionState extends Reach {
  /** The node's eligibility to own the ingress, a value of {@linkcode FITNESS}. */
  fitness: number;
  /**
   * A score for how much outside clients gain by connecting to this node rather than another, as computed by
   * `affinityOf`. Absent if zero.
   */
  affinity?: number;
  /**
   * The election term, set while the node owns the ingress. It is higher than the terms of all previous
   * owners that the node knew of.
   */
  term?: number;
  /** Whether the node has won the election but has not yet directed clients to itself. */
  isPending?: boolean;
  /** MAC address of the node's interface for the floating address. */
  mac?: string;
  /**
   * Id of another node whose agent is restarting, and whose machine keeps the floating address meanwhile.
   * This node waits for that agent instead of taking over.
   */
  keptBy?: string;
  /** Why the node cannot act as the ingress. */
  problem?: string;
}

/** A node that takes part in the election of the ingress, the node to which outside clients are directed. */
export interface Candidate extends ElectionState {
  id: string;
  isLive: boolean;
  /** Whether the node's agent was stopped on purpose. */
  hasLeft?: boolean;
}

/**
 * The inputs of one tick of an ingress election: everything that a node knows apart from the state machine's
 * own state.
 */
export interface ElectionInputs {
  selfId: string;
  /**
   * How suitable this node is in general to be the ingress, a value of {@linkcode FITNESS}. An individual
   * election may lower it.
   */
  fitness: number;
  /** How much clients gain by connecting to this node, as computed by `affinityOf`. */
  affinity?: number;
  /** Reports whether any application is being rolled out. */
  isRollingOut?: () => boolean;
  /** Reports whether the service of any published port is restarting, moving or failing over. */
  isSwitching?: () => boolean;
  /** Whether this node sees a majority of the cluster, or does not need a majority. */
  hasQuorum: boolean;
  /** Ids of the other nodes that run workloads and are unreachable from this node. */
  unreached?: readonly string[];
  /**
   * Whether this node's link drops large packets. If so, the node can neither send nor receive election
   * state.
   */
  hasSmallFrames?: boolean;
  /**
   * Whether this node's agent is stopping while the proxy keeps running. An owner then keeps the floating
   * address, because moving the address would break connections.
   */
  isRestarting?: boolean;
  /** Whether this node's proxy keeps serving indefinitely without an agent. */
  servesEndlessly?: boolean;
  /** The other nodes in the election of the ingress owner, each with its last known election state. */
  others: readonly Candidate[];
}

/** A node's role in an ingress election. */
export type Role =
  /** The node remains the ingress owner. `hasSuccessor` says whether another node could take over. */
  | { kind: "holder"; hasSuccessor: boolean }
  /**
   * The node is to become the ingress owner, because there is no live owner or because the owner wants to
   * hand over.
   */
  | { kind: "elected"; term: number; isHandOver: boolean }
  /**
   * The node is next in line to become the ingress owner. `term` is the election term that it would start on
   * taking over.
   */
  | { kind: "successor"; term: number; holder: Candidate }
  | { kind: "none" };

/**
 * Decides this node's role in the election of the ingress, the node to which outside clients are directed.
 * `own` is this node's election state. The current ingress keeps the role until another node is better suited
 * or preempts it (see `Preemption`).
 *
 * No lease is needed. Two ingress nodes at once damage no data, and the one with the higher election term
 * wins once they see each other.
 */
export function elect(own: ElectionState, { selfId, hasQuorum, others }: ElectionInputs): Role {
  if (!hasQuorum) return { kind: "none" };
  const self = { id: selfId, isLive: true, ...own };
  const holder = holderAmong([self, ...others]);
  const [next] = [self, ...others].filter((each) =>
    each.isLive && each !== holder && each.fitness > FITNESS.unfit
  )
    .sort((a, b) =>
      connectivityPenaltyOf(a) - connectivityPenaltyOf(b) || b.fitness - a.fitness || compareTexts(a.id, b.id)
    );
  if (holder === self) return { kind: "holder", hasSuccessor: next !== undefined };
  if (next !== self || own.term !== undefined) return { kind: "none" };
  const term = nextTerm(others);
  return holder === undefined || yieldsTo(holder, own)
    ? { kind: "elected", term, isHandOver: holder !== undefined }
    : { kind: "successor", term, holder };
}

/**
 * Returns the node that currently owns the ingress: the live candidate with the highest election term, with
 * ties broken by the lowest id. Returns undefined if no live candidate has a term.
 */
export function holderAmong<T extends Candidate>(candidates: readonly T[]): T | undefined {
  return candidates.filter(({ isLive, term }) => isLive && term !== undefined)
    .sort((a, b) => b.term! - a.term! || compareTexts(a.id, b.id)).at(0);
}

/** Returns the election term for a node that takes over the ingress now. */
export function nextTerm(others: readonly Candidate[]): number {
  return others.reduce((highest, { term = 0 }) => Math.max(highest, term), 0) + 1;
}

/**
 * Reports whether a handover of the ingress is still in progress, so that the node with the election state
 * `own` must wait before stopping.
 */
export function isHandingOver(own: ElectionState, { others }: ElectionInputs): boolean {
  if (own.term === undefined) return holderAmong(others)?.isPending === true;
  return others.some((each) => each.isLive && yieldsTo(own, each));
}

/**
 * Returns a penalty score for a node's connectivity problems, or 0 if there are none. An unreachable router
 * outweighs any number of unreachable nodes. The score only ranks candidates, and never excludes a candidate.
 */
export function connectivityPenaltyOf({ router, unreached = [] }: Reach): number {
  return (router === undefined ? 0 : MAX_UNREACHED + 1) + unreached.length;
}

/**
 * Reports whether `holder`, the current ingress node, must immediately hand the role over to the better
 * suited node `other`.
 */
function yieldsTo(holder: ElectionState, other: ElectionState): boolean {
  return other.fitness > holder.fitness &&
    (holder.fitness === FITNESS.unfit || connectivityPenaltyOf(other) <= connectivityPenaltyOf(holder));
}
