import type { AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Footprint } from "../../../runtime/engine.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { Inquiry } from "../core/situation.ts";

export interface DataWitnessOptions {
  /** Asks a replica's node for the replica's footprint. */
  footprintOf(instance: ListedInstance): Promise<Footprint>;
  /** Stops or starts the process of a replica, as the commands `stop` and `start` do. */
  control(instance: ListedInstance, verb: "suspend" | "resume"): Promise<void>;
  /** Reports whether all members are upgraded. Until then revisions name no databases, so a migration would go unseen. */
  knowsDatabases(): boolean;
  log: Log;
}

/**
 * Gathers the evidence that a failed update has left the data untouched; see core/untouched_data.ts. A footprint
 * covers one container. So it counts only if this node has controlled the rollout from its beginning, and has
 * tried to start the replica exactly once.
 */
export class DataWitness {
  readonly #options: DataWitnessOptions;
  /** For each application with an update that began here, the ids of the replicas, once for each attempt to start them. */
  readonly #attempts = new Map<string, string[]>();

  constructor(options: DataWitnessOptions) {
    this.#options = options;
  }

  /** Notes that this node stores the state of a running rollout in place of `before`. */
  noteWrite(application: string, { rollout, before }: { rollout: AppRollout; before?: AppRollout }): void {
    if (rollout.revision === before?.revision) return;
    if (rollout.serving !== "" && this.#options.knowsDatabases()) this.#attempts.set(application, []);
    else this.forget(application);
  }

  forget(application: string): void {
    this.#attempts.delete(application);
  }

  isWatching(application: string): boolean {
    return this.#attempts.has(application);
  }

  noteAttempt(application: string, id: string): void {
    this.#attempts.get(application)?.push(id);
  }

  /**
   * Returns whether the data is untouched. If so, the new replicas with data have stopped. Otherwise they run as
   * before, except for those in `stayStopped`. `isCurrent` tells whether the rollout is still the latest one.
   */
  async findsUntouched(
    application: string,
    { inquiry, stayStopped, isCurrent }: {
      inquiry: Inquiry;
      stayStopped: readonly string[];
      isCurrent(): boolean;
    },
  ): Promise<boolean> {
    const { control, log } = this.#options;
    const attempts = this.#attempts.get(application) ?? [];
    const isOnlyContainer = ({ workload }: ListedInstance) =>
      attempts.filter((id) => id === workload.id).length === 1;
    if (!inquiry.replicas.every(isOnlyContainer)) return false;
    const running = inquiry.toStop.filter(({ workload: { id, status } }) =>
      !stayStopped.includes(id) && status !== "stopped"
    );
    // Look before stopping, so that a migration in progress is not interrupted.
    if (running.length > 0 && !await this.#areUntouched(inquiry)) return false;
    const stops = await Promise.allSettled(inquiry.toStop.map((each) => control(each, "suspend")));
    if (
      stops.every(({ status }) => status === "fulfilled") && await this.#areUntouched(inquiry) && isCurrent()
    ) return true;
    const warn = onFailure(log).warn("cannot start a replica of a failed update again", { application });
    await Promise.all(running.map((each) => control(each, "resume").catch(warn)));
    return false;
  }

  async #areUntouched({ replicas, isUntouched }: Inquiry): Promise<boolean> {
    const { footprintOf, log } = this.#options;
    const verdicts = await Promise.all(replicas.map(async (instance) => {
      const { id } = instance.workload;
      const footprint = await footprintOf(instance).catch(
        onFailure(log).warn("cannot read a footprint", { id }),
      );
      if (footprint && isUntouched(instance, footprint)) return true;
      log.info("a replica of a failed update may have changed data", {
        id,
        ...footprint,
        peers: footprint?.peers?.join(),
      });
      return false;
    }));
    return verdicts.every(Boolean);
  }
}
