/** Judges what a node has kept after all retention periods. Whatever grows must be listed here, with the limit that ends its growth. */
import { AUDIT_FILE, MAX_AUDIT_BYTES, TALLY_FILE } from "../../../agent/api/audit/audit_log.ts";
import { MAX_EVENT_FILE_BYTES } from "../../../agent/operations/history/core/limits.ts";
import { MAX_LOG_BYTES } from "../../../runtime/containerd/private_containerd.ts";
import { sum } from "../../faults/soak/sample.ts";

/** Bytes by owner or path. */
export type Sizes = Record<string, number>;

const KIB = 1 << 10;
const MIB = 1 << 20;

/** Owners in the heap whose limits the run does not reach, with the most that they may hold after it, bytes. */
const LIMITED_OWNERS: Sizes = {
  // The size of the program.
  "code": Infinity,
  // TOMBSTONE_SHARE, for the removed revisions and files.
  "RecordTable.#records": MIB,
  // MAX_LAST_METRICS
  "TaskMetrics.#last": 512 * KIB,
  // MAX_FORMER_DIGESTS
  "SyncPlan.#former": 256 * KIB,
  // SEEN_SLOTS
  "SeenMessages.#slots": MIB,
};

/** Paths that are limited by size, with the most that they may hold after the run, bytes. */
const LIMITED_PATHS: Sizes = {
  [AUDIT_FILE]: MAX_AUDIT_BYTES,
  // It is deleted every minute.
  [TALLY_FILE]: MIB,
  "history": MAX_EVENT_FILE_BYTES,
  "containerd/containerd.log": MAX_LOG_BYTES,
  // It is compacted whenever it has doubled, and grown by a MiB.
  "cluster/records": 2 * MIB,
  // Its database has the size that the most containers at once have needed.
  "containerd": 12 * MIB,
  // restic spreads each kind of file over up to 256 directories, which stay. Without pruning, both would exceed this.
  "backups": 1.5 * MIB,
  "backup-cache": 1.5 * MIB,
};

/** Growth of everything else together that counts as noise, bytes: calls in progress, and blocks of directories. */
const NOISE_BYTES = { heap: 64 * KIB, disk: 128 * KIB };

/** Returns sentences about what has grown without a limit, or beyond its limit. */
export function unboundedGrowth(
  kind: "heap" | "disk",
  { before, after }: { before: Sizes; after: Sizes },
): string[] {
  const limits = kind === "heap" ? LIMITED_OWNERS : LIMITED_PATHS;
  const problems = Object.keys(limits).filter((name) => after[name] > limits[name])
    .map((name) => `${name} has ${after[name]} bytes of ${kind}, and may have ${limits[name]}`);
  const others = changes(before, after).filter(([name]) => !(name in limits));
  const total = sum(others.map(([, bytes]) => bytes));
  if (!(total <= NOISE_BYTES[kind])) {
    problems.push(`${total} more bytes of ${kind} have no limit: ${others.slice(0, 10).join("; ")}`);
  }
  return problems;
}

/** Returns the growth of each size that has changed, bytes; the largest first. */
export function changes(before: Sizes, after: Sizes): [name: string, bytes: number][] {
  return Object.keys({ ...before, ...after })
    .map((name): [string, number] => [name, (after[name] ?? 0) - (before[name] ?? 0)])
    .filter(([, bytes]) => bytes !== 0)
    .sort(([, a], [, b]) => b - a);
}
