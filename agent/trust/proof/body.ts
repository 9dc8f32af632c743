import type { ContainerMetrics } from "../../../runtime/engine.ts";
import { type CanonicalValue, isObject } from "../../../runtime/lib/json.ts";
import { VM_RUNTIME } from "../../../runtime/vm/selection.ts";

/** Event that a proof records. */
export type ProofKind = typeof KINDS[number];

const KINDS = [
  /** A run of the workload started. */
  "start",
  /** A periodic measurement of the workload's resource use while it runs. */
  "interval",
  /** The agent restarted and found the workload running. */
  "resume",
  /** A run of the workload ended; the workload may be restarted. */
  "exit",
  /** The workload was stopped. */
  "stop",
  /** The workload disappeared, and its exit was not observed, for example because the agent was down. */
  "gone",
] as const;

/**
 * Content of a proof, a workload's signed report of resource use. It is a flat object of integers and
 * strings. The proof's hash is computed over this object's canonical JSON.
 */
export interface ProofBody {
  /** Format version. */
  readonly v: 1;
  readonly kind: ProofKind;
  readonly workload: string;
  /** Id of the measuring node. */
  readonly node: string;
  /** Generation of the measured workload instance. */
  readonly generation: number;
  /** Sequence number of the proof in this node's proof log of the workload, starting at 1. */
  readonly seq: number;
  /** Hash of the previous proof; all zeros for the first proof. */
  readonly prev: string;
  /** Time of the proof, milliseconds since the epoch; never decreases within a log. */
  readonly at_ms: number;
  /** When this run of the workload started, in milliseconds since the epoch. */
  readonly started_at_ms: number;
  /** Duration of the run in milliseconds, measured with a monotonic clock. */
  readonly wall_ms: number;
  /** Total CPU time of the run across all CPUs, microseconds. */
  readonly cpu_us: number;
  readonly cpu_user_us: number;
  readonly cpu_kernel_us: number;
  readonly memory_bytes: number;
  readonly memory_peak_bytes: number;
  readonly io_read_bytes: number;
  readonly io_write_bytes: number;
  readonly pids: number;
  readonly oom_kills: number;
  readonly restarts: number;
  /** Exit code of the run; present if it has ended and the code is known. */
  readonly exit_code?: number;
  readonly image: string;
  readonly image_digest: string;
  /** SHA-256 of the spawn request in canonical JSON; see `specObject`. */
  readonly spec_hash: string;
  /**
   * The workload's runtime, such as `runc`. For a virtual machine, the value includes the provider and the
   * accelerator, as in `vm/qemu/kvm`.
   */
  readonly hypervisor_type: string;
  /** CPU limit in thousandths of a CPU; 0 if the workload may use all idle CPUs. */
  readonly milli_cpus: number;
  readonly memory_limit_bytes: number;
  /**
   * Where the measured values come from: the running workload (`live`), or the last measurement before the
   * workload exited (`last`). With `none`, there was no measurement.
   */
  readonly measured: "live" | "last" | "none";
}

/**
 * A log entry that replaces the old proofs that were removed when a proof log was compacted. It follows the
 * first proof, which is always kept. The next proof's `prev` is still the hash of the last removed proof, not
 * of the checkpoint.
 */
export interface CheckpointBody {
  readonly v: 1;
  readonly kind: "checkpoint";
  readonly workload: string;
  readonly node: string;
  /** Hash of the log's first proof, which is the entry before this checkpoint. */
  readonly prev: string;
  readonly from_seq: number;
  readonly to_seq: number;
  /** Hash of the last proof that was removed from the log and replaced by this checkpoint. */
  readonly through: string;
  /**
   * Combined hash of the removed proofs (see `foldHash`). A copy of these proofs can be verified against this
   * hash.
   */
  readonly dropped: string;
  readonly at_ms: number;
  /** Absent in a plain checkpoint, which is the only kind that release 0.5.0 accepts. */
  readonly runs?: ReplacedRuns;
}

/** Consecutive generations of a workload, including both ends. */
export type Span = [from: number, to: number];

/** What a checkpoint keeps of the runs before the proof that follows it. See `RunTally`. */
export type ReplacedRuns = {
  /** Totals of the runs that ended before the run of that proof. */
  cpu_us: number;
  wall_ms: number;
  /** The runs that are missing from the totals. */
  lost: Span[];
  /** The workload's stays on the node, up to the generation of that proof. */
  stays: Span[];
};

/** Maximum number of stays in a checkpoint. Beyond it, the oldest stays are merged. */
export const MAX_STAYS = 256;

/** Placeholder for an absent hash, such as `prev` in the first proof. */
export const ZERO_HASH = "0".repeat(64);

const COUNT_FIELDS = [
  "generation",
  "seq",
  "at_ms",
  "started_at_ms",
  "wall_ms",
  "cpu_us",
  "cpu_user_us",
  "cpu_kernel_us",
  "memory_bytes",
  "memory_peak_bytes",
  "io_read_bytes",
  "io_write_bytes",
  "pids",
  "oom_kills",
  "restarts",
  "milli_cpus",
  "memory_limit_bytes",
] as const;
const TEXT_FIELDS = ["workload", "node", "image", "image_digest", "hypervisor_type"] as const;
const HASH_FIELDS = ["prev", "spec_hash"] as const;

const BODY_FIELDS = [...COUNT_FIELDS, ...TEXT_FIELDS, ...HASH_FIELDS, "v", "kind", "measured"].sort().join();
const CHECKPOINT_COUNTS = ["from_seq", "to_seq", "at_ms"] as const;
const CHECKPOINT_FIELDS = [
  ...CHECKPOINT_COUNTS,
  "workload",
  "node",
  "prev",
  "through",
  "dropped",
  "v",
  "kind",
]
  .sort().join();
/** Numeric fields of {@linkcode ProofBody}, for parsing a proof whose values are strings. */
export const NUMBER_FIELDS: ReadonlySet<string> = new Set([...COUNT_FIELDS, "v", "exit_code"]);
/** Maximum length of a text field in a proof, characters. */
export const MAX_TEXT_LENGTH = 512;

const HASH = /^[0-9a-f]{64}$/;
/** Format of text fields: printable ASCII, so that `jq` can output them as canonical JSON (RFC 8785). */
const TEXT = /^[\x20-\x7e]*$/;
const MAX_EXIT_CODE = 0xffff_ffff;

/** Validates the fields of a proof or checkpoint without verifying hashes. Returns the reason if they are invalid. */
export function parseBody(
  value: CanonicalValue,
): { body: ProofBody } | { checkpoint: CheckpointBody } | { reason: string } {
  if (!isObject(value)) return { reason: "it is not an object" };
  const fields = value as Record<string, CanonicalValue>;
  if (fields.v !== 1) return { reason: "it has an unknown version" };
  if (fields.kind === "checkpoint") return parseCheckpoint(fields);
  const { exit_code, ...rest } = fields;
  if (Object.keys(rest).sort().join() !== BODY_FIELDS) return { reason: "it has missing or unknown fields" };
  if (!KINDS.includes(fields.kind as ProofKind)) return { reason: "it is of an unknown kind" };
  if (!["live", "last", "none"].includes(fields.measured as string)) {
    return { reason: "measured has an unknown value" };
  }
  const wrong = wrongField(fields, COUNT_FIELDS, isCount) ?? wrongField(fields, TEXT_FIELDS, isText) ??
    wrongField(fields, HASH_FIELDS, isHash);
  if (wrong !== undefined) return { reason: `${wrong} has an invalid value` };
  if ("exit_code" in fields && !(isCount(exit_code) && exit_code <= MAX_EXIT_CODE)) {
    return { reason: "exit_code has an invalid value" };
  }
  return { body: fields as unknown as ProofBody };
}

function parseCheckpoint(
  fields: Record<string, CanonicalValue>,
): { checkpoint: CheckpointBody } | { reason: string } {
  const { runs, ...plain } = fields;
  if (runs !== undefined && !isReplacedRuns(runs)) return { reason: "runs has an invalid value" };
  if (Object.keys(plain).sort().join() !== CHECKPOINT_FIELDS) {
    return { reason: "it has missing or unknown fields" };
  }
  const wrong = wrongField(fields, CHECKPOINT_COUNTS, isCount) ??
    wrongField(fields, ["workload", "node"], isText) ??
    wrongField(fields, ["prev", "through", "dropped"], isHash);
  if (wrong !== undefined) return { reason: `${wrong} has an invalid value` };
  return { checkpoint: fields as unknown as CheckpointBody };
}

function isReplacedRuns(value: CanonicalValue): boolean {
  const { cpu_us, wall_ms, lost, stays, ...unknown } = Object(value);
  const isSpan = (span: CanonicalValue) => Array.isArray(span) && span.length === 2 && span.every(isCount);
  return Object.keys(unknown).length === 0 && isCount(cpu_us) && isCount(wall_ms) &&
    [lost, stays].every((spans) => Array.isArray(spans) && spans.every(isSpan)) && stays.length > 0;
}

function wrongField(
  fields: Record<string, CanonicalValue>,
  names: readonly string[],
  isRight: (value: CanonicalValue) => boolean,
): string | undefined {
  return names.find((name) => !isRight(fields[name]));
}

/** Reports whether a value is a safe integer that is not negative. */
export function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0;
}

function isText(value: CanonicalValue): boolean {
  return typeof value === "string" && value.length <= MAX_TEXT_LENGTH && TEXT.test(value);
}

function isHash(value: CanonicalValue): boolean {
  return typeof value === "string" && HASH.test(value);
}

/** Constant properties of a run. A run lasts from a start of the workload until the workload exits. */
export interface RunInfo {
  workload: string;
  node: string;
  generation: number;
  startedAtMs: number;
  /**
   * How long the container's process had existed before the workload was started in it, in milliseconds. This
   * time does not count toward the workload's running time.
   */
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

/** The event and the measured values to record in a proof, a workload's signed report of resource use. */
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

/**
 * The newest proof (signed report of resource use) in a workload's proof log. The next proof includes its
 * hash.
 */
export interface ProofTail {
  body: ProofBody;
  hash: string;
}

/**
 * Returns the content of the next proof (a signed report of resource use) in a workload's proof log, whose
 * last proof is `tail`. Cumulative values never decrease, even if the clock was set back or the final metrics
 * of a run are missing.
 */
export function nextBody(run: RunInfo, moment: Moment, tail?: ProofTail): ProofBody {
  const { kind, nowMs, exitCode } = moment;
  const previous = tail?.body;
  // A proof (a signed report of resource use) normally copies fields such as the image from the workload's
  // previous proof. Do not copy them if the workload was stopped in between, because it may have moved back
  // from another node with a different image.
  const spawned = previous?.kind === "stop" ? undefined : previous;
  const before = previous?.generation === run.generation ? previous : undefined;
  const metrics = moment.metrics?.pid === run.pid || run.pid === 0 ? moment.metrics : undefined;
  const grown = (field: typeof MONOTONIC_IN_RUN[number], value: number | undefined) =>
    Math.max(before?.[field] ?? 0, value ?? 0);
  const memoryBytes = metrics?.memoryBytes ?? 0;
  const code = exitCode ?? metrics?.exitCode;
  const isEnd = kind === "exit" || kind === "stop" || kind === "gone";
  return {
    v: 1,
    kind,
    workload: run.workload,
    node: run.node,
    generation: Math.max(previous?.generation ?? 0, run.generation),
    seq: (previous?.seq ?? 0) + 1,
    prev: tail?.hash ?? ZERO_HASH,
    at_ms: Math.max(previous?.at_ms ?? 0, nowMs),
    started_at_ms: before?.started_at_ms ?? run.startedAtMs,
    wall_ms: wallMs(run, { ...moment, metrics }, before),
    cpu_us: grown("cpu_us", metrics?.cpuUs),
    cpu_user_us: grown("cpu_user_us", metrics?.cpuUserUs),
    cpu_kernel_us: grown("cpu_kernel_us", metrics?.cpuKernelUs),
    memory_bytes: memoryBytes,
    memory_peak_bytes: Math.max(grown("memory_peak_bytes", metrics?.memoryPeakBytes), memoryBytes),
    io_read_bytes: grown("io_read_bytes", metrics?.ioReadBytes),
    io_write_bytes: grown("io_write_bytes", metrics?.ioWriteBytes),
    pids: metrics?.pids ?? 0,
    oom_kills: grown("oom_kills", metrics?.oomKills),
    restarts: Math.max(previous?.restarts ?? 0, run.restarts),
    ...(isEnd && code !== undefined && { exit_code: code }),
    // Copy these fields from the workload's previous proof (its signed report of resource use), because
    // verification fails if they change between proofs.
    image: spawned?.image ?? run.image,
    image_digest: spawned?.image_digest ?? run.imageDigest,
    spec_hash: spawned?.spec_hash ?? run.specHash,
    hypervisor_type: (runtimeOf(run.hypervisorType) === VM_RUNTIME ? before : spawned)?.hypervisor_type ??
      run.hypervisorType,
    milli_cpus: spawned?.milli_cpus ?? run.milliCpus,
    memory_limit_bytes: spawned?.memory_limit_bytes ?? run.memoryLimitBytes,
    measured: metrics === undefined ? "none" : metrics.isLast ? "last" : "live",
  };
}

/** Returns the name of the runtime in a proof's `hypervisor_type`. */
export function runtimeOf(hypervisorType: string): string {
  return hypervisorType.startsWith(`${VM_RUNTIME}/`) ? VM_RUNTIME : hypervisorType;
}

/**
 * Returns how long a workload has run since its last start, in milliseconds. While the process runs, this is
 * its age according to the kernel, minus the time that it existed before the workload was started. After the
 * exit, it is calculated from the previous proof, up to the exit or the final measurement. If neither is known,
 * as after a power cut, the run ended with the previous proof.
 */
function wallMs(run: RunInfo, moment: Moment, before: ProofBody | undefined): number {
  const { kind, nowMs, sinceLastMs, endedAtMs, metrics } = moment;
  const knownMs = before?.wall_ms ?? 0;
  if (metrics?.ageMs !== undefined) return Math.max(knownMs, metrics.ageMs - (run.waitedMs ?? 0));
  // The wait for a restart does not count as running time.
  if (before?.kind === "exit") return knownMs;
  const isUnmeasured = metrics === undefined && endedAtMs === undefined;
  if (isUnmeasured && (kind === "stop" || kind === "gone" || sinceLastMs === undefined)) return knownMs;
  const lastMs = metrics?.isLast && metrics.atMs > 0 ? metrics.atMs : nowMs;
  if (before !== undefined && sinceLastMs !== undefined) {
    return knownMs + Math.max(0, Math.round(sinceLastMs - Math.max(0, nowMs - lastMs)));
  }
  return knownMs + Math.max(0, (endedAtMs ?? lastMs) - (before?.at_ms ?? run.startedAtMs));
}

/**
 * Relative tolerance for the CPU time in a proof: the fraction by which it may exceed cores × wall time. It allows for the limited
 * resolution of the clocks.
 */
const CPU_TOLERANCE_SHARE = 0.02;
/**
 * Absolute tolerance for the CPU time in a proof: how far it may exceed cores × wall time, in microseconds per core. It allows for
 * three effects:
 *
 * - CPU quotas are enforced in periods of 100 ms.
 * - The clocks are not read at the same time.
 * - The cgroup also counts the CPU time that the container runtime uses to start the container.
 */
export const CPU_TOLERANCE_US = 1_000_000;
/** Lowest CPU limit that takes effect, in thousandths of a CPU: the kernel accepts no lower quota. */
const MIN_MILLI_CPUS = 10;

const SAME_LOG = ["workload", "node"] as const;
/**
 * Fields of a proof (a workload's signed report of resource use) that stay constant until the workload is
 * stopped.
 */
const CONSTANT = [
  "image",
  "image_digest",
  "spec_hash",
  "hypervisor_type",
  "milli_cpus",
  "memory_limit_bytes",
] as const;
/** Fields of a proof (a signed report of resource use) that never decrease within a workload's proof log. */
const MONOTONIC = ["at_ms", "generation", "restarts"] as const;
/**
 * Fields of a proof that never decrease within a run, which lasts from a start of the workload until the
 * workload exits.
 */
const MONOTONIC_IN_RUN = [
  "wall_ms",
  "cpu_us",
  "cpu_user_us",
  "cpu_kernel_us",
  "memory_peak_bytes",
  "io_read_bytes",
  "io_write_bytes",
  "oom_kills",
] as const;

/**
 * Checks that the values within one proof (a signed report of resource use) are consistent. Returns a
 * description of the contradiction, or undefined if there is none.
 */
export function contradiction(body: ProofBody): string | undefined {
  if (body.memory_bytes > body.memory_peak_bytes) return "memory_bytes is beyond its peak";
  if (body.cpu_us > cpuBound(body, body.wall_ms)) {
    return `cpu_us is more than ${body.milli_cpus / 1000} CPUs can give in ${body.wall_ms} ms`;
  }
  return undefined;
}

/**
 * Checks that the proof `next` is consistent with the earlier proof `previous`. Returns the contradiction, or undefined if there is
 * none.
 */
export function contradictionBetween(previous: ProofBody, next: ProofBody): string | undefined {
  const other = SAME_LOG.find((field) => previous[field] !== next[field]);
  if (other !== undefined) return `${other} differs from the previous proof`;
  if (previous.kind === "stop") {
    // The previous proof (a signed usage report) recorded that the workload stopped. A further proof is valid
    // only if the workload was started again, which raises its generation. That happens, for example, when it
    // moves back to this node.
    if (next.generation <= previous.generation) return "it follows the end of the workload";
  } else {
    // Allow `hypervisor_type` to differ from the previous proof if the virtual machine has booted again,
    // because each boot chooses between KVM and emulation.
    const isNewBoot = next.generation > previous.generation &&
      [previous, next].every((body) => runtimeOf(body.hypervisor_type) === VM_RUNTIME);
    const changed = CONSTANT.find((field) =>
      previous[field] !== next[field] && !(isNewBoot && field === "hypervisor_type")
    );
    if (changed !== undefined) return `${changed} has changed since the workload was spawned`;
  }
  const lower = MONOTONIC.find((field) => next[field] < previous[field]);
  if (lower !== undefined) return `${lower} is lower than before`;
  if (next.generation !== previous.generation) return undefined;
  if (next.started_at_ms !== previous.started_at_ms) return "another run has the same generation";
  const less = MONOTONIC_IN_RUN.find((field) => next[field] < previous[field]);
  if (less !== undefined) return `${less} is lower than before`;
  const wallMs = next.wall_ms - previous.wall_ms;
  if (next.cpu_us - previous.cpu_us > cpuBound(next, wallMs)) {
    return `cpu_us grew by more than ${next.milli_cpus / 1000} CPUs can give in ${wallMs} ms`;
  }
  return undefined;
}

function cpuBound({ milli_cpus }: ProofBody, wallMs: number): number {
  if (milli_cpus === 0) return Infinity;
  const cores = Math.max(milli_cpus, MIN_MILLI_CPUS) / 1000;
  return cores * wallMs * 1000 * (1 + CPU_TOLERANCE_SHARE) + Math.max(1, cores) * CPU_TOLERANCE_US;
}
