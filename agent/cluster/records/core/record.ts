import { compareTexts } from "../../../../runtime/lib/text.ts";
import { MAX_ANCESTORS } from "./limits.ts";

/** Version of a record. On all nodes, the version with the highest counter wins; the highest node id breaks ties. */
export interface RecordVersion {
  /** Lamport time of the write. */
  counter: number;
  /** Node id of the writer. */
  writer: string;
}

/** A record as returned by the record store. */
export interface StoredRecord {
  key: string;
  version: RecordVersion;
  /** Time of the write by the writer's clock, in milliseconds since the Unix epoch. */
  atMs: number;
  /** Content of the record; absent in a tombstone. */
  value?: Uint8Array;
  /** Whether `value` is encrypted; `Records.open` decrypts it. */
  isSealed: boolean;
  /** SHA-256 of a sealed value's salted plaintext; empty if the value is not sealed. */
  contentHash: Uint8Array;
}

/** A record with the signature and other fields that replication needs. */
export interface SignedRecord extends StoredRecord {
  /** Id of the key that encrypts the value; empty if the value is not sealed. */
  sealedWith: string;
  /**
   * Version vector for the detection of concurrent writes. Lists the earlier writers, newest first, each with its latest version as
   * `counter@writer`, separated by spaces. See {@linkcode descend}.
   */
  ancestors: string;
  /**
   * Id of the revoked node that originally wrote the value, if the current writer has only re-signed it.
   * Empty for other records, and after an operator has confirmed the record.
   */
  revokedWriter: string;
  /** The writer's current public key. */
  publicKey: Uint8Array;
  /** Key rotations from the writer's first public key to the current one, each as canonical JSON. */
  rotations: readonly string[];
  /** Ed25519 signature by the writer. */
  signature: Uint8Array;
}

/** Key prefix of the records that revoke nodes. They cannot be removed. */
export const DENIED_PREFIX = "denied/";

/**
 * Key prefix of the records of enrolled nodes. Such a record can be removed only after the node has been
 * revoked.
 */
export const MEMBER_PREFIX = "member/";

/**
 * Key prefix of the records of members that have left gossip, for example because their agent was stopped.
 * The prefix is followed by the node's id.
 */
export const LEFT_PREFIX = "left/";

/**
 * Key prefix of the records in which nodes publish the DER certificates of their proxies. The prefix is
 * followed by the node's id.
 */
export const PROXY_PREFIX = "proxy/";

/** Reports whether a record with this key describes a member or a revoked node. */
export function isMemberKey(key: string): boolean {
  return key.startsWith(MEMBER_PREFIX) || key.startsWith(DENIED_PREFIX);
}

/** Key prefix of the records with the spawn requests of workloads that can fail over. */
export const REQUEST_PREFIX = "request/";
/**
 * The `revokedWriter` of the API tokens that `backup recover` has restored. It stands for all nodes of the
 * lost cluster, and is the name that `node review` and `node confirm` take.
 */
export const RECOVERED_WRITER = "backup";

/** Compares two revisions of a record: positive if `a` wins, negative if `b` wins, 0 if they are the same. */
export function compareRecords(a: SignedRecord, b: SignedRecord): number {
  return a.version.counter - b.version.counter || compareTexts(a.version.writer, b.version.writer) ||
    // Break a tie by the signatures. If a node's disk is rolled back to an older state, the node can assign
    // the same version to two different revisions.
    compareTexts(a.signature.toHex(), b.signature.toHex());
}

/**
 * Returns the version vector (`ancestors`) of a record that replaces `before`. Keeps only the latest {@linkcode MAX_ANCESTORS}
 * writers.
 */
export function descend(before: SignedRecord | undefined): string {
  if (before === undefined) return "";
  const { counter, writer } = before.version;
  const others = ancestorsOf(before).filter((each) => each.writer !== shortened(writer));
  return [{ counter, writer: shortened(writer) }, ...others].slice(0, MAX_ANCESTORS)
    .map((each) => `${each.counter}@${each.writer}`).join(" ");
}

/** Reports whether two revisions were written concurrently: the writer of `next` had not received `before`. */
export function isConcurrent(next: SignedRecord, before: SignedRecord): boolean {
  const { counter, writer } = before.version;
  return !ancestorsOf(next).some((each) => each.writer === shortened(writer) && each.counter >= counter);
}

/**
 * Returns the size of a record's key and value, in bytes. This size counts toward the limits of the record
 * store.
 */
export function sizeOf({ key, value }: StoredRecord): number {
  return key.length + (value?.length ?? 0);
}

/** Returns the digest of a record: the first eight bytes of its signature. */
export function digestOf({ signature }: SignedRecord): bigint {
  return new DataView(signature.buffer, signature.byteOffset).getBigUint64(0, true);
}

/** Returns the version vector of a record, newest first. The writer ids are {@linkcode shortened}. */
export function ancestorsOf({ ancestors }: SignedRecord): RecordVersion[] {
  return ancestors.split(" ").filter((text) => text !== "").map((text) => {
    const [counter, writer] = text.split("@");
    return { counter: Number(counter), writer };
  });
}

/** Shortens a node id to the prefix that identifies the node in the version vectors of records. */
export function shortened(writer: string): string {
  return writer.slice(0, 8);
}

export function isSameVersion(a: RecordVersion, b: RecordVersion): boolean {
  return a.counter === b.counter && a.writer === b.writer;
}
