import type { CanonicalValue } from "../../runtime/lib/json.ts";

/** Event that a proof records. */
export type ProofKind =
  /** A run of the workload started. */
  | "start"
  /** Periodic measurement of a running workload. */
  | "interval"
  /** The agent restarted and found the workload running. */
  | "resume"
  /** A run of the workload ended; the workload may be restarted. */
  | "exit"
  /** The workload was stopped. */
  | "stop"
  /** The workload disappeared, and its exit was not observed, for example because the agent was down. */
  | "gone";

/** Content of a proof: a flat object of integers and strings. Its canonical JSON is hashed. */
export interface ProofBody {
  /** Format version. */
  readonly v: 1;
  readonly kind: ProofKind;
  readonly workload: string;
  /** Id of the measuring node. */
  readonly node: string;
  /** Generation of the measured copy. */
  readonly generation: number;
  /** Sequence number of the proof in this node's proof log of the workload, starting at 1. */
  readonly seq: number;
  /** Hash of the previous proof; zeros for the first. */
  readonly prev: string;
  /** Time of the proof, milliseconds since the epoch; never decreases within a log. */
  readonly at_ms: number;
  /** Start of the run, milliseconds since the epoch. */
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
  /** Runtime: runc, runsc, kata, … */
  readonly hypervisor_type: string;
  /** CPU limit in thousandths of a CPU; 0 if the workload may use all idle CPUs. */
  readonly milli_cpus: number;
  readonly memory_limit_bytes: number;
  /** Source of the measured values: a running workload (`live`), the last measurement of an ended run (`last`), or none. */
  readonly measured: "live" | "last" | "none";
}

/**
 * Checkpoint that replaces removed proofs in a compacted log. It follows the first proof, which is always kept. The next proof's
 * `prev` is still the hash of the last removed proof, not of the checkpoint.
 */
export interface CheckpointBody {
  readonly v: 1;
  readonly kind: "checkpoint";
  readonly workload: string;
  readonly node: string;
  /** Hash of the first proof, which precedes the checkpoint. */
  readonly prev: string;
  readonly from_seq: number;
  readonly to_seq: number;
  /** Hash of the last removed proof. */
  readonly through: string;
  /** Combined hash of the removed proofs (see `foldHash`). A copy of these proofs can be verified against it. */
  readonly dropped: string;
  readonly at_ms: number;
}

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
const KINDS: readonly string[] = [
  "start",
  "interval",
  "resume",
  "exit",
  "stop",
  "gone",
] satisfies ProofKind[];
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
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    return { reason: "it is no object" };
  }
  const fields = value as Record<string, CanonicalValue>;
  if (fields.v !== 1) return { reason: "it is of an unknown version" };
  if (fields.kind === "checkpoint") return parseCheckpoint(fields);
  const { exit_code, ...rest } = fields;
  if (Object.keys(rest).sort().join() !== BODY_FIELDS) return { reason: "fields are missing or too many" };
  if (!KINDS.includes(fields.kind as string)) return { reason: "it is of an unknown kind" };
  if (!["live", "last", "none"].includes(fields.measured as string)) return { reason: "measured is unknown" };
  const wrong = wrongField(fields, COUNT_FIELDS, isCount) ?? wrongField(fields, TEXT_FIELDS, isText) ??
    wrongField(fields, HASH_FIELDS, isHash);
  if (wrong !== undefined) return { reason: `${wrong} is not what it should be` };
  if ("exit_code" in fields && !(isCount(exit_code) && exit_code <= MAX_EXIT_CODE)) {
    return { reason: "exit_code is not what it should be" };
  }
  return { body: fields as unknown as ProofBody };
}

function parseCheckpoint(
  fields: Record<string, CanonicalValue>,
): { checkpoint: CheckpointBody } | { reason: string } {
  if (Object.keys(fields).sort().join() !== CHECKPOINT_FIELDS) {
    return { reason: "fields are missing or too many" };
  }
  const wrong = wrongField(fields, CHECKPOINT_COUNTS, isCount) ??
    wrongField(fields, ["workload", "node"], isText) ??
    wrongField(fields, ["prev", "through", "dropped"], isHash);
  if (wrong !== undefined) return { reason: `${wrong} is not what it should be` };
  return { checkpoint: fields as unknown as CheckpointBody };
}

function wrongField(
  fields: Record<string, CanonicalValue>,
  names: readonly string[],
  isRight: (value: CanonicalValue) => boolean,
): string | undefined {
  return names.find((name) => !isRight(fields[name]));
}

function isCount(value: CanonicalValue): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0;
}

function isText(value: CanonicalValue): boolean {
  return typeof value === "string" && value.length <= MAX_TEXT_LENGTH && TEXT.test(value);
}

function isHash(value: CanonicalValue): boolean {
  return typeof value === "string" && HASH.test(value);
}
