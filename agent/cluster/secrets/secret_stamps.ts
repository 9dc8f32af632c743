/** Tells whether a running workload has the present values of its secrets, without revealing or comparing them. */

import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import type { StoredRecord } from "../records/core/record.ts";

/**
 * Returns a text that changes with the value of any of these secrets, but not with their encryption key. It is safe
 * to publish, because the records' hashes are salted.
 */
export function stampOf(secrets: readonly StoredRecord[]): string {
  const hashes = new Set(secrets.map(({ contentHash }) => contentHash.toHex()));
  return hashes.size === 0 ? "" : sha256Hex([...hashes].sort().join()).slice(0, 16);
}

/** Reports whether a workload runs with other values than `secrets`, the present records of the secrets that it uses. */
export function isOutdated(
  { status, secretsStamp, startedAtMs }: Pick<WorkloadState, "status" | "secretsStamp" | "startedAtMs">,
  secrets: readonly StoredRecord[],
): boolean {
  if (status !== "running" || secrets.length === 0) return false;
  // A process that release 0.6.0 has started has no stamp.
  return secretsStamp ? secretsStamp !== stampOf(secrets) : secrets.some(({ atMs }) => atMs > startedAtMs);
}
