import {
  canonicalBytes,
  canonicalJson,
  type CanonicalValue,
  isObject,
  parseCanonical,
} from "../../../runtime/lib/json.ts";
import {
  fromBase64,
  type IdentityClaim,
  isSameBytes,
  type NodeIdentity,
  PUBLIC_KEY_BYTES,
  SIGNATURE_BYTES,
  verify,
} from "./identity.ts";

/** Types of attestations, which are statements that a node signs on request. */
export const ATTESTATION_TYPES = ["NODE_IDENTITY", "STATE_HASH", "WORKLOAD"] as const;

export type AttestationType = typeof ATTESTATION_TYPES[number];

/** Length of a challenge's nonce, bytes. */
export const NONCE_BYTES = 32;
/**
 * Maximum size of an attestation challenge or response, in bytes, so that each fits into one packet. A larger
 * message is rejected.
 */
export const MAX_ATTESTATION_BYTES = 1_024;

/** A request that asks a node to sign a statement about itself or one of its workloads (an attestation). */
export interface Challenge {
  nodeId: string;
  type: AttestationType;
  /** Random value that is unique to each request and prevents replay attacks. */
  nonce: Uint8Array;
  /** Id of the workload, if `type` is WORKLOAD. */
  workload?: string;
}

/** Values that a node attests, such as its agent's version. */
export type AttestedAttributes = Readonly<Record<string, string | number>>;

/** A statement that a node has signed in response to a {@linkcode Challenge}, after its verification. */
export interface Attested {
  statement: Readonly<Record<string, CanonicalValue>>;
  /** Text that was signed: the statement as canonical JSON. */
  text: string;
  signature: Uint8Array<ArrayBuffer>;
  publicKey: Uint8Array<ArrayBuffer>;
}

/**
 * Names of the fields that every signed attestation has. The attested attributes must not use these names.
 */
const FIXED = ["at_ms", "node", "nonce", "type"] as const;

/**
 * Encodes the nonce and workload of a challenge. The node id and the type are sent in the enclosing message.
 */
export function encodeChallenge({ nonce, workload }: Challenge): Uint8Array<ArrayBuffer> {
  return canonicalBytes({ nonce: nonce.toBase64(), ...(workload !== undefined && { workload }) });
}

/** Decodes a challenge. Returns the reason if it is invalid. */
export function decodeChallenge(
  asked: { nodeId: string; attestationType: string; attestationData: Uint8Array },
): Challenge | { reason: string } {
  const type = ATTESTATION_TYPES.find((each) => each === asked.attestationType);
  if (type === undefined) {
    return { reason: `unknown attestation type "${asked.attestationType.slice(0, 40)}"` };
  }
  const fields = readObject(asked.attestationData);
  if ("reason" in fields) return fields;
  const { nonce: nonceText, workload, ...rest } = fields.value;
  const nonce = fromBase64(nonceText, NONCE_BYTES);
  if (nonce === undefined) return { reason: `its nonce is not ${NONCE_BYTES} bytes` };
  const isWorkload = type === "WORKLOAD";
  if (Object.keys(rest).length > 0 || isWorkload !== (typeof workload === "string")) {
    return { reason: "it has wrong or missing fields" };
  }
  return { nodeId: asked.nodeId, type, nonce, ...(isWorkload && { workload: workload as string }) };
}

/** Creates the response to a challenge: the attested values with the nonce, signed in the context `hypercore/attest/1`. */
export function attest(
  challenge: Challenge,
  options: { identity: NodeIdentity; attributes: AttestedAttributes; nowMs: number },
): Uint8Array<ArrayBuffer> {
  const { identity, attributes, nowMs } = options;
  const { type, nonce, workload } = challenge;
  const statement = canonicalJson({
    ...attributes,
    ...(workload !== undefined && { workload }),
    at_ms: Math.round(nowMs),
    node: identity.nodeId,
    nonce: nonce.toBase64(),
    type,
  });
  const bytes = new TextEncoder().encode(statement);
  return canonicalBytes({
    key: identity.publicKey.toBase64(),
    signature: identity.sign("hypercore/attest/1", bytes).toBase64(),
    statement,
  });
}

/**
 * Verifies the response to a challenge. Returns the reason if the response is invalid: replayed, modified,
 * from another node, or not signed with the key in `claim`.
 */
export function verifyAttestation(
  answer: Uint8Array,
  options: { challenge: Challenge; claim: IdentityClaim },
): Attested | { reason: string } {
  const { challenge, claim } = options;
  const envelope = readObject(answer);
  if ("reason" in envelope) return envelope;
  const { key, signature, statement: text, ...more } = envelope.value;
  if (typeof text !== "string" || Object.keys(more).length > 0) {
    return { reason: "it has wrong or missing fields" };
  }
  const publicKey = fromBase64(key, PUBLIC_KEY_BYTES);
  const signatureBytes = fromBase64(signature, SIGNATURE_BYTES);
  if (publicKey === undefined || signatureBytes === undefined) {
    return { reason: "its key or signature cannot be read" };
  }
  if (claim.nodeId !== challenge.nodeId) return { reason: "the key on record belongs to another node" };
  if (!isSameBytes(publicKey, claim.publicKey)) {
    return { reason: "its key differs from the one on record for the node" };
  }
  const bytes = new TextEncoder().encode(text);
  if (!verify(publicKey, "hypercore/attest/1", bytes, signatureBytes)) {
    return { reason: "its signature is invalid" };
  }
  const parsed = readObject(bytes);
  if ("reason" in parsed) return parsed;
  const statement = parsed.value;
  if (statement.node !== challenge.nodeId) return { reason: "it comes from another node" };
  if (statement.nonce !== challenge.nonce.toBase64()) return { reason: "it does not answer this challenge" };
  if (statement.type !== challenge.type) return { reason: "it attests something else" };
  if (statement.workload !== challenge.workload) return { reason: "it belongs to another workload" };
  if (!Number.isSafeInteger(statement.at_ms)) return { reason: "it has no valid timestamp" };
  return { statement, text, signature: signatureBytes, publicKey };
}

/**
 * Returns the values that a node's attestation vouches for, without the fields that every attestation has.
 */
export function attributesOf({ statement }: Attested): AttestedAttributes {
  return Object.fromEntries(
    Object.entries(statement).filter(([name, value]) =>
      !(FIXED as readonly string[]).includes(name) && (typeof value === "string" || typeof value === "number")
    ),
  ) as AttestedAttributes;
}

function readObject(bytes: Uint8Array): { value: Record<string, CanonicalValue> } | { reason: string } {
  if (bytes.length > MAX_ATTESTATION_BYTES) {
    return { reason: `it is longer than ${MAX_ATTESTATION_BYTES} bytes` };
  }
  let text: string;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return { reason: "it is not UTF-8" };
  }
  const parsed = parseCanonical(text);
  if ("reason" in parsed) return parsed;
  const { value } = parsed;
  if (!isObject(value)) return { reason: "it is not an object" };
  return { value: value as Record<string, CanonicalValue> };
}
