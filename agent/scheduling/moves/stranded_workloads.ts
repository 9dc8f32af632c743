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
import { nextRecoveryStep, type RecoveryStep, type StrandedState, TAKE_BACK_MS } from "./core/stranded.ts";

/** Interval of the search for stranded workloads, milliseconds. */
const POLL_MS = 1_000;
/** Timeout of a start on another node, milliseconds. */
const START_MS = 600_000;

export interface StrandedWorkloadsOptions {
  nodeId: string;
  core: Pick<ClusterCore, "list" | "find" | "unreachable" | "isStopped" | "root">;
  states: Pick<StateFetcher, "refresh">;
  manager: Pick<WorkloadManager, "list" | "find" | "stop" | "renewHold">;
  takeovers: Pick<Takeovers, "heldElsewhere" | "takeBack" | "areMirrored" | "readRegisters">;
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
  /** The targets that have failed during the moves of workloads, with the monotonic time of that in milliseconds. */
  readonly #failures = new WeakMap<Workload, { nodeId: string; atMs: number }>();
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
    const { manager, apps, log } = this.#options;
    const { signal } = this.#closing;
    while (await nextTick(POLL_MS, signal)) {
      this.#endAbandonedHolds();
      const groups = Map.groupBy(
        manager.list().filter((each) => this.#isStranded(each)),
        ({ id, record }) => groupKey(id, record.request.replica, apps),
      );
      for (const [key, { step }] of this.#cases) if (!groups.has(key) && !step) this.#cases.delete(key);
      for (const [key, members] of groups) {
        const known = this.#cases.get(key) ?? { sinceMs: performance.now() };
        this.#cases.set(key, known);
        known.step ??= this.#rescueGroup(members, known).catch((error) => {
          const reason = reasonOf(error);
          if (reason === known.reason || signal.aborted) return;
          known.reason = reason;
          log.warn("cannot start a workload after its interrupted move, will retry", {
            id: members[0].id,
            reason,
          });
        }).finally(() => known.step = undefined);
      }
    }
  }

  /**
   * Ends the holds for targets that have become unreachable, or whose agent has restarted and so forgotten the move. That is safe at any
   * time for mirrored volumes, because their registers admit one writer. With plain ones, only the lease keeps two instances apart.
   */
  #endAbandonedHolds(): void {
    const { core, manager, takeovers, log } = this.#options;
    const held = manager.list().flatMap((workload) => workload.hold ? { workload, ...workload.hold } : []);
    for (const { workload, leaderId, nodeId, generation, incarnation, volumes } of held) {
      const isAttended = !this.#isUnreachable(nodeId) && core.root(nodeId)?.incarnation === incarnation;
      if (incarnation === undefined || isAttended || !takeovers.areMirrored(volumes)) continue;
      log.warn("the target of a move has failed", { id: workload.id, nodeId });
      this.#failures.set(workload, { nodeId, atMs: performance.now() });
      manager.renewHold(leaderId, { nodeId, generation, leaseMs: 0 });
    }
  }

  #isUnreachable(nodeId: string): boolean {
    return this.#options.core.unreachable([nodeId]).length > 0;
  }

  #isStranded(workload: Workload): boolean {
    const { manager, core, takeovers } = this.#options;
    const { id, hold, record } = workload;
    return awaitsSuccessor(workload) && hold === undefined && manager.find(id) === workload &&
      !core.isStopped(id) && takeovers.heldElsewhere(record.request).length > 0;
  }

  /** The oldest workload of a group goes first, because the others may depend on it. */
  async #rescueGroup(members: readonly Workload[], known: { sinceMs: number }): Promise<void> {
    for (const workload of members) {
      if (!this.#isStranded(workload) || await this.#rescue(workload, known) !== "remove") return;
    }
  }

  /** Takes the next step for a workload, and returns it. */
  async #rescue(workload: Workload, known: { sinceMs: number }): Promise<RecoveryStep> {
    const { nodeId, manager, takeovers, placer, local, log } = this.#options;
    const { id, record: { request, generation, createdAtMs, restarts } } = workload;
    let volumes = takeovers.heldElsewhere(request);
    const [{ holder, holderName }] = volumes;
    const state = await this.#stateOf(holder, workload);
    if (state === "failed") {
      // It may have failed before it announced its latest change, or in the middle of a joint step.
      await takeovers.readRegisters(request);
      volumes = takeovers.heldElsewhere(request);
      if (volumes.some((value) => value.holder !== holder)) return "wait";
    }
    if (!this.#isStranded(workload)) return "wait";
    const { successor, group } = this.#progressOn(holder, workload);
    if (state === "answers" && successor === "starting") known.sinceMs = performance.now();
    const step = nextRecoveryStep({
      holder: state,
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
        return step;
      case "remove":
        await manager.stop(id, { replaced: `its volumes are on node "${holderName}" now` });
        return step;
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
    return step;
  }

  async #stateOf(primary: string, workload: Workload): Promise<StrandedState["holder"]> {
    const failure = this.#failures.get(workload);
    const hasJustFailed = failure?.nodeId === primary && performance.now() - failure.atMs < TAKE_BACK_MS;
    if (hasJustFailed && this.#isUnreachable(primary)) return "failed";
    if (await this.#options.states.refresh(primary)) return "answers";
    return this.#isUnreachable(primary) ? "down" : "silent";
  }

  /** Returns the states of the holder's instance of a workload, and of the other users of its volumes there. */
  #progressOn(primary: string, { id, record }: Workload): Pick<StrandedState, "successor" | "group"> {
    const { core, apps } = this.#options;
    const key = groupKey(id, record.request.replica, apps);
    const found = core.find(id);
    const there = (instances: readonly ListedInstance[]) =>
      instances.filter(({ nodeId }) => nodeId === primary).map(({ workload }) => workload).filter((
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
