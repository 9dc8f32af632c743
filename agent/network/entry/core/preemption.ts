import { compareTexts } from "../../../../runtime/lib/text.ts";
import { type Ballot, type Candidate, FITNESS, holderAmong, shortfallOf, type Standing } from "./election.ts";
import { AFTER_SWITCH_TICKS, PREEMPTION_TICKS } from "./limits.ts";

/**
 * Decides when a node takes over from a working holder, because its affinity is higher. Each node judges only itself and publishes the
 * result, so nodes whose views of the services differ still agree on their order. Affinity has no say in who replaces a failed holder: that
 * node must have watched the holder, and so must not change whenever a service restarts.
 */
export class Preemption {
  /** Id of the holder at the last tick. */
  #holderId: string | undefined;
  /** Ticks are counted instead of time, because an agent that was stalled has seen nothing. */
  #ticksLeft = PREEMPTION_TICKS;

  /** Returns the holder from which a node with the standing `own` should take over now, if any. Call it at each tick. */
  tick(own: Standing, ballot: Ballot): Candidate | undefined {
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

/** Reports whether a node has a higher affinity than the holder, and is as fit and reaches as much. */
function outranks(node: Standing, holder: Standing): boolean {
  return (node.affinity ?? 0) > (holder.affinity ?? 0) && node.fitness > FITNESS.unfit &&
    node.fitness >= holder.fitness && shortfallOf(node) <= shortfallOf(holder);
}
