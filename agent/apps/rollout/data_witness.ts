import type { AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Footprint } from "../../../runtime/engine.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { Inquiry } from "../core/situation.ts";

export interface DataWitnessOptions {
  /** Asks a replica's node for the replica's footprint. */
  footprintOf(instance: ListedInstance): Promise<Footprint>;
  /** Stops the process of a replica, as the command `stop` does. */
  suspend(instance: ListedInstance): Promise<void>;
  /** Reports whether all members are upgraded. Until then revisions name no databases, so a migration would go unseen. */
  knowsDatabases(): boolean;
  log: Log;
}

/**
 * Gathers the evidence that a failed update has left the data untouched; see core/untouched_data.ts. A footprint
 * covers one container. So an inquiry begins only if this node has controlled the rollout from its beginning,
 * and has tried to start each replica exactly once.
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

  /** Performs one round of an inquiry, and returns whether all footprints are clean. */
  async confirms(application: string, { toStop, toAsk, isUntouched, rollout }: Inquiry): Promise<boolean> {
    const { suspend, footprintOf, log } = this.#options;
    const attempts = this.#attempts.get(application) ?? [];
    if (rollout.inquiredIds.some((id) => attempts.filter((each) => each === id).length !== 1)) return false;
    const stops = await Promise.allSettled(toStop.map(suspend));
    if (stops.some(({ status }) => status === "rejected")) return false;
    const verdicts = await Promise.all(toAsk.map(async (instance) => {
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
