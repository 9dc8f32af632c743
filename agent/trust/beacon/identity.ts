import { Buffer } from "node:buffer";
import {
  createPrivateKey,
  createPublicKey,
  generateKeyPairSync,
  type KeyObject,
  sign as signBytes,
  verify as verifyBytes,
} from "node:crypto";
import { sha256 } from "../../../runtime/lib/digests.ts";
import { canonicalBytes, canonicalJson, type CanonicalValue } from "../../../runtime/lib/json.ts";

/** Length of an Ed25519 public key (RFC 8032), in bytes. */
export const PUBLIC_KEY_BYTES = 32;
/** Length of an Ed25519 signature, in bytes. */
export const SIGNATURE_BYTES = 64;

/**
 * Domain separation of signatures: the context and a line feed precede the signed bytes, so that a signature
 * for one kind of message is invalid for any other.
 */
export type SigningContext =
  | "hypercore/state/1"
  | "hypercore/proof/1"
  | "hypercore/record/1"
  | "hypercore/attest/1"
  | "hypercore/beacon/1"
  | "hypercore/register/1"
  | "hypercore/rotate/1"
  | "hypercore/handshake/2"
  | "hypercore/tunnel-key/1"
  | "hypercore/command/1";

/** Identity of this node, with the ability to sign with the node's private key. */
export interface NodeIdentity extends IdentityClaim {
  sign(context: SigningContext, bytes: Uint8Array): Uint8Array<ArrayBuffer>;
}

/** Identity claimed by a node; see {@linkcode verifyClaim}. */
export interface IdentityClaim {
  /**
   * The node id: a UUID of version 8, derived from the node's first public key. Key rotations do not change
   * the id.
   */
  readonly nodeId: string;
  /** The node's current Ed25519 key, 32 bytes. */
  readonly publicKey: Uint8Array;
  /** Key rotations from the first to the current key, oldest first. Empty before the first rotation. */
  readonly rotations: readonly RotationRecord[];
}

/**
 * Derives a node id: the first 16 bytes of the SHA-256 of the first public key, as a UUID of version 8 (RFC
 * 9562).
 */
export function nodeIdOf(publicKey: Uint8Array): string {
  const bytes = sha256(publicKey).subarray(0, 16);
  bytes[6] = 0x80 | (bytes[6] & 0x0f);
  bytes[8] = 0x80 | (bytes[8] & 0x3f);
  return bytes.toHex().replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, "$1-$2-$3-$4-$5");
}

/**
 * Verifies a signature that was made for the purpose `context`. Returns false for any invalid input, and
 * never throws.
 */
export function verify(
  publicKey: Uint8Array,
  context: SigningContext,
  bytes: Uint8Array,
  signature: Uint8Array,
): boolean {
  if (publicKey.length !== PUBLIC_KEY_BYTES || signature.length !== SIGNATURE_BYTES) return false;
  try {
    return verifyBytes(null, inContext(context, bytes), publicKeyObject(publicKey), signature);
  } catch {
    return false; // The public key is not a point on the curve.
  }
}

/** Ed25519 private key. Only {@linkcode PrivateKey.pem} exposes it. */
export class PrivateKey {
  readonly #key: KeyObject;
  /** Public key, 32 bytes. */
  readonly publicKey: Uint8Array<ArrayBuffer>;

  private constructor(key: KeyObject) {
    this.#key = key;
    const spki = createPublicKey(key).export({ format: "der", type: "spki" });
    this.publicKey = new Uint8Array(spki.subarray(spki.length - PUBLIC_KEY_BYTES));
  }

  static generate(): PrivateKey {
    return new PrivateKey(generateKeyPairSync("ed25519").privateKey);
  }

  /**
   * Parses a private key in PKCS#8 PEM format, as written by `openssl genpkey -algorithm ed25519`. Throws an Error for other input.
   */
  static fromPem(pem: string): PrivateKey {
    let key: KeyObject;
    try {
      key = createPrivateKey({ key: pem, format: "pem" });
    } catch (error) {
      throw new Error("it holds no readable private key", { cause: error });
    }
    if (key.asymmetricKeyType !== "ed25519") {
      throw new Error(`its key is ${key.asymmetricKeyType}, not ed25519`);
    }
    return new PrivateKey(key);
  }

  /** Exports the key as PKCS#8 in PEM. */
  pem(): string {
    const text = this.#key.export({ format: "pem", type: "pkcs8" }).toString();
    return text.endsWith("\n") ? text : `${text}\n`;
  }

  sign(context: SigningContext, bytes: Uint8Array): Uint8Array<ArrayBuffer> {
    return new Uint8Array(signBytes(null, inContext(context, bytes), this.#key));
  }
}

/** Formats a public key as PEM. */
export function publicKeyPem(publicKey: Uint8Array): string {
  const text = publicKeyObject(publicKey).export({ format: "pem", type: "spki" }).toString();
  return text.endsWith("\n") ? text : `${text}\n`;
}

/** DER prefix of an Ed25519 public key (RFC 8410). */
const SPKI_PREFIX = Uint8Array.fromHex("302a300506032b6570032100");

function publicKeyObject(publicKey: Uint8Array): KeyObject {
  return createPublicKey({ key: Buffer.concat([SPKI_PREFIX, publicKey]), format: "der", type: "spki" });
}

function inContext(context: SigningContext, bytes: Uint8Array): Uint8Array {
  return Buffer.concat([Buffer.from(`${context}\n`), bytes]);
}

/**
 * A key rotation, signed by both the old and the new key. Binary fields are base64. Both signatures are over
 * the canonical JSON of the other fields, in the context `hypercore/rotate/1`.
 */
export interface RotationRecord {
  /** Time of the rotation by the node's clock, in milliseconds since the epoch. */
  readonly at_ms: number;
  readonly new_key: string;
  readonly new_signature: string;
  readonly node_id: string;
  readonly old_key: string;
  readonly old_signature: string;
  /** Sequence number of the key rotation, starting at 1. */
  readonly seq: number;
}

/** Parses a node id to 16 bytes; undefined if it is not a UUID. */
export function idBytes(nodeId: string): Uint8Array<ArrayBuffer> | undefined {
  if (!/^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/.test(nodeId)) return undefined;
  return Uint8Array.fromHex(nodeId.replaceAll("-", ""));
}

/** Formats 16 bytes as a node id; empty for any other length. */
export function idText(bytes: Uint8Array): string {
  if (bytes.length !== 16) return "";
  return bytes.toHex().replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, "$1-$2-$3-$4-$5");
}

/** Maximum number of key rotations of a node. After that, the node needs a new identity. */
export const MAX_ROTATIONS = 64;

type RotationBody = Omit<RotationRecord, "new_signature" | "old_signature">;

/** Creates the record of a key rotation from `current` to `next`. Throws an Error after {@linkcode MAX_ROTATIONS} rotations. */
export function rotate(
  claim: Pick<IdentityClaim, "nodeId" | "rotations">,
  options: { current: PrivateKey; next: PrivateKey; nowMs: number },
): RotationRecord {
  const { current, next, nowMs } = options;
  if (claim.rotations.length >= MAX_ROTATIONS) {
    throw new Error(`it has been rotated ${MAX_ROTATIONS} times already`);
  }
  const body: RotationBody = {
    at_ms: nowMs,
    new_key: next.publicKey.toBase64(),
    node_id: claim.nodeId,
    old_key: current.publicKey.toBase64(),
    seq: claim.rotations.length + 1,
  };
  const bytes = canonicalBytes({ ...body });
  return {
    ...body,
    new_signature: next.sign("hypercore/rotate/1", bytes).toBase64(),
    old_signature: current.sign("hypercore/rotate/1", bytes).toBase64(),
  };
}

/**
 * Verifies a claimed identity. The node id must be derived from the first key, each key must have signed the
 * next, and the last key must be the claimed key. Returns all keys, oldest first, or the reason if the
 * identity is invalid.
 */
export function verifyClaim(claim: IdentityClaim): { keys: Uint8Array[] } | { reason: string } {
  const { nodeId, publicKey, rotations } = claim;
  if (publicKey.length !== PUBLIC_KEY_BYTES) return { reason: "its key is not 32 bytes" };
  if (rotations.length > MAX_ROTATIONS) return { reason: `it has more than ${MAX_ROTATIONS} rotations` };
  const keys: Uint8Array[] = [];
  for (const [i, record] of rotations.entries()) {
    const checked = checkRecord(record, { nodeId, seq: i + 1, oldKey: keys.at(-1) });
    if ("reason" in checked) return { reason: `rotation ${i + 1}: ${checked.reason}` };
    if (i === 0) keys.push(checked.oldKey);
    keys.push(checked.newKey);
  }
  if (keys.length === 0) keys.push(publicKey);
  if (nodeIdOf(keys[0]) !== nodeId) return { reason: "its id does not belong to its first key" };
  if (!isSameBytes(keys.at(-1)!, publicKey)) return { reason: "its rotations lead to another key" };
  return { keys };
}

/**
 * Parses the records of key rotations without verifying the signatures. Returns the reason if a record is
 * malformed.
 */
export function parseRotations(value: unknown): { rotations: RotationRecord[] } | { reason: string } {
  if (!Array.isArray(value)) return { reason: "its key rotations are not a list" };
  if (value.length > MAX_ROTATIONS) return { reason: `it has more than ${MAX_ROTATIONS} rotations` };
  const isWhole = value.every((each) =>
    typeof each === "object" && each !== null && Object.keys(each).sort().join() === FIELDS &&
    Number.isSafeInteger(each.at_ms) && Number.isSafeInteger(each.seq) &&
    TEXT_FIELDS.every((field) => typeof each[field] === "string" && each[field].length <= MAX_FIELD_LENGTH)
  );
  return isWhole ? { rotations: value } : { reason: "a rotation has wrong or missing fields" };
}

/** Formats the record of a key rotation as canonical JSON. */
export function rotationText(record: RotationRecord): string {
  return canonicalJson({ ...record });
}

/** Decodes strict base64 of exactly `length` bytes; returns undefined for any other input. */
export function fromBase64(text: unknown, length: number): Uint8Array<ArrayBuffer> | undefined {
  try {
    const bytes = Uint8Array.fromBase64(text as string, { lastChunkHandling: "strict" });
    // The decoder ignores white space. To reject such input, encode the bytes again and compare the result
    // with the text.
    return bytes.length === length && bytes.toBase64() === text ? bytes : undefined;
  } catch {
    return undefined;
  }
}

/** Reports whether two byte arrays are equal. Not constant-time, so only for public values. */
export function isSameBytes(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && a.every((byte, i) => byte === b[i]);
}

const TEXT_FIELDS = ["new_key", "new_signature", "node_id", "old_key", "old_signature"];
const FIELDS = ["at_ms", ...TEXT_FIELDS, "seq"].sort().join();
const MAX_FIELD_LENGTH = 128;

function checkRecord(
  record: RotationRecord,
  expected: { nodeId: string; seq: number; oldKey?: Uint8Array },
): { oldKey: Uint8Array; newKey: Uint8Array } | { reason: string } {
  const oldKey = fromBase64(record.old_key, PUBLIC_KEY_BYTES);
  const newKey = fromBase64(record.new_key, PUBLIC_KEY_BYTES);
  const oldSignature = fromBase64(record.old_signature, SIGNATURE_BYTES);
  const newSignature = fromBase64(record.new_signature, SIGNATURE_BYTES);
  if (!oldKey || !newKey || !oldSignature || !newSignature) {
    return { reason: "a key or signature cannot be read" };
  }
  if (record.node_id !== expected.nodeId) return { reason: "it belongs to another node" };
  if (record.seq !== expected.seq) return { reason: "it is out of order" };
  if (expected.oldKey !== undefined && !isSameBytes(expected.oldKey, oldKey)) {
    return { reason: "it does not follow from the previous key" };
  }
  const { new_signature: _new, old_signature: _old, ...body } = record;
  let bytes: Uint8Array;
  try {
    bytes = canonicalBytes(body as Record<string, CanonicalValue>);
  } catch {
    return { reason: "a field has no canonical form" };
  }
  if (!verify(oldKey, "hypercore/rotate/1", bytes, oldSignature)) {
    return { reason: "the old key did not sign it" };
  }
  if (!verify(newKey, "hypercore/rotate/1", bytes, newSignature)) {
    return { reason: "the new key did not sign it" };
  }
  return { oldKey, newKey };
}
