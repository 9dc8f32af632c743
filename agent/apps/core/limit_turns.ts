import { isServing } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { READY_MS, RETRY_MS } from "./limits.ts";
import { isOver, isReady } from "./readiness.ts";
import type { DesiredReplica, Shortage, Situation } from "./situation.ts";

/**
 * Keeps a rollout or rollback within the limits of its scope: delays the starts that would exceed them, and
 * chooses the old replica that stops to make room.
 */
export class LimitTurns {
  readonly #situation: Situation;
  readonly #desired: readonly DesiredReplica[];
  /** The live replicas that are not desired, by {@linkcode placeOf}. */
  readonly #old: Map<string, ListedInstance[]>;
  /** The missing replicas that replace none. They go first, because a successor may need them to become ready. */
  readonly #additional: DesiredReplica[];
  /** What delays the additional replicas (true), and the successors (false). */
  readonly #shortages = new Map<boolean, Shortage>();

  constructor(
    situation: Situation,
    { desired, obsolete }: { desired: readonly DesiredReplica[]; obsolete: readonly ListedInstance[] },
  ) {
    this.#situation = situation;
    this.#desired = desired;
    this.#old = Map.groupBy(obsolete.filter(({ isLive }) => isLive), ({ workload }) => {
      const replica = workload.sourceRequest?.replica;
      return `${replica?.service} ${replica?.slot}`;
    });
    this.#additional = desired.filter((each) =>
      !situation.instances.has(each.id) && !this.#old.has(placeOf(each))
    );
  }

  /**
   * Returns undefined if a replica may start besides the `starting` ones. `failure` is set once it has waited
   * too long for another application.
   */
  waitOf(replica: DesiredReplica, starting: readonly DesiredReplica[]): { failure?: string } | undefined {
    const { memory, nowMs, shortage } = this.#situation;
    if (this.#old.size === 0) return undefined;
    const isAdditional = !this.#old.has(placeOf(replica));
    const found = this.#shortages.get(isAdditional) ??
      shortage([...isAdditional ? [] : this.#additional, ...starting, replica]);
    if (found === undefined) return undefined;
    this.#shortages.set(isAdditional, found);
    memory.wakeAt(nowMs + RETRY_MS); // no event tells that another application has made room
    const isStuck = !found.isOwn && memory.hasHeld(`limited ${replica.id}`, READY_MS, nowMs);
    return { failure: isStuck ? found.reason : undefined };
  }

  /**
   * Returns the old replica to stop for a delayed start, if any. None stops while a new replica has yet to become
   * ready, or while another old one is stopping.
   */
  toStop(): ListedInstance[] {
    if (!this.#shortages.values().some(({ isOwn }) => isOwn)) return [];
    const situation = this.#situation;
    const { instances, rollout } = situation;
    const unready = this.#desired.filter((each) =>
      instances.has(each.id) && (!rollout.servingIds.includes(each.id) || this.#old.has(placeOf(each))) &&
      !isReady(situation, each) && !isOver(situation, each)
    );
    const old = [...this.#old.values()].flat();
    if (unready.length > 0 || old.some(({ workload }) => workload.status === "stopping")) return [];
    // Prefer a replica that does not work, and then one whose successor runs or that gets none.
    const awaited = this.#desired.filter(({ id }) => !instances.has(id))
      .flatMap((each) => this.#old.get(placeOf(each)) ?? []);
    const costOf = (each: ListedInstance): number =>
      !isServing(each.workload) ? 0 : awaited.includes(each) ? 2 : 1;
    return old.sort((a, b) => costOf(a) - costOf(b)).slice(0, 1);
  }
}

/** Returns what a replica has in common with the replicas that it replaces. */
function placeOf({ release, slot }: DesiredReplica): string {
  return `${release.service.name} ${slot}`;
}
