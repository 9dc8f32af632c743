import type { WorkloadActivity } from "../../proxy/mod.ts";
import type { Allocation } from "../admission.ts";
import type { WorkloadRecord } from "../labels.ts";
import type { Phase } from "../reconcile.ts";

/** Activity of a running workload, which determines when it falls asleep. Times are in milliseconds. */
export interface Usage {
  /** Idle time after which the workload sleeps. */
  sleepAfterMs: number;
  /**
   * The workload's open requests and connections, and how long it has been idle. Includes connections that
   * bypass the proxy.
   */
  use: WorkloadActivity;
  /** Number of `exec` and `attach` sessions. */
  sessions: number;
  /**
   * Time since the workload's start or the end of its last `exec` or `attach` session, whichever is later.
   */
  awakeMs: number;
}

/**
 * Returns the remaining idle time until a workload can sleep, in milliseconds; 0 if it can sleep now. Each
 * request, connection or session restarts the idle time.
 */
export function msUntilSleep({ sleepAfterMs, use, sessions, awakeMs }: Usage): number {
  if (use.inUse + sessions > 0) return sleepAfterMs;
  return Math.max(0, sleepAfterMs - Math.min(use.idleMs, awakeMs));
}

/** Adds up the activity of a workload in the proxy and in the kernel. */
export function totalUse(
  [proxied, forwarded]: [WorkloadActivity, WorkloadActivity | undefined],
): WorkloadActivity {
  if (forwarded === undefined) return proxied;
  return { inUse: proxied.inUse + forwarded.inUse, idleMs: Math.min(proxied.idleMs, forwarded.idleMs) };
}

/**
 * Memory that stays allocated to a sleeping workload, in bytes. It covers the container process that is
 * created in advance, and is started when the workload wakes.
 */
export const SLEEPING_BYTES = 8 * 1_048_576;

/**
 * Returns the resources to allocate to a workload. A sleeping workload needs no CPU and little memory, also while it is being
 * moved. A stopped one keeps only its names, ports and volumes.
 */
export function allocationOf(
  { phase, record: { isAsleep }, spec }: {
    phase: Phase;
    record: Pick<WorkloadRecord, "isAsleep">;
    spec: Allocation;
  },
): Allocation {
  if (phase === "stopped") return { ...spec, runtime: undefined, reservedMilliCpus: 0, memoryBytes: 0 };
  if (phase !== "sleeping" && !(phase === "backing-off" && isAsleep)) return spec;
  return {
    ...spec,
    runtime: undefined,
    reservedMilliCpus: 0,
    memoryBytes: Math.min(spec.memoryBytes, SLEEPING_BYTES),
  };
}

/**
 * Texts that tell the user whether a workload kept its memory when it last slept. They are stored in
 * {@linkcode WorkloadRecord.lastSleep}.
 */
export const lastSleep = {
  suspended: "suspended with its memory",
  resumed: "resumed with its memory",
  stopped: (reason: string) => `stopped without its memory, because ${reason}`,
  lost: (reason: string) => `lost its memory, because ${reason}`,
};
