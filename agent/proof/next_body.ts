import type { ContainerMetrics } from "../../runtime/engine.ts";
import { type ProofBody, type ProofKind, ZERO_HASH } from "./body.ts";

/** Constant properties of a run. A run lasts from a start of the workload to its exit. */
export interface RunInfo {
  workload: string;
  node: string;
  generation: number;
  startedAtMs: number;
  /** Time for which the process existed before the run began, milliseconds. */
  waitedMs?: number;
  restarts: number;
  image: string;
  imageDigest: string;
  specHash: string;
  hypervisorType: string;
  milliCpus: number;
  memoryLimitBytes: number;
  /**
   * Pid of the container's init process. Measurements of another process are ignored, because they belong to another run. 0 if the
   * pid is unknown; all measurements are then accepted.
   */
  pid: number;
}

/** Event and measured values that a proof records. */
export interface Moment {
  kind: ProofKind;
  /** Wall-clock time, milliseconds since the epoch; may jump backwards. */
  nowMs: number;
  /** Monotonic time since the workload's previous proof, milliseconds; absent if this agent process has not written one yet. */
  sinceLastMs?: number;
  /** End of the run, milliseconds since the epoch, if known. */
  endedAtMs?: number;
  exitCode?: number;
  metrics?: ContainerMetrics;
}

/** The newest proof in a log, to which the next one is chained. */
export interface ProofTail {
  body: ProofBody;
  hash: string;
}

/**
 * Returns the content of the proof that follows `tail`. Cumulative values never decrease, even if the clock was set back or
 * the last values of a run are missing.
 */
export function nextBody(facts: RunInfo, moment: Moment, tail?: ProofTail): ProofBody {
  const { kind, nowMs, exitCode } = moment;
  const previous = tail?.body;
  // After a stop the workload may have come back from another node with another image.
  const spawned = previous?.kind === "stop" ? undefined : previous;
  const before = previous?.generation === facts.generation ? previous : undefined;
  const metrics = moment.metrics?.pid === facts.pid || facts.pid === 0 ? moment.metrics : undefined;
  const grown = (field: GrowingField, value: number | undefined) =>
    Math.max(before?.[field] ?? 0, value ?? 0);
  const memoryBytes = metrics?.memoryBytes ?? 0;
  const code = exitCode ?? metrics?.exitCode;
  const isEnd = kind === "exit" || kind === "stop" || kind === "gone";
  return {
    v: 1,
    kind,
    workload: facts.workload,
    node: facts.node,
    generation: Math.max(previous?.generation ?? 0, facts.generation),
    seq: (previous?.seq ?? 0) + 1,
    prev: tail?.hash ?? ZERO_HASH,
    at_ms: Math.max(previous?.at_ms ?? 0, nowMs),
    started_at_ms: before?.started_at_ms ?? facts.startedAtMs,
    wall_ms: wallMs(facts, moment, { before, ageMs: metrics?.ageMs }),
    cpu_us: grown("cpu_us", metrics?.cpuUs),
    cpu_user_us: grown("cpu_user_us", metrics?.cpuUserUs),
    cpu_kernel_us: grown("cpu_kernel_us", metrics?.cpuKernelUs),
    memory_bytes: memoryBytes,
    memory_peak_bytes: Math.max(grown("memory_peak_bytes", metrics?.memoryPeakBytes), memoryBytes),
    io_read_bytes: grown("io_read_bytes", metrics?.ioReadBytes),
    io_write_bytes: grown("io_write_bytes", metrics?.ioWriteBytes),
    pids: metrics?.pids ?? 0,
    oom_kills: grown("oom_kills", metrics?.oomKills),
    restarts: Math.max(previous?.restarts ?? 0, facts.restarts),
    ...(isEnd && code !== undefined && { exit_code: code }),
    // Copied from the previous proof, because a newer agent version may interpret the container's labels differently.
    image: spawned?.image ?? facts.image,
    image_digest: spawned?.image_digest ?? facts.imageDigest,
    spec_hash: spawned?.spec_hash ?? facts.specHash,
    hypervisor_type: spawned?.hypervisor_type ?? facts.hypervisorType,
    milli_cpus: spawned?.milli_cpus ?? facts.milliCpus,
    memory_limit_bytes: spawned?.memory_limit_bytes ?? facts.memoryLimitBytes,
    measured: metrics === undefined ? "none" : metrics.isLast ? "last" : "live",
  };
}

type GrowingField =
  | "cpu_us"
  | "cpu_user_us"
  | "cpu_kernel_us"
  | "memory_peak_bytes"
  | "io_read_bytes"
  | "io_write_bytes"
  | "oom_kills";

/**
 * Returns the duration of a run, milliseconds. While the process runs, this is its age according to the kernel, without the
 * wait for its start. Afterwards it is calculated from the duration in the previous proof.
 */
function wallMs(
  facts: RunInfo,
  moment: Moment,
  known: { before: ProofBody | undefined; ageMs: number | undefined },
): number {
  const { before, ageMs } = known;
  const { kind, nowMs, sinceLastMs, endedAtMs } = moment;
  if (ageMs !== undefined) return Math.max(before?.wall_ms ?? 0, ageMs - (facts.waitedMs ?? 0));
  if (kind === "gone") return before?.wall_ms ?? 0;
  // The run has ended; the backoff before the restart does not count.
  if (before?.kind === "exit") return before.wall_ms;
  if (before !== undefined && sinceLastMs !== undefined) {
    return before.wall_ms + Math.max(0, Math.round(sinceLastMs));
  }
  const fromMs = before?.at_ms ?? facts.startedAtMs;
  return (before?.wall_ms ?? 0) + Math.max(0, (endedAtMs ?? nowMs) - fromMs);
}
