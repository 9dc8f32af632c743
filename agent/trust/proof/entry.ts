import {
  fromBase64,
  type NodeIdentity,
  PUBLIC_KEY_BYTES,
  SIGNATURE_BYTES,
  verify,
} from "../beacon/identity.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { canonicalJson, type CanonicalValue, isObject, parseCanonical } from "../../../runtime/lib/json.ts";
import { type CheckpointBody, parseBody, type ProofBody } from "./body.ts";

/** Maximum length of a line in a proof log, bytes. The first line also contains the spawn request. */
export const MAX_LINE_BYTES = 65_536;

/** A signed proof. In a proof log, it is one line of canonical JSON. */
export interface ProofEntry {
  readonly body: ProofBody;
  /** SHA-256 of the canonical JSON of `body`, in hex. */
  readonly hash: string;
  /** Public key that verifies the signature, base64. */
  readonly key: string;
  /** Signature of `hash` (as hex text) with the domain separator `hypercore/proof/1`, base64. */
  readonly signature: string;
  /** The spawn request; only in a workload's first entry. */
  readonly spec?: Readonly<Record<string, CanonicalValue>>;
}

/** A signed checkpoint, which replaces removed proofs in a log. */
export interface CheckpointEntry extends Omit<ProofEntry, "body" | "spec"> {
  readonly body: CheckpointBody;
}

/** Returns the SHA-256 of a value's canonical JSON, hex. */
export function hashOf(value: CanonicalValue): string {
  return sha256Hex(canonicalJson(value));
}

/** Returns the combined hash `folded`, extended by `hash`: the SHA-256 of the two concatenated hex strings. */
export function foldHash(folded: string, hash: string): string {
  return sha256Hex(folded + hash);
}

/** Signs the body of a proof, or of another record. The body's `kind` says which. */
export function signBody<
  B extends ProofBody | CheckpointBody | { kind: string; [field: string]: CanonicalValue },
>(
  body: B,
  identity: NodeIdentity,
): { body: B; hash: string; key: string; signature: string } {
  const hash = hashOf({ ...body });
  return {
    body,
    hash,
    key: identity.publicKey.toBase64(),
    signature: identity.sign("hypercore/proof/1", new TextEncoder().encode(hash)).toBase64(),
  };
}

/** Reports whether the signature of a proof's hash is valid for the public key `key`. */
export function isSigned(hash: string, options: { key: Uint8Array; signature: Uint8Array }): boolean {
  return verify(options.key, "hypercore/proof/1", new TextEncoder().encode(hash), options.signature);
}

/** Formats a proof or checkpoint as a line of a proof log, without line feed. */
export function entryLine(entry: ProofEntry | CheckpointEntry): string {
  return canonicalJson({ ...entry, body: { ...entry.body } });
}

/** A parsed line of a proof log, with a valid hash and signature. */
export type ReadEntry = { key: Uint8Array } & ({ entry: ProofEntry } | { checkpoint: CheckpointEntry });

/**
 * Parses a line of a proof log, and verifies the format, hash and signature. The caller must still verify the
 * hash chain, and that the key belongs to the node. Returns the reason if the line is invalid.
 */
export function readLine(line: string): ReadEntry | { reason: string } {
  const shape = readShape(line);
  if ("reason" in shape) return shape;
  const { fields, parsed } = shape;
  const signer = signerOf(fields);
  if ("reason" in signer) return signer;
  const { key } = signer;
  if ("checkpoint" in parsed) return { key, checkpoint: fields as unknown as CheckpointEntry };
  if ("spec" in fields && hashOf(fields.spec) !== parsed.body.spec_hash) {
    return { reason: "its spec does not match spec_hash" };
  }
  return { key, entry: fields as unknown as ProofEntry };
}

/** Verifies the hash and signature of what {@linkcode signBody} returned. Returns the signing key, or the reason. */
export function signerOf(
  fields: Partial<Record<"body" | "hash" | "key" | "signature", CanonicalValue>>,
): { key: Uint8Array } | { reason: string } {
  const hash = hashOf(fields.body ?? null);
  if (hash !== fields.hash) return { reason: "its hash does not match its body" };
  const key = fromBase64(fields.key, PUBLIC_KEY_BYTES);
  const signature = fromBase64(fields.signature, SIGNATURE_BYTES);
  if (key === undefined || signature === undefined) return { reason: "its key or signature cannot be read" };
  return isSigned(hash, { key, signature }) ? { key } : { reason: "its signature does not match its key" };
}

/**
 * Parses a line of this node's own proof log without verifying the hash and signature. Returns undefined if
 * the format is invalid.
 */
export function peekLine(line: string): ProofEntry | CheckpointEntry | undefined {
  const shape = readShape(line);
  return "reason" in shape ? undefined : shape.fields as unknown as ProofEntry | CheckpointEntry;
}

/** Returns whether a line of a proof log has the values of labels, as the first line did until release 0.5.0. */
export function hasLabelValues(line: string): boolean {
  const entry = peekLine(line);
  return entry !== undefined && "spec" in entry && Object.keys(entry.spec?.labels ?? {}).length > 0;
}

interface Shape {
  fields: Record<string, CanonicalValue>;
  parsed: { body: ProofBody } | { checkpoint: CheckpointBody };
}

function readShape(line: string): Shape | { reason: string } {
  if (line.length > MAX_LINE_BYTES) return { reason: `it is longer than ${MAX_LINE_BYTES} bytes` };
  const read = parseCanonical(line);
  if ("reason" in read) return read;
  const { value } = read;
  if (!isObject(value)) return { reason: "it is not an object" };
  const fields = value as Record<string, CanonicalValue>;
  const names = Object.keys(fields).join();
  if (names !== "body,hash,key,signature" && names !== "body,hash,key,signature,spec") {
    return { reason: "it has missing or unknown fields" };
  }
  const parsed = parseBody(fields.body);
  if ("reason" in parsed) return parsed;
  if ("checkpoint" in parsed && "spec" in fields) return { reason: "it has missing or unknown fields" };
  if (typeof fields.hash !== "string") return { reason: "its hash is not a string" };
  return { fields, parsed };
}
