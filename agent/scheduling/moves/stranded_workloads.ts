import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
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

/**
 * How often to look for workloads that an interrupted move has separated from their volumes, in milliseconds.
 */
const POLL_MS = 1_000;
/**
 * Timeout for starting a workload on another node after an interrupted move has left it stopped, in
 * milliseconds.
 */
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

/**
 * Recovers this node's stranded workloads: those that were stopped for a move that was interrupted after
 * their mirrored volumes had gone to the other node. It performs the steps that `core/stranded.ts` chooses.
 */
export class StrandedWorkloads implements AsyncDisposable {
  readonly #options: StrandedWorkloadsOptions;
  readonly #closing = new AbortController();
  /**
   * The recovery state of each group of workloads whose move was interrupted: since when it has been stranded
   * (in monotonic milliseconds), the step in progress, and the latest error.
   */
  readonly #cases = new Map<string, { sinceMs: number; step?: Promise<void>; reason?: string }>();
  /**
   * For each workload whose move's target node has failed: that node's id, and the time of the failure in
   * monotonic milliseconds.
   */
  readonly #failures = new WeakMap<Workload, { nodeId: string; atMs: number }>();

  constructor(options: StrandedWorkloadsOptions) {
    this.#options = options;
  }

  start(): void {
    repeat(() => this.#review(), { everyMs: POLL_MS, signal: this.#closing.signal });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await Promise.all(this.#cases.values().map(({ step }) => step));
  }

  #review(): void {
    const { manager, apps, log } = this.#options;
    const { signal } = this.#closing;
    this.#endAbandonedHolds();
    const groups = Map.groupBy(
      manager.list().filter((each) => this.#isStranded(each)),
      ({ id, record }) => groupKey(id, record.request.replica, apps),
    );
    for (const [key, { step }] of this.#cases) if (!groups.has(key) && !step) this.#cases.delete(key);
    for (const [key, members] of groups) {
      const known = this.#cases.getOrInsert(key, { sinceMs: performance.now() });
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

  /**
   * Releases workloads that are kept stopped for a move, if the move's target node has become unreachable, or
   * its agent has restarted and forgotten the move.
   *
   * This is safe only for workloads with mirrored volumes, which never admit two writers. A workload with
   * plain volumes must stay stopped until the move's lease expires, because nothing else keeps it from
   * running on both nodes.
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

  /**
   * Takes the next recovery steps for a group of workloads whose move was interrupted. The oldest workload
   * goes first, because the others may depend on it.
   */
  async #rescueGroup(members: readonly Workload[], known: { sinceMs: number }): Promise<void> {
    for (const workload of members) {
      if (!this.#isStranded(workload) || await this.#rescue(workload, known) !== "remove") return;
    }
  }

  /** Takes the next recovery step for a workload whose move was interrupted, and returns that step. */
  async #rescue(workload: Workload, known: { sinceMs: number }): Promise<RecoveryStep> {
    const { nodeId, manager, takeovers, placer, local, log } = this.#options;
    const { id, record: { request, generation, createdAtMs, restarts } } = workload;
    let volumes = takeovers.heldElsewhere(request);
    const [{ holder, holderName }] = volumes;
    const state = await this.#stateOf(holder, workload);
    if (state === "failed") {
      // Ask the voting nodes for the volumes' current state. The new primary may have failed before it
      // published its latest change of that state, or in the middle of a transaction.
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
    // Clear the request's `node` field, which could otherwise keep the workload from starting on another
    // node.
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
        // Reset the timer that measures how long the workload has been separated from its volumes. If this
        // node then fails to take the volumes back, the node that has them gets another chance to start the
        // workload.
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

  /**
   * Returns how far the volumes' new primary has got with starting a moved workload (`successor`), and the
   * other workloads that use its volumes (`group`).
   */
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
    // Find every workload on the volumes' new primary that mounts them, not only those that moved together
    // with this one. Taking the volumes back would remove all of these workloads.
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
