/**
 * Records: signed, versioned values that all members store, such as applications, secrets and tokens.
 * records.ts reads and writes this node's copy, and record_sync.ts replicates it.
 * core/ decides without I/O which revision wins, and whose records count.
 */

import type { Registry } from "prom-client";
import { RecordService } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { peerApi } from "../../rpc/access.ts";
import { polledMetrics } from "../../rpc/metrics.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { Amount } from "./core/quotas.ts";
import { RecordFile } from "./record_file.ts";
import { recordService, RecordSync } from "./record_sync.ts";
import { RecordStore } from "./records.ts";
import { derivedKeys } from "./sealing.ts";
import type { RecordAuthor, VerifyRecord } from "./signing.ts";

const RECORD_FILE = "records";

export interface NodeRecordsOptions {
  /** Directory with the cluster's persistent state. */
  dir: string;
  author: RecordAuthor;
  verify: VerifyRecord;
  /** Returns the secrets that all members share, the current one first. */
  secrets: () => readonly Uint8Array[];
  /** Reports whether the cluster requires nodes to be enrolled as members. */
  isEnforced: () => boolean;
  /** Frees disk space. Called before the record file is written to a full disk. */
  makeSpace: () => Promise<void>;
  registry: Registry;
  log: Log;
}

/**
 * Opens this node's copy of the cluster's records. Throws an Error if the record file cannot be read or
 * written.
 */
export async function openRecords(options: NodeRecordsOptions): Promise<RecordStore> {
  const { dir, author, verify, secrets, isEnforced, makeSpace, registry, log } = options;
  const disk = new RecordFile(`${dir}/${RECORD_FILE}`, makeSpace);
  const keys = derivedKeys(secrets);
  const records = await RecordStore.open({ disk, author, verify, keys, isEnforced, nowMs: Date.now, log })
    .catch((cause) => {
      throw new Error(`Cannot open the cluster's records "${disk.path}": ${reasonOf(cause)}`, { cause });
    });
  addMetrics(registry, records);
  return records;
}

/** Serves this node's records to the other members. */
export function serveRecords(records: RecordStore): Feature {
  return { peerApis: [peerApi(RecordService, { methods: recordService(records) })] };
}

function addMetrics(registry: Registry, { table }: RecordStore): void {
  const { gauge } = polledMetrics(registry);
  const { requests, ...others } = table.usage;
  const total = (unit: keyof Amount) => Object.values(others).reduce((sum, each) => sum + each[unit], 0);
  gauge(
    "hypercore_records",
    "Records on this node except requests, including tombstones",
    () => total("size"),
  );
  gauge("hypercore_record_bytes", "Size of all records except requests", () => total("bytes"));
  gauge(
    "hypercore_request_records",
    "Stored requests for failover, including tombstones",
    () => requests.size,
  );
  gauge("hypercore_request_record_bytes", "Size of all stored requests", () => requests.bytes);
  gauge(
    "hypercore_record_history",
    "Overwritten records that are kept in the history",
    () => table.history.length,
  );
}

/** Registers the metrics of record replication. */
export function addSyncMetrics(registry: Registry, sync: RecordSync): void {
  const { gauge, counter } = polledMetrics(registry);
  gauge(
    "hypercore_record_members_differing",
    "Members whose records differed from this node's when it last heard their digest",
    () => sync.differing,
  );
  const { counters } = sync;
  counter(
    "hypercore_record_pulls_total",
    "Comparisons of the records with those of other members",
    () => counters.pulls,
  );
  counter(
    "hypercore_record_pulls_failed_total",
    "Failed comparisons of the records with those of other members",
    () => counters.failed,
  );
  counter("hypercore_records_taken_total", "Records received from other members", () => counters.taken);
  counter(
    "hypercore_records_refused_total",
    "Records from other members that were rejected",
    () => counters.refused,
  );
}
