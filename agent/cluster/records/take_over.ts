import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { SignedRecord } from "./core/record.ts";
import type { RecordStore } from "./records.ts";

export interface TakeOverOptions {
  /** Selects the records to re-sign. Also called for tombstones. */
  isAffected: (record: SignedRecord) => boolean;
  /**
   * Returns whether a record may be re-signed without an operator's confirmation, whatever its kind. By
   * default, returns false for every record.
   */
  isTrusted?: (record: SignedRecord) => boolean;
  log: Log;
}

/**
 * Re-signs the cluster records of nodes that are leaving the cluster with this node's key, because members
 * reject signatures of non-members. If a record still needs an operator's confirmation, the new version names
 * its former writer. Skips unreadable records, so that they do not block a revocation.
 */
export async function takeOver(
  records: Pick<RecordStore, "table" | "writers" | "open" | "signAgain">,
  { isAffected, isTrusted = () => false, log }: TakeOverOptions,
): Promise<void> {
  const isReadable = (record: SignedRecord) => {
    try {
      if (record.value !== undefined) records.open(record);
      return true;
    } catch (error) {
      log.error("cannot keep a cluster record that a former member wrote, because it cannot be decrypted", {
        key: record.key,
        reason: reasonOf(error),
      });
      return false;
    }
  };
  await Promise.all(
    [...records.table.records].filter(isAffected).filter(isReadable).map((record) => {
      const isKept = record.value === undefined || records.writers.treatmentOf(record) === "kept";
      // Keep the existing `revokedWriter` even if the record's writer is trusted. That writer may merely have
      // re-signed a record that originally came from a revoked node.
      const suspect = isTrusted(record) ? record.revokedWriter : record.version.writer;
      return records.signAgain(record, { revokedWriter: isKept ? "" : suspect });
    }),
  );
}
