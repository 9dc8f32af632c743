import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { SignedRecord } from "./core/record.ts";
import type { RecordStore } from "./records.ts";

export interface TakeOverOptions {
  /** Selects the records, including tombstones. */
  isAffected: (record: SignedRecord) => boolean;
  /** Reports whether a record needs no confirmation by an operator, whatever its kind. By default all do. */
  isTrusted?: (record: SignedRecord) => boolean;
  log: Log;
}

/**
 * Signs records of other nodes with this node's key, because members refuse the signatures of those that are no members. Each notes
 * its former writer if an operator must confirm it. Skips unreadable records, so that they do not prevent a revocation.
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
      // A trusted node may itself have signed the record for a revoked one.
      const suspect = isTrusted(record) ? record.revokedWriter : record.version.writer;
      return records.signAgain(record, { revokedWriter: isKept ? "" : suspect });
    }),
  );
}
