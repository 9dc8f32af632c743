import type { MetricsRegistry } from "../../../gossip/mod.ts";
import type { RecordSync } from "../../records/record_sync.ts";
import type { RecordStore } from "../../records/records.ts";

/** Registers the metrics of the cluster's records and their replication. */
export function addRecordMetrics(
  { gauge, counter }: MetricsRegistry,
  { table }: Pick<RecordStore, "table">,
  sync: Pick<RecordSync, "counters" | "differing">,
): void {
  const { general, requests } = table.usage;
  gauge(
    "hypercore_records",
    "Records on this node except requests, including tombstones",
    () => general.size,
  );
  gauge("hypercore_record_bytes", "Size of all records except requests", () => general.bytes);
  gauge(
    "hypercore_request_records",
    "Stored requests for failover, including tombstones",
    () => requests.size,
  );
  gauge("hypercore_request_record_bytes", "Size of all stored requests", () => requests.bytes);
  gauge("hypercore_record_history", "Lost revisions in the history", () => table.history.length);
  gauge("hypercore_record_members_differing", "Members with other records", () => sync.differing);
  const { counters } = sync;
  counter("hypercore_record_pulls_total", "Comparisons with other members", () => counters.pulls);
  counter(
    "hypercore_record_pulls_failed_total",
    "Failed comparisons with other members",
    () => counters.failed,
  );
  counter("hypercore_records_taken_total", "Records taken from other members", () => counters.taken);
  counter(
    "hypercore_records_refused_total",
    "Records of other members that were refused",
    () => counters.refused,
  );
}
