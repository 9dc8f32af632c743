import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { OnBehalf } from "../../rpc/principal.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppWatcher } from "../rollout/app_watcher.ts";
import type { RunImage } from "../core/image_versions.ts";
import { POLL_MS } from "../rollout/rollout_stream.ts";
import type { ReplicaStops } from "../lifecycle/replica_stops.ts";
import type { DataImages, ReplicaImage } from "../versions/data_images.ts";
import { WAY_OUT } from "./restore_points.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/**
 * How long a restore waits for starting replicas to stop, and for the cluster to record that they have
 * stopped, in milliseconds.
 */
const SETTLE_MS = 60_000;

export interface StoppedServicesOptions extends OnBehalf {
  /** The images in the restore point. */
  recorded: readonly RunImage[];
  /** Names of the volumes in the restore point. */
  volumes: readonly string[];
  action: string;
  store: Pick<AppStore, "rollout">;
  core: Pick<ClusterCore, "hasMajority" | "replicas">;
  watcher: Pick<AppWatcher, "next">;
  replicaStops: Pick<ReplicaStops, "control">;
  dataImages: Pick<DataImages, "differing" | "noteRestore">;
}

/**
 * Before a restore replaces any data, stops the services whose images differ from those in the restore point.
 * This works like `hypercore stop`, so neither an agent restart nor a failover starts them again. The caller
 * must hold the application's lock.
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

  /**
   * Returns the image of each service that stays stopped after a restore, because its image differs from the
   * one in the backup. Includes completed services, because `up` and `start` would run them again.
   */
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
    throw cannot(this.#options.action, "unavailable", reason);
  }

  /**
   * Before a restore, stops the replicas that run a different image than they did when the backup was made.
   * Throws the errors of {@linkcode check}, and `unavailable` if a replica has not stopped in time.
   */
  async stop(signal: AbortSignal): Promise<void> {
    const { replicaStops, dataImages, watcher, recorded, volumes, action, by } = this.#options;
    let endMs: number | undefined;
    for (;;) {
      signal.throwIfAborted();
      this.check();
      const active = this.#differing().filter((replica) => !this.#isIdle(replica));
      if (active.length === 0) break;
      if (performance.now() > (endMs ?? Infinity)) {
        const reason = `"${active[0].service}" has another image than the backup, and has not stopped; ` +
          `run "${commandLine`hypercore stop ${this.#application}`}", and repeat the restore`;
        throw cannot(action, "unavailable", reason);
      }
      const running = active.flatMap(({ instance }) => instance ?? [])
        .filter(({ workload }) => !isOneOf(workload.status, ["stopped", "stopping"]));
      for (const { workload } of running) this.#stoppedIds.add(workload.id);
      await allDone(
        running.map((instance) => replicaStops.control(instance, { verb: "suspend", by, signal })),
      );
      endMs ??= performance.now() + SETTLE_MS;
      await watcher.next(this.#application, { signal, timeoutMs: POLL_MS });
    }
    this.#undoNote = await dataImages.noteRestore(this.#application, { recorded, volumes });
  }

  /** Restarts the stopped replicas after a restore that failed before it replaced any data. */
  async undo(): Promise<void> {
    const { core, replicaStops, by } = this.#options;
    const { signal } = new AbortController();
    await this.#undoNote?.();
    const stopped = core.replicas(this.#application).filter(({ workload }) =>
      this.#stoppedIds.has(workload.id)
    );
    await allDone(stopped.map((instance) => replicaStops.control(instance, { verb: "resume", by, signal })));
  }

  #differing(): ReplicaImage[] {
    const { dataImages, recorded } = this.#options;
    return recorded.length === 0 ? [] : dataImages.differing(this.#application, recorded);
  }

  /** Returns whether a replica is not running and will not be started automatically. */
  #isIdle(replica: ReplicaImage): boolean {
    const { store, core } = this.#options;
    const { id, instance, isDesired } = replica;
    // Whether the rollout record lists the replica as stopped. If it does not, the application's controller
    // would start the replica again after a failed update or the loss of its node.
    const isRecorded = store.rollout(this.#application)?.value.suspendedIds.includes(id) === true;
    if (instance === undefined) return isRecorded || this.#hasCompleted(replica) || !this.#serves();
    if (instance.workload.status !== "stopped") return hasEnded(instance.workload);
    return isRecorded || !isDesired || !core.hasMajority || !this.#serves();
  }

  /**
   * Returns whether a revision of the application was rolled out successfully, in which case the controller
   * keeps its replicas running. False if the first rollout has failed.
   */
  #serves(): boolean {
    return Boolean(this.#options.store.rollout(this.#application)?.value.serving);
  }

  #hasCompleted({ id, instance }: ReplicaImage): boolean {
    return instance?.workload.status === "completed" ||
      this.#options.store.rollout(this.#application)?.value.completedIds.includes(id) === true;
  }
}
