import { untilAborted } from "../../../runtime/lib/async.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { CoreDriver } from "../../cluster/state/core_driver.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { LocalNode } from "../../scheduling/placement/local_node.ts";
import type { AppController } from "./app_controller.ts";
import type { AppStore } from "../store/app_store.ts";
import { DependencyWatch } from "../core/dependency_watch.ts";
import { adjustExits } from "./replica_exits.ts";

export interface AppWatcherOptions {
  store: Pick<AppStore, "directories" | "names" | "record" | "releases" | "rollout" | "rulesOf" | "watch">;
  controller: Pick<AppController, "wake">;
  replicaBackups: { adjust(application: string): void };
  core: Pick<ClusterCore, "serve" | "replicas" | "rulesChanged">;
  manager: Pick<WorkloadManager, "endBackoff" | "forgetFootprint" | "list" | "makeExitFinal">;
  driver: Pick<CoreDriver, "input">;
  local: Pick<LocalNode, "changed">;
  log: Log;
}

/**
 * Notifies this node's components of each change to an application. A deploy does not call a controller
 * directly. It writes records, and every member that stores them calls {@linkcode AppWatcher.recordsChanged}.
 */
export class AppWatcher {
  readonly #options: AppWatcherOptions;
  /** Pending calls of {@linkcode next}, by application. */
  readonly #waiting = new Map<string, Set<() => void>>();
  /** Names of the applications that may have had HTTP routing rules or domains after their last change. */
  readonly #ruled = new Set<string>();
  readonly #listeners: ((application: string) => void)[] = [];
  readonly #dependencies = new DependencyWatch();

  constructor(options: AppWatcherOptions) {
    this.#options = options;
  }

  /** Applies the stored application records, and starts watching for changes. */
  start(): void {
    const { store, replicaBackups, core, driver } = this.#options;
    store.watch((application) => this.recordsChanged(application));
    store.directories.watch((application) => driver.input((nowMs) => core.rulesChanged(nowMs, application)));
    for (const application of store.names) {
      this.#route(application);
      replicaBackups.adjust(application);
      adjustExits(application, this.#options);
    }
  }

  /** Calls `listener` after each change of an application's records or replicas. */
  listen(listener: (application: string) => void): void {
    this.#listeners.push(listener);
  }

  /** Handles a record of an application that this node or another one has written. */
  recordsChanged(application: string): void {
    const { store, local, manager } = this.#options;
    this.#route(application);
    // No inquiry asks about a serving replica, and watching its connections slows down each of its packets.
    for (const id of store.rollout(application)?.value.servingIds ?? []) manager.forgetFootprint(id);
    // If the application was converted from a standalone workload, publish this node's list of workloads
    // again, so that it shows that workload as a replica.
    if (store.record(application)?.adoptedId) local.changed();
    this.#wake(application);
  }

  /**
   * Handles the cluster core's `application` effect, which means that a replica has started, stopped or
   * become healthy, or that a replica's node has changed.
   */
  replicasChanged(application: string): void {
    const { store, core, manager } = this.#options;
    const observed = { instances: core.replicas(application), releases: () => store.releases(application) };
    for (const id of this.#dependencies.observe(application, observed)) manager.endBackoff(id);
    this.#wake(application);
  }

  /** Resolves after the next change of an application, after a timeout in milliseconds, or when the signal aborts. */
  async next(
    application: string,
    { signal, timeoutMs }: { signal: AbortSignal; timeoutMs: number },
  ): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const waiting = this.#waiting.getOrInsert(application, new Set()).add(resolve);
    const timer = setTimeout(resolve, timeoutMs);
    await untilAborted(promise, signal).catch(() => {});
    clearTimeout(timer);
    waiting.delete(resolve);
    if (waiting.size === 0 && this.#waiting.get(application) === waiting) this.#waiting.delete(application);
  }

  /**
   * Updates the routes of an application: which replicas receive requests (from the rollout), and the routing
   * rules (from the revisions).
   */
  #route(application: string): void {
    const { store, core, driver } = this.#options;
    const rollout = store.rollout(application)?.value;
    const isRemoving = store.record(application)?.isRemoving;
    driver.input((nowMs) => core.serve(nowMs, application, rollout && { ...rollout, isRemoving }));
    const hadRules = this.#ruled.delete(application);
    const { revisions, isIncomplete } = store.rulesOf(application);
    if (isIncomplete || revisions.some(({ length }) => length > 0)) this.#ruled.add(application);
    if (hadRules || this.#ruled.has(application)) {
      driver.input((nowMs) => core.rulesChanged(nowMs, application));
    }
  }

  #wake(application: string): void {
    const { controller, replicaBackups } = this.#options;
    controller.wake(application);
    replicaBackups.adjust(application);
    adjustExits(application, this.#options);
    for (const listener of this.#listeners) listener(application);
    for (const resolve of this.#waiting.get(application) ?? []) resolve();
    this.#waiting.delete(application);
  }
}
