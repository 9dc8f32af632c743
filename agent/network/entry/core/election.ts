import { compareTexts } from "../../../../runtime/lib/text.ts";
import { MAX_UNREACHED } from "./limits.ts";

/** How well a node can be the holder. A holder hands over to a node with a higher value, unless that reaches less. */
export const FITNESS = {
  /** It starts or stops, or has no majority or no link. */
  unfit: 0,
  /** It serves, but is drained or has trouble. */
  lastResort: 1,
  ready: 2,
} as const;

/** What a candidate for a floating address fails to reach. */
export interface Reach {
  /** Present if it has no router on that LAN, or one that does not answer. */
  router?: "none" | "silent";
  /** Ids of nodes with workloads; absent if it reaches all. */
  unreached?: readonly string[];
}

/** What a node publishes for one election. */
export interface Standing extends Reach {
  /** A value of {@linkcode FITNESS}. */
  fitness: number;
  /** Result of `affinityOf`; absent for 0. */
  affinity?: number;
  /** Present while it is a holder: a number above those of all earlier holders that it knew of. */
  term?: number;
  /** Whether it is a holder that has yet to lead clients to itself. */
  isPending?: boolean;
  /** MAC address of its interface for a floating address. */
  mac?: string;
  /** Id of the node for which it waits, because that one's machine has kept the address while its agent restarts. */
  keptBy?: string;
  /** Why it cannot do the holder's work. */
  problem?: string;
}

/** A node that takes part in an election. */
export interface Candidate extends Standing {
  id: string;
  isLive: boolean;
  /** Whether its agent was stopped on purpose. */
  hasLeft?: boolean;
}

/** What a node knows at one moment, apart from the state of its own core. */
export interface Ballot {
  selfId: string;
  /** This node's {@linkcode FITNESS}, as far as it is the same in all elections. */
  fitness: number;
  /** This node's {@linkcode Standing.affinity}. */
  affinity?: number;
  /** Reports whether any application is being rolled out. */
  isRollingOut?: () => boolean;
  /** Reports whether the service of any published port is restarting, moving or failing over. */
  isSwitching?: () => boolean;
  /** Whether this node sees a majority, or needs none. */
  hasQuorum: boolean;
  /** Ids of the nodes with workloads that this one does not reach. */
  unreached?: readonly string[];
  /** Whether this node's link passes only small frames. Standings then no longer travel to it or from it. */
  hasSmallFrames?: boolean;
  /** Whether this node's agent stops while its proxy goes on. A holder then keeps its address, because a move ends connections. */
  isRestarting?: boolean;
  /** Whether this node's proxy would serve without an agent for any length of time. */
  servesEndlessly?: boolean;
  /** The other nodes with their last known standings. */
  others: readonly Candidate[];
}

/** What a node is in an election. */
export type Role =
  /** It stays the holder. `hasSuccessor` says whether another node could take over. */
  | { kind: "holder"; hasSuccessor: boolean }
  /** It is to become the holder, because no live node is, or because the one that is wants to hand over. */
  | { kind: "elected"; term: number; isHandOver: boolean }
  /** It is next after `holder`, and would begin `term`. */
  | { kind: "successor"; term: number; holder: Candidate }
  | { kind: "none" };

/**
 * Decides the role of a node with the standing `own`. A holder stays as long as no node is fitter, or takes over by
 * `Preemption`. There is no lease: two holders for a moment damage no data, and {@linkcode holderAmong} ends that when they see each other.
 */
export function elect(own: Standing, { selfId, hasQuorum, others }: Ballot): Role {
  if (!hasQuorum) return { kind: "none" };
  const self = { id: selfId, isLive: true, ...own };
  const holder = holderAmong([self, ...others]);
  const [next] = [self, ...others].filter((each) =>
    each.isLive && each !== holder && each.fitness > FITNESS.unfit
  )
    .sort((a, b) => shortfallOf(a) - shortfallOf(b) || b.fitness - a.fitness || compareTexts(a.id, b.id));
  if (holder === self) return { kind: "holder", hasSuccessor: next !== undefined };
  if (next !== self || own.term !== undefined) return { kind: "none" };
  const term = nextTerm(others);
  return holder === undefined || yieldsTo(holder, own)
    ? { kind: "elected", term, isHandOver: holder !== undefined }
    : { kind: "successor", term, holder };
}

/** Returns the live holder with the highest term, and among equals the one with the lowest id; undefined if there is none. */
export function holderAmong<T extends Candidate>(candidates: readonly T[]): T | undefined {
  return candidates.filter(({ isLive, term }) => isLive && term !== undefined)
    .sort((a, b) => b.term! - a.term! || compareTexts(a.id, b.id)).at(0);
}

/** Returns the term of a node that becomes the holder now. */
export function nextTerm(others: readonly Candidate[]): number {
  return others.reduce((highest, { term = 0 }) => Math.max(highest, term), 0) + 1;
}

/** Reports whether a node with the standing `own` must wait before it stops, because another one is about to take over from it. */
export function isHandingOver(own: Standing, { others }: Ballot): boolean {
  if (own.term === undefined) return holderAmong(others)?.isPending === true;
  return others.some((each) => each.isLive && yieldsTo(own, each));
}

/** Returns how much a node fails to reach; 0 if nothing. The router outweighs all nodes. It only ranks nodes, and excludes none. */
export function shortfallOf({ router, unreached = [] }: Reach): number {
  return (router === undefined ? 0 : MAX_UNREACHED + 1) + unreached.length;
}

/** Reports whether a holder hands over to another node at once. */
function yieldsTo(holder: Standing, other: Standing): boolean {
  return other.fitness > holder.fitness &&
    (holder.fitness === FITNESS.unfit || shortfallOf(other) <= shortfallOf(holder));
}
