import type { RuntimeProcesses } from "../../../runtime/container/runtime_processes.ts";
import { type Condition, conditionText } from "../../cluster/core/liveness/conditions.ts";
import { decideFailover } from "../../spec/failover.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { groupKey, type ServiceGroups } from "../../spec/service_groups.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";

/**
 * How long a replaced workload may finish its requests before it is killed directly, bypassing the container
 * runtime, in milliseconds.
 */
const KILL_AFTER_MS = 10_000;
const OUTDATED = "its node's copy of a volume may lack the latest writes, and is being compared";

export interface UnservedWorkloadsOptions {
  manager: Pick<WorkloadManager, "list" | "isMirrored">;
  processes: Pick<RuntimeProcesses, "hasEnded" | "kill">;
  apps: ServiceGroups;
}

/** The faults that prevent a node from serving workloads. */
export interface Faults {
  conditions: readonly Condition[];
  /** Names of the mirrored volumes that the node cannot serve. */
  failedVolumes: readonly string[];
  /** Names of the volumes that the node must compare with a mirror before it can serve them. */
  outdatedVolumes: readonly string[];
}

/**
 * Marks workloads as evicted while this node's faults prevent them from serving, and clears the mark when the
 * faults end. The mark only changes the node's gossiped state, so it needs neither the disk nor the container
 * runtime. A workload is stopped only after another node has taken it over.
 */
export class UnservedWorkloads {
  readonly #options: UnservedWorkloadsOptions;
  /** Monotonic times at which workloads that cannot be stopped are killed, milliseconds. */
  readonly #killAtMs = new WeakMap<Workload, number>();
  #hasEvicted = false;

  constructor(options: UnservedWorkloadsOptions) {
    this.#options = options;
  }

  /**
   * Decides which workloads this node must evict because of its faults, and updates their {@linkcode
   * Workload.givenUp}. Call it about once a second.
   */
  async review(faults: Faults): Promise<void> {
    const { manager, apps } = this.#options;
    // Do not evict workloads because of a network fault. Other nodes already treat a node with a bad link as
    // failed.
    const conditions = faults.conditions.filter((each) => each !== "network");
    const count = conditions.length + faults.failedVolumes.length + faults.outdatedVolumes.length;
    if (count === 0 && !this.#hasEvicted) return;
    const workloads = manager.list();
    const staying = workloads.filter(({ phase }) => phase !== "stopping");
    const keyOf = ({ id, record }: Workload) => groupKey(id, record.request.replica, apps);
    for (const group of Map.groupBy(staying, keyOf).values()) {
      await this.#reviewGroup(group, { ...faults, conditions });
    }
    for (const each of workloads) if (each.phase === "stopping") await this.#enforceStop(each, conditions);
    this.#hasEvicted = workloads.some(({ givenUp }) => givenUp !== undefined);
  }

  /**
   * Marks a group of workloads as evicted if the node's faults keep them from serving, and clears that mark
   * otherwise. They share volumes, so they can only be evicted together.
   */
  async #reviewGroup(group: readonly Workload[], faults: Faults): Promise<void> {
    const { processes } = this.#options;
    const { conditions } = faults;
    const ended = new Set<Workload>();
    for (const each of conditions.length > 0 ? group : []) {
      if (each.phase === "running" && await processes.hasEnded(each.id)) ended.add(each);
    }
    const movable = group.filter((each) => this.#canLeave(each));
    const isOutdated = movable.some((each) => usesAny(each, faults.outdatedVolumes));
    const leaves = isOutdated || movable.some((each) => ended.has(each) || isAffected(each, faults));
    const reason = isOutdated ? OUTDATED : reasonFor(conditions.length > 0 ? conditions : ["disk"]);
    for (const each of group.filter(({ phase }) => phase !== "stopping")) {
      const hasEnded = ended.has(each);
      each.setEvicted(hasEnded || (leaves && movable.includes(each)) ? { reason, hasEnded } : undefined);
    }
  }

  #canLeave(workload: Workload): boolean {
    const facts = { isMirrored: this.#options.manager.isMirrored(workload), status: workload.phase };
    return decideFailover(workload.record.request, facts).failsOver;
  }

  /**
   * Kills the processes of a stopping workload after a grace period if the node is faulty. A normal stop
   * needs the disk and the container runtime, so the container itself is removed later.
   */
  async #enforceStop(workload: Workload, conditions: readonly Condition[]): Promise<void> {
    const { givenUp, spec } = workload;
    if (givenUp === undefined ? conditions.length === 0 : givenUp.hasEnded) return;
    const graceMs = givenUp === undefined ? Math.max(KILL_AFTER_MS, spec.stopGraceMs) : KILL_AFTER_MS;
    if (performance.now() < this.#killAtMs.getOrInsert(workload, performance.now() + graceMs)) return;
    await this.#options.processes.kill(workload.id);
    workload.setEvicted({ reason: givenUp?.reason ?? reasonFor(conditions), hasEnded: true });
  }
}

/** Returns whether the faults prevent a workload from serving, even if its process still exists. */
function isAffected(
  { phase, spec, health, record }: Workload,
  { conditions, failedVolumes }: Faults,
): boolean {
  const volumes = volumeNames(spec.mounts);
  if (volumes.some((name) => failedVolumes.includes(name))) return true;
  // A healthy workload with a read-only root file system writes nothing to the node's data disk, so a failure
  // of that disk does not affect it. A workload with volumes is judged by the state of its volumes instead,
  // which may be on another disk.
  const needsNoDisk = spec.security?.isReadOnly && health?.status === "healthy";
  if (conditions.includes("disk") && volumes.length === 0 && !needsNoDisk) return true;
  const needsStart = phase !== "running" || (health?.status === "unhealthy" && spec.health.restarts);
  // Exclude a workload that is being moved here: until the move ends, the source node decides where it runs.
  return conditions.length > 0 && needsStart && record.takenFrom === undefined;
}

function usesAny({ spec }: Workload, volumes: readonly string[]): boolean {
  return volumeNames(spec.mounts).some((name) => volumes.includes(name));
}

function reasonFor(conditions: readonly Condition[]): string {
  return `its node cannot serve: ${conditionText(conditions)}`;
}
