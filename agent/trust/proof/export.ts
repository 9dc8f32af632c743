import { canonicalJson, type CanonicalValue, parseCanonical } from "../../../runtime/lib/json.ts";
import {
  fromBase64,
  type IdentityClaim,
  isSameBytes,
  parseRotations,
  PUBLIC_KEY_BYTES,
  verifyClaim,
} from "../beacon/identity.ts";
import { MAX_LOG_BYTES } from "./log.ts";
import { type AnnouncedProof, type ProofVerdict, verifyInPortions } from "./verifier.ts";

/** Format in which a node sends one proof log to another node. Until 0.5.0, `proof export` wrote it too. */
const EXPORT_FORMAT = "hypercore-proof/1";
/**
 * Maximum size of an exported proof log, in bytes. It is enough for the longest log, plus a header with the
 * maximum number of key rotations.
 */
export const MAX_EXPORT_BYTES = MAX_LOG_BYTES + 131_072;

/** An exported proof log: the log's lines, and the identity of the node that signed them. */
export interface ProofExport {
  claim: IdentityClaim;
  workload: string;
  lines: string[];
}

/** Formats an export of a proof log: the node's identity, then the proofs, one canonical JSON value per line. */
export function exportText({ claim, workload, lines }: ProofExport): string {
  const header = canonicalJson({ format: EXPORT_FORMAT, ...identityFields(claim), workload });
  return [header, ...lines].map((line) => `${line}\n`).join("");
}

/** Returns the fields with which an export states a node's identity. */
export function identityFields(
  { nodeId, publicKey, rotations }: IdentityClaim,
): Record<string, CanonicalValue> {
  return {
    node_id: nodeId,
    public_key: publicKey.toBase64(),
    rotations: rotations.map((record) => ({ ...record })),
  };
}

/** Reports whether a file starts like the export of one proof log. */
export function isSingleLog(bytes: Uint8Array): boolean {
  const start = `{"format":"${EXPORT_FORMAT}"`;
  return new TextDecoder().decode(bytes.subarray(0, start.length)) === start;
}

/** Parses an exported proof log without verifying the proofs. Returns the reason if the format is invalid. */
export function parseExport(bytes: Uint8Array): ProofExport | { reason: string } {
  const read = textLines(bytes, MAX_EXPORT_BYTES);
  if ("reason" in read) return read;
  const [first, ...lines] = read;
  const invalid = (reason: string) => ({
    reason: `its first line is not the header of a proof export: ${reason}`,
  });
  const header = parseIdentity(first, ["format", "workload"]);
  if ("reason" in header) return invalid(header.reason);
  const { claim, fields: { format, workload } } = header;
  if (format !== EXPORT_FORMAT) return invalid(`format is not "${EXPORT_FORMAT}"`);
  return typeof workload === "string" ? { claim, workload, lines } : invalid("an id is not a string");
}

/** Splits an exported file into lines. Returns the reason if it is too large, not text, or cut off. */
export function textLines(bytes: Uint8Array, maxBytes: number): string[] | { reason: string } {
  if (bytes.length > maxBytes) return { reason: `it is larger than ${maxBytes} bytes` };
  let text: string;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return { reason: "it is not text" };
  }
  return text.endsWith("\n") ? text.slice(0, -1).split("\n") : { reason: "it is cut off" };
}

/**
 * Parses a line with {@linkcode identityFields} and the fields `others`, without verifying the identity.
 * Returns the reason if the line is malformed.
 */
export function parseIdentity(
  line: string,
  others: readonly string[] = [],
): { claim: IdentityClaim; fields: Record<string, CanonicalValue> } | { reason: string } {
  const read = parseCanonical(line);
  if ("reason" in read) return read;
  if (typeof read.value !== "object" || read.value === null) return { reason: "it is not an object" };
  const fields = read.value as Record<string, CanonicalValue>;
  if (Object.keys(fields).join() !== ["node_id", "public_key", "rotations", ...others].sort().join()) {
    return { reason: "it has missing or unknown fields" };
  }
  const publicKey = fromBase64(fields.public_key, PUBLIC_KEY_BYTES);
  if (publicKey === undefined) return { reason: "public_key is not 32 bytes in base64" };
  if (typeof fields.node_id !== "string") return { reason: "an id is not a string" };
  const parsed = parseRotations(fields.rotations);
  if ("reason" in parsed) return parsed;
  return { claim: { nodeId: fields.node_id, publicKey, rotations: parsed.rotations }, fields };
}

/** Expected properties of a proof log that was received from another node. */
export interface RemoteLogSource {
  /** Id of the node that wrote the log. */
  nodeId: string;
  workload: string;
  /**
   * Pinned identity of the node that wrote the log. If absent, the identity in the export is trusted, and
   * only the node id is checked.
   */
  claim?: IdentityClaim;
  announced?: AnnouncedProof;
  /** Hash of the proof to verify; the result is UNKNOWN if the log does not contain it. */
  wantedHash?: string;
}

/** Verdict on a proof log, and the node identity with which the log was verified. */
export interface RemoteVerdict {
  verdict: ProofVerdict;
  claim?: IdentityClaim;
}

/** Verifies a proof log that was received from another node as an export. */
export async function verifyExport(file: Uint8Array, source: RemoteLogSource): Promise<RemoteVerdict> {
  const { nodeId, workload, announced, wantedHash } = source;
  const read = parseExport(file);
  const given = "claim" in read ? read.claim : undefined;
  const claim = source.claim === undefined ? given : newerClaim(source.claim, given);
  if ("reason" in read) return { verdict: { result: "INVALID", reason: read.reason }, claim };
  if (claim !== undefined && claim.nodeId !== nodeId) {
    return { verdict: { result: "INVALID", reason: "it belongs to another node" }, claim };
  }
  return {
    verdict: await verifyInPortions(read.lines, { claim, workload, announced, wantedHash }),
    claim,
  };
}

/**
 * Returns the newer of two identities of a node. That is the exported identity (`given`) if it results from
 * key rotations of the pinned identity (`known`), and otherwise the pinned identity.
 */
function newerClaim(known: IdentityClaim, given: IdentityClaim | undefined): IdentityClaim {
  const at = known.rotations.length;
  if (given === undefined || given.nodeId !== known.nodeId || given.rotations.length <= at) return known;
  const verdict = verifyClaim(given);
  return "keys" in verdict && isSameBytes(verdict.keys[at], known.publicKey) ? given : known;
}
