import { Buffer } from "node:buffer";
import type { KeyObject } from "node:crypto";
// This module does not use @sigstore/verify, because version 4.1.5 needs the keys of the transparency log for
// any bundle with a log entry, and rejects cosign's P-384 signatures.
import { crypto, dsse } from "@sigstore/core";

/** An unverified signature in cosign's format. Verify it with {@linkcode isSignedBy} before trusting its payload. */
export interface ImageSignature {
  payload: Uint8Array;
  /** Payload type of a DSSE envelope; absent for the simple signing format. */
  payloadType?: string;
  signature: Uint8Array;
}

/** Value of `critical.type` in the payload of cosign's simple signing format. */
const SIMPLE_SIGNING = "cosign container image signature";
const IN_TOTO = "application/vnd.in-toto+json";
/**
 * Predicate type of signatures by `cosign sign`. Attestations, such as scan results, have other types and do not approve an
 * image.
 */
export const SIGN_PREDICATE = "https://sigstore.dev/cosign/sign/v1";
/** Hash algorithms of cosign's signatures. All are tried, because the choice depends on the key and is not recorded. */
const HASHES = ["sha256", "sha384", "sha512"];

/** Parses a public key in PEM. Throws if it is invalid. */
export function parsePublicKey(pem: string): KeyObject {
  return crypto.createPublicKey(pem.trim());
}

/** Verifies a signature with a public key. Returns whether it is valid. */
export function isSignedBy(key: KeyObject, { payload, payloadType, signature }: ImageSignature): boolean {
  const bytes = Buffer.from(payload);
  const signed = payloadType === undefined ? bytes : dsse.preAuthEncoding(payloadType, bytes);
  return HASHES.some((hash) => crypto.verify(signed, key, Buffer.from(signature), hash));
}

/** Returns the digests of the images that a signature approves. */
export function approvedDigests({ payload, payloadType }: ImageSignature): string[] {
  const text = new TextDecoder().decode(payload);
  if (payloadType === undefined) {
    const { critical } = parse<SimpleSigning>(text);
    const digest = critical?.image?.["docker-manifest-digest"];
    return critical?.type === SIMPLE_SIGNING && typeof digest === "string" ? [digest] : [];
  }
  if (payloadType !== IN_TOTO) return [];
  const { predicateType, subject } = parse<Statement>(text);
  if (predicateType !== SIGN_PREDICATE || !Array.isArray(subject)) return [];
  return subject.flatMap((each) => {
    const hex = each?.digest?.sha256;
    return typeof hex === "string" ? [`sha256:${hex}`] : [];
  });
}

/** Returns the signatures in a sigstore bundle; none if it has no DSSE envelope. */
export function bundledSignatures(bundle: Uint8Array): ImageSignature[] {
  const { payload, payloadType, signatures } = parse<Bundle>(new TextDecoder().decode(bundle)).dsseEnvelope ??
    {};
  if (typeof payload !== "string" || typeof payloadType !== "string" || !Array.isArray(signatures)) return [];
  return signatures.flatMap((each) =>
    typeof each?.sig === "string"
      ? [{ payload: Buffer.from(payload, "base64"), payloadType, signature: Buffer.from(each.sig, "base64") }]
      : []
  );
}

/** Type of untrusted JSON that should be a `T`: each field may be missing or have another type. */
type Untrusted<T> = { [K in keyof T]?: T[K] extends object ? Untrusted<T[K]> | null : unknown } | null;

interface SimpleSigning {
  critical: { type: string; image: { "docker-manifest-digest": string } };
}

interface Statement {
  predicateType: string;
  subject: { digest: { sha256: string } }[];
}

interface Bundle {
  dsseEnvelope: { payload: string; payloadType: string; signatures: { sig: string }[] };
}

/** Parses a JSON object. Returns an empty object if the text is anything else. */
function parse<T>(text: string): NonNullable<Untrusted<T>> {
  try {
    const value: unknown = JSON.parse(text);
    return typeof value === "object" && value !== null ? value as NonNullable<Untrusted<T>> : {};
  } catch {
    return {};
  }
}
