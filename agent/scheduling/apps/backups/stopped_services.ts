import { allDone } from "../../../../runtime/lib/async.ts";
import type { ClusterCore } from "../../../cluster/state/core/cluster_core.ts";
import { hasEnded } from "../../../cluster/state/core/instances.ts";
import type { OnBehalf } from "../../../rpc/principal.ts";
import type { AppStore } from "../app_store.ts";
import type { AppWatcher } from "../app_watcher.ts";
import { refusal } from "../check_application.ts";
import type { RunImage } from "../core/image_versions.ts";
import { POLL_MS } from "../rollout_stream.ts";
import type { Suspensions } from "../suspensions.ts";
import type { DataImages, ReplicaImage } from "./data_images.ts";
import { WAY_OUT } from "./restore_points.ts";

/** How long a restore waits for replicas that are starting, and for the cluster to record their stop, in milliseconds. */
const SETTLE_MS = 60_000;

export interface StoppedServicesOptions extends OnBehalf {
  /** The images in the restore point. */
  recorded: readonly RunImage[];
  action: string;
  store: Pick<AppStore, "rollout">;
  core: Pick<ClusterCore, "hasMajority" | "replicas">;
  watcher: Pick<AppWatcher, "next">;
  suspensions: Pick<Suspensions, "control">;
  dataImages: Pick<DataImages, "differing" | "noteRestore">;
}

/**
 * Stops the services whose images differ from the images in a restore point, before any data is replaced. They are stopped as by
 * `hypercore stop`, so no restart of an agent and no failover starts them. The caller holds the application's lock.
 */
export class StoppedServices {
  readonly #application: string;
  readonly #options: StoppedServicesOptions;
  /** Ids of the replicas that this restore has stopped. */
  readonly #stoppedIds = new Set<string>();
  #undoNote: (() => Promise<void>) | undefined;

  constructor(application: string, options: StoppedServicesOptions) {
    this.#application = application;
    this.#options = options;
  }

  /** Returns the image of each service that stays stopped. A completed service counts too, because `up` and `start` run it again. */
  images(): RunImage[] {
    const lasting = this.#differing().filter(({ isDesired }) => isDesired);
    return [...new Map(lasting.map((replica) => [replica.service, replica])).values()];
  }

  /** Throws `unavailable` if a replica that must stop is on an unreachable node. */
  check(): void {
    const away = this.#differing().find((replica) =>
      replica.instance?.isLive === false && !this.#isIdle(replica)
    );
    if (away === undefined) return;
    const reason = `"${away.service}" must stop because the backup was made with another image, ` +
      `but its node "${away.instance!.nodeName}" is unreachable; ${WAY_OUT}`;
    throw refusal(this.#options.action, "unavailable", reason);
  }

  /** Stops the replicas. Throws like {@linkcode check}, and `unavailable` if one could still start. */
  async stop(signal: AbortSignal): Promise<void> {
    const { suspensions, dataImages, watcher, recorded, action, by } = this.#options;
    let endMs: number | undefined;
    for (;;) {
      signal.throwIfAborted();
      this.check();
      const active = this.#differing().filter((replica) => !this.#isIdle(replica));
      if (active.length === 0) break;
      if (performance.now() > (endMs ?? Infinity)) {
        const reason = `"${active[0].service}" has another image than the backup, and has not stopped; ` +
          `run "hypercore stop ${this.#application}", and repeat the restore`;
        throw refusal(action, "unavailable", reason);
      }
      const running = active.flatMap(({ instance }) => instance ?? [])
        .filter(({ workload }) => !["stopped", "stopping"].includes(workload.status));
      for (const { workload } of running) this.#stoppedIds.add(workload.id);
      await allDone(
        running.map((instance) => suspensions.control(instance, { verb: "suspend", by, signal })),
      );
      endMs ??= performance.now() + SETTLE_MS;
      await watcher.next(this.#application, { signal, timeoutMs: POLL_MS });
    }
    this.#undoNote = await dataImages.noteRestore(this.#application, recorded);
  }

  /** Starts the replicas again after a restore that has replaced no data. */
  async undo(): Promise<void> {
    const { core, suspensions, by } = this.#options;
    const { signal } = new AbortController();
    await this.#undoNote?.();
    const stopped = core.replicas(this.#application).filter(({ workload }) =>
      this.#stoppedIds.has(workload.id)
    );
    await allDone(stopped.map((instance) => suspensions.control(instance, { verb: "resume", by, signal })));
  }

  #differing(): ReplicaImage[] {
    const { dataImages, recorded } = this.#options;
    return recorded.length === 0 ? [] : dataImages.differing(this.#application, recorded);
  }

  /** Reports whether a replica neither runs nor starts by itself. */
  #isIdle(replica: ReplicaImage): boolean {
    const { store, core } = this.#options;
    const { id, instance, isDesired } = replica;
    // Without that record, the controller would start the replica after a failed update, or after the loss of its node.
    const isRecorded = store.rollout(this.#application)?.value.suspendedIds.includes(id) === true;
    if (instance === undefined) return isRecorded || this.#hasCompleted(replica) || !this.#serves();
    if (instance.workload.status !== "stopped") return hasEnded(instance.workload);
    return isRecorded || !isDesired || !core.hasMajority || !this.#serves();
  }

  /** Reports whether the controller keeps replicas running. It does not after a failed first rollout. */
  #serves(): boolean {
    return Boolean(this.#options.store.rollout(this.#application)?.value.serving);
  }

  #hasCompleted({ id, instance }: ReplicaImage): boolean {
    return instance?.workload.status === "completed" ||
      this.#options.store.rollout(this.#application)?.value.completedIds.includes(id) === true;
  }
}
