import { canonicalBytes, canonicalJson, type CanonicalValue } from "../../runtime/lib/json.ts";
import {
  type IdentityClaim,
  nodeIdOf,
  type PrivateKey,
  PUBLIC_KEY_BYTES,
  type RotationRecord,
  SIGNATURE_BYTES,
  verify,
} from "./identity.ts";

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
 * Verifies a claimed identity. The node id must be derived from the first key, each key must have signed the next, and the last key
 * must be the claimed one. Returns all keys, oldest first, or the reason if the identity is invalid.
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

/** Parses the records of key rotations without verifying their signatures. Returns the reason if they are invalid. */
export function parseRotations(value: unknown): { rotations: RotationRecord[] } | { reason: string } {
  if (!Array.isArray(value)) return { reason: "its rotations are no list" };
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
    // Re-encoding detects white space, which the decoder ignores.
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
  if (record.node_id !== expected.nodeId) return { reason: "it is of another node" };
  if (record.seq !== expected.seq) return { reason: "it is out of order" };
  if (expected.oldKey !== undefined && !isSameBytes(expected.oldKey, oldKey)) {
    return { reason: "it does not follow from the key before" };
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
