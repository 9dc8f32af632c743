import type { Log } from "../../runtime/lib/log.ts";
import { readJournal } from "./core/journal.ts";
import { RecordTable } from "./core/table.ts";
import type { RecordDisk } from "./record_file.ts";
import { checkSignature, type VerifyRecord } from "./signing.ts";
import { decodeEntry } from "./wire.ts";

/** Result of {@linkcode loadTable}. */
export interface LoadedTable {
  table: RecordTable;
  /** Size of the file; undefined if there is none. */
  fileBytes: number | undefined;
  /** Whether the file has damaged or incomplete entries. */
  isDamaged: boolean;
}

/** Reads the records from disk. Skips damaged entries, and then keeps a copy of the file. Throws an Error if it cannot be read. */
export async function loadTable(
  { disk, verify, log }: { disk: RecordDisk; verify: VerifyRecord; log: Log },
): Promise<LoadedTable> {
  const table = new RecordTable();
  const bytes = await disk.read();
  const { entries, damaged, tornBytes } = readJournal(bytes ?? new Uint8Array());
  let invalid = damaged;
  for (const entry of entries) {
    try {
      const decoded = decodeEntry(entry);
      // If the file is damaged, bytes within a value can be mistaken for an entry. Verifying the signatures rejects such entries.
      if (damaged > 0 && decoded?.kind === "record") checkSignature(decoded.record, verify);
      if (decoded !== undefined) table.apply(decoded);
    } catch {
      invalid++;
    }
  }
  if (invalid > 0 || (tornBytes > 0 && entries.length === 0)) {
    log.error(
      "the file with the records is damaged; keeping a copy, and fetching what is missing from others",
      { damaged: invalid, readable: entries.length },
    );
    await disk.setAside();
  }
  return { table, fileBytes: bytes?.length, isDamaged: invalid > 0 || tornBytes > 0 };
}
