import { performance } from "node:perf_hooks";
import { RecordService } from "../../proto/gen/hypercore/v1/record_pb.ts";
import type { Ballast } from "../../runtime/ballast.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { lostRevision } from "../apps/app_store.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { recordAuthor, verifyRecord } from "../beacon/signatures.ts";
import type { SharedParts } from "../node/cluster_parts.ts";
import { RecordFile } from "./record_file.ts";
import { RecordSync } from "./record_sync.ts";
import { RecordStore } from "./records.ts";
import { derivedKeys } from "./sealing.ts";

const RECORD_FILE = "records";

/** Options of {@linkcode openRecords}. */
export interface NodeRecordsOptions {
  /** Directory with the cluster's persistent state. */
  dir: string;
  identity: NodeIdentity;
  /** Returns the secrets that all members share, the current one first. */
  secrets: () => readonly Uint8Array[];
  /** Reports whether the cluster has enrolment. */
  isEnforced: () => boolean;
  ballast?: Pick<Ballast, "makeRoom">;
  log: Log;
}

/** Opens this node's copy of the cluster's records. Throws an Error if its file cannot be read or written. */
export async function openRecords(
  { dir, identity, secrets, isEnforced, ballast, log }: NodeRecordsOptions,
): Promise<RecordStore> {
  const file = new RecordFile(`${dir}/${RECORD_FILE}`, () => ballast?.makeRoom("routine"));
  try {
    return await RecordStore.open({
      disk: file,
      author: recordAuthor(identity),
      verify: verifyRecord,
      keys: derivedKeys(secrets),
      isEnforced,
      nowMs: Date.now,
      log,
    });
  } catch (cause) {
    const reason = cause instanceof Error ? cause.message : cause;
    throw new Error(`Cannot open the cluster's records "${file.path}": ${reason}`, { cause });
  }
}

/** Starts the replication of records between this node and the other members. */
export function joinRecords(parts: SharedParts): RecordSync {
  const { records, core, driver, network, events, nodeName, view } = parts;
  records.onLost = ({ record, reason }) => {
    const writer = view.nodeName(record.version.writer);
    const text = lostRevision(record, writer) ??
      `record "${record.key}" of node "${writer}" was replaced and is kept in the history: ${reason}`;
    parts.log.warn("a record was replaced", { key: record.key, writer: record.version.writer, reason });
    if (text !== "") events.emit(nodeName, { case: "note", value: text });
  };
  const sync = new RecordSync({
    ...parts,
    store: records,
    client: (nodeId) => network.client(RecordService, nodeId),
    nodes: () => core.headcount.alive,
    send: (message) => driver.input((nowMs) => core.recordWritten(nowMs, message)),
    nowMs: Date.now,
    steadyMs: () => performance.now(),
  });
  sync.start();
  return sync;
}
