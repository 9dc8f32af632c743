import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { failoverOf } from "../../spec/failover.ts";
import type { Register } from "../volumes/core/register.ts";
import { noMajority, type Registers } from "../volumes/registers.ts";
import type { Restore, Restores } from "../volumes/restores.ts";
import { isOfGroup, type ServiceGroups } from "../../spec/service_groups.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { Restorer } from "./restorer.ts";

export interface LostVolumesOptions {
  nodeId: string;
  restorer: Pick<Restorer, "open" | "newestRestorePoint">;
  restores: Pick<Restores, "failOver" | "giveBack">;
  registers: Pick<Registers, "records" | "read">;
  manager: Pick<WorkloadManager, "usersOf">;
  apps: ServiceGroups;
  core: Pick<ClusterCore, "nodes" | "list">;
  view: Pick<ClusterView, "nodeName">;
}

/**
 * Volumes that were restored from backups. Disposing of this object gives them back to the failed node, unless
 * {@linkcode RestoredVolumes.keep} was called or another workload uses them.
 */
export interface RestoredVolumes extends AsyncDisposable {
  keep(): void;
}

/** Restores the volumes of failed nodes from backups. A failed node that returns keeps its own copies under other names. */
export class LostVolumes {
  readonly #options: LostVolumesOptions;

  constructor(options: LostVolumesOptions) {
    this.#options = options;
  }

  /**
   * Restores the volumes of a failed node's workload and of its group on this node, all as of the same time. Throws `not-found` if a
   * volume has no reachable backup, `precondition` if its holder is reachable or has continued the group, and `unavailable` without a
   * majority of its voters.
   */
  async restore(
    request: Pick<VmSpawnRequest, "mounts" | "replica">,
    { lostNodeId, signal = new AbortController().signal }: {
      lostNodeId: string;
      signal?: AbortSignal;
    },
  ): Promise<RestoredVolumes> {
    const { restorer, restores, manager, nodeId } = this.#options;
    const all = await Promise.all(
      [...new Set(this.#namesOf(request))].map((name) => this.#read(name, lostNodeId)),
    );
    // This node has a volume already if another workload shares it, or if an earlier attempt was interrupted.
    const lost = all.filter(({ holder }) => holder !== nodeId);
    if (lost.length === 0) return { keep() {}, [Symbol.asyncDispose]: () => Promise.resolve() };
    lost.push(...await this.#ofGroup(request, lost));
    const requireLost = () => {
      lost.forEach((register) => this.#requireLost(register));
      this.#requireUnused(lost.filter(({ holder, copyId }) => holder !== lostNodeId && copyId !== ""));
    };
    requireLost();
    const unleased = lost.find(({ leaseMs, copyId }) => leaseMs === 0 && copyId !== "");
    if (unleased !== undefined) {
      const reason =
        "its node may still be writing to it, because automatic failover needs three members; if that node is gone, use `node lost`, which gives up the writes since the last backup";
      throw new RuntimeError("precondition", `Cannot restore volume "${unleased.name}": ${reason}`);
    }
    const atMs = await restorer.newestRestorePoint(lost, signal);
    const planned: Restore[] = [];
    for (const register of lost) {
      planned.push({ register, ...await restorer.open(register, { atMs, isExact: true, signal }) });
    }
    await restores.failOver(planned, requireLost);
    const isLive = this.#isLive.bind(this);
    let isKept = false;
    return {
      keep: () => void (isKept = true),
      async [Symbol.asyncDispose]() {
        const isUsed = () =>
          lost.some(({ name }) => manager.usersOf(name).some(({ phase }) => phase !== "stopping"));
        // A holder that has returned has set its copies aside.
        if (!isKept && !isUsed() && !lost.some(({ holder }) => isLive(holder))) {
          await restores.giveBack(lost, isUsed);
        }
      },
    };
  }

  /** Returns the names of a workload's volumes. A replica that has not started yet does not name those that its image declares. */
  #namesOf(request: Pick<VmSpawnRequest, "mounts" | "replica">): string[] {
    const named = requestedVolumes(request);
    if (named.length > 0 || request.replica === undefined) return named;
    return this.#options.registers.records.declaredBy(request.replica.slotId);
  }

  /** Returns the current registers of the other volumes of a replica's group that are on the nodes of `lost`. */
  async #ofGroup(
    { replica }: Pick<VmSpawnRequest, "replica">,
    lost: readonly Register[],
  ): Promise<Register[]> {
    const { apps, registers } = this.#options;
    if (replica === undefined) return [];
    const group = apps.groupOf(replica);
    const others = registers.records.holders().filter(({ id, name, nodeId }) =>
      isOfGroup(name, group) && lost.some(({ holder }) => holder === nodeId) &&
      !lost.some((each) => each.id === id)
    );
    return await Promise.all(others.map(({ name, nodeId }) => this.#read(name, nodeId)));
  }

  /** Returns the current value of the register of a failed node's volume. */
  async #read(name: string, lostNodeId: string): Promise<Register> {
    const { registers } = this.#options;
    const named = registers.records.registers(name).filter(({ holder }) => holder !== "");
    const known = named.length === 1 ? named[0] : named.find(({ holder }) => holder === lostNodeId);
    const outcome = known && await registers.read(known);
    if (outcome === undefined || outcome.value.holder === "") {
      throw new RuntimeError("not-found", `Cannot restore volume "${name}": it was removed or given up`);
    }
    if (!outcome.isCurrent) throw noMajority(outcome.value);
    return outcome.value;
  }

  /** Throws `precondition` if the holder of a volume is live, because its data is newer than any backup. */
  #requireLost({ name, holder }: Register): void {
    if (!this.#isLive(holder)) return;
    const reason = `node "${this.#options.view.nodeName(holder)}" still has it, and is reachable`;
    throw new RuntimeError("precondition", `Cannot restore volume "${name}": ${reason}`);
  }

  /**
   * Throws `precondition` if the holder of one of these volumes has a workload that fails over with it. The restore is left to that
   * workload's rescheduling, which alone respects `restore-after` and waits for a node that was stopped on purpose.
   */
  #requireUnused(registers: readonly Register[]): void {
    const { core, view } = this.#options;
    for (const { name, holder } of registers) {
      const isUsed = core.list().some(({ nodeId, workload }) =>
        nodeId === holder && failoverOf(workload).failsOver &&
        workload.sourceRequest !== undefined && requestedVolumes(workload.sourceRequest).includes(name)
      );
      if (!isUsed) continue;
      const reason = `the services that share it have moved to node "${view.nodeName(holder)}"`;
      throw new RuntimeError("precondition", `Cannot restore volume "${name}": ${reason}`);
    }
  }

  #isLive(nodeId: string): boolean {
    return this.#options.core.nodes().some(({ id, life }) => id === nodeId && life === "live");
  }
}
