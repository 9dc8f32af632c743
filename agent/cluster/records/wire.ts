import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import {
  type Record,
  RecordFileEntrySchema,
  type RecordSchema,
} from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { MAX_KEY_LENGTH, MAX_VALUE_BYTES } from "./core/limits.ts";
import type { SignedRecord } from "./core/record.ts";
import type { TableEntry } from "./core/table.ts";

/** Number of bytes that sealing (encryption) adds to a value. */
export const SEALING_BYTES = 44;
const SIGNATURE_BYTES = 64;
/** Maximum length of a record's text fields other than the key. */
const MAX_TEXT = 1_024;
const MAX_ROTATIONS = 64;
const EMPTY = new Uint8Array();
const KEY = /^[a-z][a-z-]*(\/[\w.:@+-]+)+$/;

/** Returns why the key of a record is invalid; undefined if it is valid. */
export function keyProblem(key: string): string | undefined {
  if (key.length > MAX_KEY_LENGTH) return `it has ${key.length} characters, the limit is ${MAX_KEY_LENGTH}`;
  if (!KEY.test(key)) return "a key is a kind and a name, such as member/ID";
}

/** Converts a record to its protobuf message, which is sent to other members and stored in the record file. */
export function toWire(record: SignedRecord): MessageInitShape<typeof RecordSchema> {
  const { version, atMs, rotations, isSealed: _, ...rest } = record;
  return {
    ...rest as MessageInitShape<typeof RecordSchema>,
    counter: BigInt(version.counter),
    writer: version.writer,
    atMs: BigInt(atMs),
    rotations: [...rotations],
  };
}

/** Parses and validates the protobuf message of a record. Throws an Error with the reason if it is invalid. */
export function fromWire(record: Record): SignedRecord {
  const { key, counter, writer, atMs, value, sealedWith, contentHash, ancestors, rotations } = record;
  const problem = keyProblem(key);
  if (problem !== undefined) throw new Error(problem);
  if (value !== undefined && value.length > MAX_VALUE_BYTES + SEALING_BYTES) {
    throw new Error(`its value has ${value.length} bytes`);
  }
  if (counter < 1n || counter > BigInt(Number.MAX_SAFE_INTEGER)) {
    throw new Error("its counter is not a number");
  }
  const texts = [writer, sealedWith, ancestors, record.revokedWriter];
  if (texts.some((text) => text.length > MAX_TEXT) || rotations.some((text) => text.length > MAX_TEXT)) {
    throw new Error("one of its fields is too long");
  }
  if (rotations.length > MAX_ROTATIONS) throw new Error("its writer has too many key rotations");
  if (record.signature.length !== SIGNATURE_BYTES) throw new Error("it has no signature");
  // Copy the record's byte fields with `slice`. Otherwise, they would be views that keep the whole message or
  // file in memory.
  return {
    key,
    version: { counter: Number(counter), writer },
    atMs: Number(atMs),
    value: value?.slice(),
    isSealed: sealedWith !== "",
    sealedWith,
    contentHash: contentHash.length === 0 ? EMPTY : contentHash.slice(),
    ancestors,
    revokedWriter: record.revokedWriter,
    publicKey: record.publicKey.slice(),
    rotations,
    signature: record.signature.slice(),
  };
}

/** Encodes an entry of the record file. */
export function encodeEntry(entry: TableEntry): Uint8Array {
  const message = (): MessageInitShape<typeof RecordFileEntrySchema>["entry"] => {
    switch (entry.kind) {
      case "record":
        return { case: "record", value: toWire(entry.record) };
      case "lost":
        return {
          case: "lost",
          value: { record: toWire(entry.lost.record), reason: entry.lost.reason },
        };
      case "forgotten":
        return { case: "forgotten", value: entry.key };
      case "progress":
        return {
          case: "progress",
          value: { hasSynced: entry.hasSynced, counter: BigInt(entry.counter) },
        };
    }
  };
  return toBinary(RecordFileEntrySchema, create(RecordFileEntrySchema, { entry: message() }));
}

/**
 * Decodes an entry of the record file. Returns undefined for an entry type of a later agent version. Throws an Error if the entry
 * is invalid.
 */
export function decodeEntry(bytes: Uint8Array): TableEntry | undefined {
  const { entry } = fromBinary(RecordFileEntrySchema, bytes);
  switch (entry.case) {
    case "record":
      return { kind: "record", record: fromWire(entry.value) };
    case "lost":
      if (entry.value.record === undefined) return undefined;
      return { kind: "lost", lost: { record: fromWire(entry.value.record), reason: entry.value.reason } };
    case "forgotten":
      return { kind: "forgotten", key: entry.value };
    case "progress":
      return {
        kind: "progress",
        hasSynced: entry.value.hasSynced,
        counter: Number(entry.value.counter),
      };
  }
}
