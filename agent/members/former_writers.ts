import type { RecordStore } from "../records/records.ts";
import type { Enrollers } from "./enrollers.ts";

/**
 * Returns the writers whose records this node must drop after the revocation of some nodes, because no other member accepts them: these
 * nodes, and those that were members only by their word. Any other writer without a member record stays: this node may have lost that.
 */
export function formerWriters(
  revoked: readonly string[],
  { records: { table, writers }, enrollers }: {
    records: Pick<RecordStore, "table" | "writers">;
    enrollers: Pick<Enrollers, "isFrom">;
  },
): string[] {
  const all = new Set(Array.from(table.records, ({ version }) => version.writer));
  return [...all].filter((writer) => !writers.mayWrite(writer)).filter((writer) =>
    writers.isRevoked(writer) ? revoked.includes(writer) : revoked.some((id) => enrollers.isFrom(writer, id))
  );
}
