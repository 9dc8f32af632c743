/** Starts the replicas of lost nodes in the order of `depends_on`, with the time limits of a failover. */

import { sleep } from "../../../runtime/lib/async.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { type DependencyWait, dependencyWait } from "../../cluster/core/liveness/dependency_wait.ts";
import type { RequestRecords } from "../../cluster/state/request_records.ts";
import type { WorkloadInfo } from "../check/core/snapshot.ts";

/** How often a replica checks its dependencies, in milliseconds. */
const POLL_MS = 250;

type Starting = Pick<WorkloadInfo, "request">;

export interface StartOrderOptions {
  core: Pick<ClusterCore, "replicas">;
  requestRecords: Pick<RequestRecords, "dependenciesOf">;
}

/** The workloads that one run of `node lost` has yet to start. */
export class StartOrder {
  readonly #pending: Set<Starting>;
  readonly #options: StartOrderOptions;

  constructor(workloads: readonly Starting[], options: StartOrderOptions) {
    this.#pending = new Set(workloads);
    this.#options = options;
  }

  /**
   * Returns the number of a workload's direct and indirect dependencies. Sorting by this number gives a valid
   * start order, because each dependency has a lower count.
   */
  rankOf({ request: { replica } }: Starting): number {
    return replica === undefined ? 0 : this.#options.requestRecords.dependenciesOf(replica).length;
  }

  /** Resolves once a workload may start. Calls `onWait` once if it has to wait. */
  async awaitDependencies(
    workload: Starting,
    { onWait, signal }: { onWait: (wait: DependencyWait) => void; signal: AbortSignal },
  ): Promise<void> {
    const startMs = performance.now();
    let wait = this.#waitOf(workload);
    if (wait !== undefined) onWait(wait);
    while (wait !== undefined && performance.now() - startMs < wait.limitMs) {
      await sleep(POLL_MS, signal);
      wait = this.#waitOf(workload);
    }
  }

  /**
   * Records that a workload has started or will not start, so that it no longer counts as about to start for
   * the workloads that depend on it.
   */
  finish(workload: Starting): void {
    this.#pending.delete(workload);
  }

  #waitOf({ request: { replica } }: Starting): DependencyWait | undefined {
    if (replica === undefined) return undefined;
    const { core, requestRecords } = this.#options;
    const pending = [...this.#pending].flatMap(({ request: { replica: other } }) =>
      other?.application === replica.application ? { service: other.service } : []
    );
    const live = core.replicas(replica.application).filter(({ isLive }) => isLive)
      .map(({ workload }) => ({ service: workload.sourceRequest!.replica!.service, state: workload }));
    return dependencyWait(requestRecords.dependenciesOf(replica), [...pending, ...live]);
  }
}
