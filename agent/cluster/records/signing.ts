import { sha256 } from "../../../runtime/lib/digests.ts";
import type { SignedRecord } from "./core/record.ts";

/** Identity that signs this node's records. */
export interface RecordAuthor {
  readonly nodeId: string;
  readonly publicKey: Uint8Array;
  /** Key rotations of the node, each as canonical JSON. */
  readonly rotations: readonly string[];
  /** Signs bytes with the domain separator `hypercore/record/1`, so that the signature is valid for records only. */
  sign(bytes: Uint8Array): Uint8Array;
}

/** Verifies the writer's signature of a record. Returns undefined if the signature is valid; otherwise the reason why it is not. */
export type VerifyRecord = (
  record: Pick<SignedRecord, "version" | "publicKey" | "rotations" | "signature">,
  bytes: Uint8Array,
) => string | undefined;

/** Throws an Error with the reason if the signature of a record is invalid. */
export function checkSignature(record: SignedRecord, verify: VerifyRecord): void {
  const reason = verify(record, signedBytes(record));
  if (reason !== undefined) throw new Error(reason);
}

/** Returns the bytes that a record's signature covers, as defined in record.proto (`Record`). */
export function signedBytes(record: Omit<SignedRecord, "signature">): Uint8Array {
  const { key, version: { counter, writer }, atMs, ancestors, isSealed, revokedWriter } = record;
  const fields = [key, counter, writer, atMs, ancestors, isSealed, contentHash(record).toHex()];
  if (revokedWriter !== "") fields.push(revokedWriter);
  return new TextEncoder().encode(JSON.stringify(fields));
}

function contentHash({ value, isSealed, contentHash }: Omit<SignedRecord, "signature">): Uint8Array {
  if (value === undefined) return new Uint8Array();
  return isSealed ? contentHash : sha256(value);
}
