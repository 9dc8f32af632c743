import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import { operationText } from "../../../../runtime/lib/wording/progress_text.ts";
import { STATE_REASONS } from "../../../spec/state_reasons.ts";
import type { Workload } from "../../../workloads/workload.ts";
import type { MirrorContext } from "../context.ts";
import type { VolumeMount } from "../volume_mount.ts";

/** Interval between two updates of the progress, in milliseconds. Each update is sent to all nodes. */
const UPDATE_MS = 3_000;

/**
 * Shows in the state of a workload that it cannot start before the copies of a volume are equal, and how far
 * that has come. After a power cut of all nodes, this takes as long as reading the data.
 */
export class MountWaits {
  readonly #context: Pick<MirrorContext, "manager" | "operations">;
  #waiting = new Set<Workload>();
  /** When the next update is due, in monotonic milliseconds. */
  #dueMs = 0;

  constructor(context: Pick<MirrorContext, "manager" | "operations">) {
    this.#context = context;
  }

  /** Updates the workloads of these volumes, if that is due. */
  update(mounts: readonly Pick<VolumeMount, "name" | "filling" | "fetching">[]): void {
    const names = mounts.filter(({ filling, fetching }) => filling ?? fetching).map(({ name }) => name);
    if (names.length === 0 ? this.#waiting.size === 0 : performance.now() < this.#dueMs) return;
    this.#dueMs = names.length === 0 ? 0 : performance.now() + UPDATE_MS;
    const reasons = this.#reasons(names);
    for (const workload of this.#waiting.union(reasons)) workload.setVolumeWait(reasons.get(workload));
    this.#waiting = new Set(reasons.keys());
  }

  /** Returns the reason of each waiting workload, which is about its volume with the most work left. */
  #reasons(names: readonly string[]): Map<Workload, string> {
    const { manager, operations } = this.#context;
    const passes = operations.list()
      .filter(({ volume, kind }) => names.includes(volume) && isOneOf(kind, ["comparison", "catch-up"]))
      .sort((a, b) => (a.totalBytes - a.doneBytes) - (b.totalBytes - b.doneBytes));
    return new Map(passes.flatMap((pass) => {
      const reason = `${STATE_REASONS["awaits-copies"]} volume "${pass.volume}" are equal: ${
        operationText(pass)
      }`;
      return manager.usersOf(pass.volume).map((workload) => [workload, reason] as const);
    }));
  }
}
