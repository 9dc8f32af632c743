import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { nextTick } from "../../../runtime/lib/ticks.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { hasEnded } from "../../cluster/state/core/instances.ts";
import type { ListedInstance } from "../../cluster/state/core/reads.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { groupKey, type ServiceGroups } from "../../spec/service_groups.ts";
import type { Takeovers } from "../../storage/mirrors/takeovers.ts";
import { isInSyncOn } from "../../storage/volumes/core/mirroring.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { awaitsSuccessor } from "../../workloads/transfer/hold.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { LocalNode } from "../placement/local_node.ts";
import type { Placer } from "../placement/placer.ts";
import { nextRescue, type Stranding } from "./core/stranded.ts";

/** Interval of the search for stranded workloads, milliseconds. */
const POLL_MS = 1_000;
/** Timeout of a start on another node, milliseconds. */
const START_MS = 600_000;

export interface StrandedWorkloadsOptions {
  nodeId: string;
  core: Pick<ClusterCore, "list" | "find" | "unreachable" | "isStopped">;
  states: Pick<StateFetcher, "refresh">;
  manager: Pick<WorkloadManager, "list" | "find" | "stop">;
  takeovers: Pick<Takeovers, "heldElsewhere" | "takeBack">;
  placer: Pick<Placer, "place" | "putBack">;
  local: Pick<LocalNode, "isClosed">;
  apps: ServiceGroups;
  log: Log;
}

/** Reunites this node's workloads with their mirrored volumes after interrupted moves: the driver of `core/stranded.ts`. */
export class StrandedWorkloads implements AsyncDisposable {
  readonly #options: StrandedWorkloadsOptions;
  readonly #closing = new AbortController();
  /** By group: the monotonic time since which it is stranded in milliseconds, the step in progress, and the latest failure. */
  readonly #cases = new Map<string, { sinceMs: number; step?: Promise<void>; reason?: string }>();
  #running: Promise<void> | undefined;

  constructor(options: StrandedWorkloadsOptions) {
    this.#options = options;
  }

  start(): void {
    this.#running = this.#run();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#running;
    await Promise.all(this.#cases.values().map(({ step }) => step));
  }

  async #run(): Promise<void> {
    const { manager, apps, log } = this.#options, { signal } = this.#closing;
    while (await nextTick(POLL_MS, signal)) {
      const groups = Map.groupBy(
        manager.list().filter((each) => this.#isStranded(each)),
        ({ id, record }) => groupKey(id, record.request.replica, apps),
      );
      for (const [key, { step }] of this.#cases) if (!groups.has(key) && !step) this.#cases.delete(key);
      // The oldest workload of a group goes first, because the others may depend on it.
      for (const [key, [first]] of groups) {
        const known = this.#cases.get(key) ?? { sinceMs: performance.now() };
        this.#cases.set(key, known);
        known.step ??= this.#rescue(first, known).catch((error) => {
          const reason = reasonOf(error);
          if (reason === known.reason || signal.aborted) return;
          known.reason = reason;
          log.warn("cannot start a workload after its interrupted move yet", { id: first.id, reason });
        }).finally(() => known.step = undefined);
      }
    }
  }

  #isStranded(workload: Workload): boolean {
    const { manager, core, takeovers } = this.#options, { id, hold, record } = workload;
    return awaitsSuccessor(workload) && hold === undefined && manager.find(id) === workload &&
      !core.isStopped(id) && takeovers.heldElsewhere(record.request).length > 0;
  }

  async #rescue(workload: Workload, known: { sinceMs: number }): Promise<void> {
    const { nodeId, core, states, manager, takeovers, placer, local, log } = this.#options;
    const { id, record: { request, generation, createdAtMs, restarts } } = workload;
    const volumes = takeovers.heldElsewhere(request), [{ holder, holderName }] = volumes;
    const answers = await states.refresh(holder);
    if (!this.#isStranded(workload)) return;
    const { successor, group } = this.#progressOn(holder, workload);
    if (answers && successor === "starting") known.sinceMs = performance.now();
    const step = nextRescue({
      holder: answers ? "answers" : core.unreachable([holder]).length > 0 ? "down" : "silent",
      successor,
      group,
      canTakeBack: !local.isClosed && volumes.every((value) => isInSyncOn(value, nodeId)),
      strandedMs: performance.now() - known.sinceMs,
    });
    using scope = new AbortScope([this.#closing.signal], { timeoutMs: START_MS });
    const start = { id, generation: generation + 1, createdAtMs, restarts, signal: scope.signal };
    // The request may be bound to this node.
    const unbound = { ...request, node: "" };
    switch (step) {
      case "wait":
        return;
      case "remove":
        return await manager.stop(id, { replaced: `its volumes are on node "${holderName}" now` });
      case "start-on-holder":
        await placer.putBack(unbound, { ...start, to: holder });
        break;
      case "take-back":
        // If this fails, the holder gets further attempts.
        known.sinceMs = performance.now();
        await takeovers.takeBack(volumes);
        break;
      case "fail-over":
        await placer.place(unbound, { ...start, exclude: new Set([nodeId, holder]), lostNodeId: holder });
    }
    log.info("a workload starts after its interrupted move", { id, step });
  }

  /** Returns the states of the holder's instance of a workload, and of the other users of its volumes there. */
  #progressOn(holder: string, { id, record }: Workload): Pick<Stranding, "successor" | "group"> {
    const { core, apps } = this.#options;
    const key = groupKey(id, record.request.replica, apps), found = core.find(id);
    const there = (instances: readonly ListedInstance[]) =>
      instances.filter(({ nodeId }) => nodeId === holder).map(({ workload }) => workload).filter((
        { status },
      ) => status !== "stopping");
    const own = there(found.kind === "found" ? found.instances : []).find(({ generation }) =>
      generation > record.generation
    );
    const names = requestedVolumes(record.request);
    // Any workload can mount the volumes there meanwhile, and would be removed if they were taken back.
    const sharesVolumes = ({ id, sourceRequest }: WorkloadState) =>
      groupKey(id, sourceRequest?.replica, apps) === key ||
      requestedVolumes(sourceRequest ?? { mounts: [] }).some((name) => names.includes(name));
    const others = there(core.list()).filter((each) =>
      each.id !== id && !hasEnded(each) && sharesVolumes(each)
    );
    const isStarting = others.some(({ status, health }) =>
      status === "starting" || (status === "running" && health === "starting")
    );
    return {
      successor: own === undefined ? "none" : own.status === "starting" ? "starting" : "started",
      group: others.length === 0 ? "none" : isStarting ? "starting" : "started",
    };
  }
}
