import { create } from "@bufbuild/protobuf";
import { type Record, RecordSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { digestOf, isMemberKey, type SignedRecord } from "../records/core/record.ts";
import type { RecordStore } from "../records/records.ts";
import { toWire } from "../records/wire.ts";

/** Returns the records of members and revoked nodes, which are sent to nodes that join or were offline. */
export function memberRecords(store: Pick<RecordStore, "table">): Record[] {
  return memberEntries(store).map((record) => create(RecordSchema, toWire(record)));
}

/**
 * Returns a digest of the records of members and revoked nodes. A member sends these records only to nodes with a different digest.
 */
export function memberDigest(store: Pick<RecordStore, "table">): bigint {
  return memberEntries(store).reduce((sum, record) => sum ^ digestOf(record), 0n);
}

function memberEntries({ table }: Pick<RecordStore, "table">): SignedRecord[] {
  return [...table.records].filter(({ key }) => isMemberKey(key));
}
