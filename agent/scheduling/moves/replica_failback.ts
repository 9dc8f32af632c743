import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { nextTick } from "../../../runtime/lib/ticks.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { hasData, isPortable } from "../../spec/folders.ts";
import { preferredHome } from "../../spec/home/home_paths.ts";
import { DAY_MS } from "./core/failback.ts";
import type { FailbackOptions } from "./failback.ts";
import { changeOf, type HomeServiceOptions } from "./home_service.ts";

/** Interval at which the home looks for its replicas, milliseconds. */
const POLL_MS = 2_000;

export type ReplicaFailbackOptions =
  & Pick<FailbackOptions, "nodeId" | "afterMs" | "local" | "log">
  & Pick<HomeServiceOptions, "apps" | "locks" | "mover">
  & {
    nodeName: string;
    core: Pick<ClusterCore, "reads" | "replicas">;
    apps: { allFolders(): Map<string, AppFolders> };
  };

/** Returns the name of the node to which a replica without data returns by itself; undefined for all other workloads. */
export function returnsTo(request: VmSpawnRequest | undefined): string | undefined {
  return request?.replica && isPortable(request) && !hasData(request) ? preferredHome(request) : undefined;
}

/**
 * Brings back the replicas without data that read paths of this node, once it has been well for a while. Elsewhere they have copies, and
 * see no edit. Those with data follow their volumes; see failback.ts.
 */
export class ReplicaFailback implements AsyncDisposable {
  readonly #options: ReplicaFailbackOptions;
  readonly #closing = new AbortController();
  /** By workload id: the monotonic time at which its wait began, in milliseconds, and the number of its failed moves. */
  readonly #waits = new Map<string, { sinceMs: number; failures: number }>();
  #running: Promise<void> | undefined;

  constructor(options: ReplicaFailbackOptions) {
    this.#options = options;
  }

  start(): void {
    this.#running = this.#run();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#running;
  }

  async #run(): Promise<void> {
    while (await nextTick(POLL_MS, this.#closing.signal)) {
      const away = this.#awayReplicas();
      for (const id of this.#waits.keys()) if (!away.has(id)) this.#waits.delete(id);
      for (const [id, application] of away) await this.#fetchIfDue(id, application);
    }
  }

  /** Returns their applications by their ids; none while this node should take no workload. */
  #awayReplicas(): Map<string, string> {
    const { nodeId, nodeName, core, apps, local } = this.#options;
    const away = new Map<string, string>();
    if (local.isCordoned || core.reads.conditions(nodeId).length > 0) return away;
    for (const [application, { home, rootMounts }] of apps.allFolders()) {
      // An application has no home if it mounts only paths outside its project, or lies in a home directory.
      const isHere = home ? home.nodeId === nodeId : rootMounts.some(({ mount }) => mount!.home === nodeName);
      if (!isHere) continue;
      for (const { workload, ...instance } of core.replicas(application)) {
        const runsElsewhere = instance.isLive && instance.nodeId !== nodeId && workload.status === "running";
        if (runsElsewhere && returnsTo(workload.sourceRequest) === nodeName) {
          away.set(workload.id, application);
        }
      }
    }
    return away;
  }

  async #fetchIfDue(id: string, application: string): Promise<void> {
    const { nodeId, afterMs, mover, log } = this.#options;
    const { signal } = this.#closing;
    const { sinceMs, failures } = this.#waits.getOrInsert(id, { sinceMs: performance.now(), failures: 0 });
    if (performance.now() - sinceMs < backoffMs(failures, { firstMs: afterMs, maxMs: DAY_MS })) return;
    try {
      if (await changeOf(application, this.#options) !== undefined) return;
      await Array.fromAsync(mover.move(id, { to: nodeId, signal }));
    } catch (error) {
      this.#waits.set(id, { sinceMs: performance.now(), failures: failures + 1 });
      if (!signal.aborted) log.warn("a replica cannot return to its home", { id, reason: reasonOf(error) });
    }
  }
}
