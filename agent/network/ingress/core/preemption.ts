import { compareTexts } from "../../../../runtime/lib/text.ts";
import {
  type Candidate,
  connectivityPenaltyOf,
  type ElectionInputs,
  type ElectionState,
  FITNESS,
  holderAmong,
} from "./election.ts";
import { AFTER_SWITCH_TICKS, PREEMPTION_TICKS } from "./limits.ts";

/**
 * Decides when a node takes the ingress from a working owner because it has a higher affinity, the score for
 * how much clients gain by connecting to it. Each node computes and publishes only its own affinity, so nodes
 * agree on the ranking even if they have different views of the services.
 *
 * Affinity does not influence which node replaces a failed owner. That node must already have been probing
 * the owner, so the choice must not change whenever a service restarts.
 */
export class Preemption {
  /** Id of the node that owned the ingress at the last tick. */
  #holderId: string | undefined;
  /**
   * Ticks until this node takes the ingress over from its current owner, although that node still works.
   * Ticks are counted instead of time, so that a period in which this agent was stalled does not count.
   */
  #ticksLeft = PREEMPTION_TICKS;

  /**
   * Returns the ingress owner that this node should preempt now, if any. `own` is this node's election state.
   * Call this on every tick.
   */
  tick(own: ElectionState, ballot: ElectionInputs): Candidate | undefined {
    const { selfId, hasSmallFrames, others } = ballot;
    const holder = own.affinity && own.term === undefined && !hasSmallFrames
      ? holderAmong(others)
      : undefined;
    const isSameHolder = holder?.id === this.#holderId;
    this.#holderId = holder?.id;
    if (holder === undefined || !isSameHolder || !outranks(own, holder) || ballot.isRollingOut?.()) {
      this.#ticksLeft = PREEMPTION_TICKS;
      return undefined;
    }
    this.#ticksLeft = Math.max(this.#ticksLeft - 1, ballot.isSwitching?.() ? AFTER_SWITCH_TICKS : 0);
    if (this.#ticksLeft > 0) return undefined;
    const hasBetterRival = others.some((each) =>
      each.isLive && outranks(each, holder) &&
      (own.affinity! - each.affinity! || compareTexts(each.id, selfId)) < 0
    );
    return hasBetterRival ? undefined : holder;
  }
}

/**
 * Reports whether a node has a higher affinity (benefit to clients, see `affinityOf`) than the ingress owner,
 * and at least the same eligibility and connectivity.
 */
function outranks(node: ElectionState, holder: ElectionState): boolean {
  return (node.affinity ?? 0) > (holder.affinity ?? 0) && node.fitness > FITNESS.unfit &&
    node.fitness >= holder.fitness && connectivityPenaltyOf(node) <= connectivityPenaltyOf(holder);
}
