/**
 * Stops the workloads of suspended scopes in place, and starts them again when the suspension is lifted. Each node
 * does that for its own workloads, so a node that was away follows once it has the records.
 */

import { isOneOf } from "../../runtime/lib/one_of.ts";
import { bareReason } from "../../runtime/lib/errors.ts";
import { pendingDependency } from "./boot_order.ts";
import type { WorkloadContext } from "./context.ts";
import type { Expiry } from "./expiry.ts";
import { restartWorkload, stopInPlace } from "./interruptions.ts";
import type { Supervisor } from "./supervisor.ts";
import type { Workload } from "./workload.ts";

/** Maximum time between the stop signal and SIGKILL, in milliseconds. A tenant chooses its own grace period. */
const MAX_GRACE_MS = 30_000;

export class ScopeSuspension {
  readonly #context: WorkloadContext;
  readonly #parts: { supervisor: Pick<Supervisor, "fail">; expiry: Pick<Expiry, "beginAnew"> };
  /** The workloads whose stop or start is in progress. */
  readonly #changing = new Set<Workload>();

  constructor(context: WorkloadContext, parts: { supervisor: Supervisor; expiry: Expiry }) {
    this.#context = context;
    this.#parts = parts;
  }

  /** Begins the stops and starts that are due. Returns whether any workload is not yet as it should be. */
  apply(): boolean {
    const context = this.#context;
    const pending = [...context.workloads.values()].flatMap((workload) => {
      const { phase, record } = workload;
      if (context.options.policies.suspendedScope(record.request) === undefined) {
        return phase === "stopped" && record.isSuspended ? { workload, change: this.#start } : [];
      }
      return isOneOf(phase, ["starting", "running", "sleeping", "backing-off"])
        ? { workload, change: this.#stop }
        : [];
    });
    for (const { workload, change } of pending) {
      if (this.#changing.has(workload)) continue;
      this.#changing.add(workload);
      context.background(
        "cannot apply the suspension of a scope yet",
        workload.id,
        () => change(workload).finally(() => this.#changing.delete(workload)),
      );
    }
    return pending.length > 0;
  }

  readonly #stop = (workload: Workload): Promise<void> => {
    const { id, spec } = workload;
    const graceMs = Math.min(spec.stopGraceMs, MAX_GRACE_MS);
    return spec.job === undefined
      ? stopInPlace(this.#context, workload, { graceMs, isSuspension: true })
      : this.#parts.supervisor.fail(id, { reason: "its scope was suspended", graceMs });
  };

  readonly #start = async (workload: Workload): Promise<void> => {
    const { workloads, options: { later } } = this.#context;
    const { replica } = workload.spec;
    const dependencies = (replica && later.apps?.dependenciesOf(replica)) ?? [];
    const others = Array.from(workloads.values(), ({ spec, phase, health, isBooting, record }) => ({
      spec,
      phase,
      health,
      isBooting: isBooting || record.isSuspended === true,
    }));
    if (pendingDependency(workload, { dependencies, workloads: others }) !== undefined) return;
    await this.#parts.expiry.beginAnew(workload);
    try {
      await restartWorkload(this.#context, workload);
    } catch (error) {
      const reason = `it cannot start yet: ${bareReason(error)}`;
      if (workload.phase !== "stopped" || workload.reason === reason) return;
      workload.enter("stopped", reason);
    }
  };
}
