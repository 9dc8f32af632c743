/**
 * Decides which nodes store the copies of a volume, and which copy is wrong if they differ.
 *
 * @module
 */
import { MAX_COPIES } from "../../../spec/mounts.ts";
import type { MirrorCopy, Register } from "../../volumes/core/register.ts";
import { removeCopy } from "./steps.ts";

/**
 * Maximum number of copies that a volume can have, including those that are being replaced. At the limit, a
 * copy that has long been unreachable is discarded first.
 */
export const MAX_LISTED_COPIES = MAX_COPIES + 2;

/** A live node that could store a copy of a volume. */
export interface Candidate {
  id: string;
  name: string;
  /** The value of the node's `zone` tag. */
  zone?: string;
  /** Whether the volume's workloads could run on this node now. */
  isEligible: boolean;
  /**
   * Whether the node has been unable to run the volume's workloads for so long that its copy should move to a
   * node that can.
   */
  isIneligible?: boolean;
  /**
   * Whether the node is preferred for a copy, so that volumes which fail over together have their copies on
   * the same nodes. True for their application's home node, and for a node with a copy of the volume that the
   * others follow; see {@linkcode leaderOf}.
   */
  hasGroup: boolean;
}

/** The primary's view of the nodes and copies, from which it plans where to place the copies. */
export interface PlacementView {
  /**
   * The nodes that could store a copy of the volume. Their order is the same for all volumes that fail over
   * together.
   */
  candidates: readonly Candidate[];
  /**
   * Ids of the volume copies that can never be used again. A copy is unusable if its node was revoked or has
   * lost the file. It is also unusable if it is out of sync and must not be overwritten, because it may be
   * the only undamaged copy.
   */
  gone: readonly string[];
  /** Ids of the copies that have failed to resync for a long time. */
  overdue: readonly string[];
  /**
   * Ids of the volume's copies that are on a node which is being removed. Such a node does not get new
   * copies.
   */
  leaving?: readonly string[];
  /** Id of a node that needs a copy because the volume is moving there. */
  movePeer?: string;
  /** Sorts equally suitable nodes for a new copy of the volume, best first. */
  forNewCopy?: (candidates: readonly Candidate[]) => Candidate[];
}

/**
 * A change to a volume's list of copies. For `add`, the new copy goes to the first node in `candidates` that
 * agrees to store it.
 */
export type CopyChange = { kind: "add"; candidates: Candidate[]; replacesIneligible?: boolean } | {
  kind: "remove";
  id: string;
};

/**
 * Returns the next change to a volume's list of copies, or undefined if none is due. An unreachable copy that
 * may still come back is kept until its replacement is in sync.
 */
export function nextChange(
  value: Register,
  { candidates, gone, overdue, leaving = [], movePeer, forNewCopy }: PlacementView,
): CopyChange | undefined {
  if (value.mirroring === undefined) return undefined;
  const { wanted, copies } = value.mirroring;
  const mirrors = copies.filter(({ id }) => id !== value.copyId);
  const lost = mirrors.filter(({ id }) => removeCopy(value, id)(value) !== undefined).find(({ id }) =>
    gone.includes(id) || (copies.length >= MAX_LISTED_COPIES && overdue.includes(id))
  );
  if (lost !== undefined) return { kind: "remove", id: lost.id };
  const staying = copies.filter(({ id }) => id === value.copyId || !leaving.includes(id));
  const replaced = mirrors.find((copy) => !staying.includes(copy));
  if (replaced !== undefined && staying.filter(({ isInSync }) => isInSync).length >= wanted) {
    return { kind: "remove", id: replaced.id };
  }
  const free = candidates.filter(({ id }) => !copies.some(({ nodeId }) => nodeId === id));
  const useful = staying.filter(({ id }) => !overdue.includes(id));
  const score = (nodeId: string) => {
    const candidate = candidates.find(({ id }) => id === nodeId);
    if (candidate === undefined) return -1;
    const sharesZone = candidate.zone !== undefined &&
      candidates.some(({ id, zone }) =>
        id !== nodeId && zone === candidate.zone && useful.some((copy) => copy.nodeId === id)
      );
    return 4 * Number(candidate.hasGroup) + 2 * Number(candidate.isEligible) + Number(!sharesZone);
  };
  const bestFirst = () =>
    (forNewCopy?.(free) ?? free).toSorted((a, b) =>
      Number(b.id === movePeer) - Number(a.id === movePeer) || score(b.id) - score(a.id)
    );
  const misplaced = candidates.filter(({ id, isEligible, hasGroup }) =>
    !isEligible && !hasGroup && mirrors.some(({ nodeId }) => nodeId === id)
  );
  if (copies.length < MAX_LISTED_COPIES) {
    if (useful.length < wanted) return { kind: "add", candidates: bestFirst() };
    const needed = free.filter(({ id, hasGroup }) => movePeer === undefined ? hasGroup : id === movePeer);
    if (needed.length > 0) return { kind: "add", candidates: needed };
    if (movePeer !== undefined) return undefined;
    if (copies.length === wanted && misplaced.some(({ isIneligible }) => isIneligible)) {
      if (!free.some(({ isEligible }) => isEligible)) return undefined;
      const eligible = bestFirst().filter(({ isEligible }) => isEligible);
      return { kind: "add", candidates: eligible, replacesIneligible: true };
    }
  }
  const isNeeded = (nodeId: string) =>
    nodeId === movePeer || candidates.some(({ id, hasGroup }) => id === nodeId && hasGroup);
  const ranked = candidates.toSorted((a, b) => score(b.id) - score(a.id));
  const rank = (nodeId: string) => ranked.toReversed().findIndex(({ id }) => id === nodeId);
  const isSuccessor = ({ id, nodeId, isInSync }: MirrorCopy) =>
    misplaced.length > 0 && !isInSync && !overdue.includes(id) &&
    candidates.some((each) => each.id === nodeId && each.isEligible);
  const [worst] = mirrors.filter((copy) => !isNeeded(copy.nodeId) && !isSuccessor(copy))
    .sort((a, b) => Number(a.isInSync) - Number(b.isInSync) || rank(a.nodeId) - rank(b.nodeId));
  const left = staying.filter((copy) => copy.isInSync && copy !== worst);
  return worst !== undefined && left.length >= wanted ? { kind: "remove", id: worst.id } : undefined;
}

/**
 * Of a group of volumes that fail over together, returns the leader: the volume on whose nodes the others
 * place their mirrors. A group can fail over only to a node that has all its volumes.
 *
 * The leader is the volume that already has the most mirrors on live nodes, counting no more than it is
 * configured to have. On a tie, the first one wins. A new volume has no mirrors, so it follows the older ones
 * regardless of its name.
 */
export function leaderOf(
  volumes: readonly Register[],
  isLive: (nodeId: string) => boolean,
): Register | undefined {
  const count = ({ mirroring, copyId }: Register) =>
    mirroring?.copies.filter(({ id, nodeId }) => id !== copyId && isLive(nodeId)).slice(
      0,
      mirroring.wanted - 1,
    ).length ?? 0;
  return volumes.toSorted((a, b) => count(b) - count(a)).at(0);
}

/**
 * Evaluates a comparison of copies by majority. `differences` has the blocks in which each mirror differs
 * from the primary, by mirror id. A mirror is `outvoted` if another mirror agrees with the primary in all
 * those blocks. `undecided` counts the remaining differing blocks.
 */
export function verdictOf(
  differences: ReadonlyMap<string, readonly number[]>,
): { outvoted: string[]; undecided: number } {
  const all = Array.from(differences, ([id, blocks]) => ({ id, blocks: new Set(blocks) }));
  const outvoted = all.filter(({ blocks }) =>
    blocks.size > 0 && all.some((other) => other.blocks.isDisjointFrom(blocks))
  );
  const open = all.filter((each) => !outvoted.includes(each)).flatMap(({ blocks }) => [...blocks]);
  return { outvoted: outvoted.map(({ id }) => id), undecided: new Set(open).size };
}
