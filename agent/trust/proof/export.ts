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

/** Format name in the first line of an exported proof log. */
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
  const header = canonicalJson({
    format: EXPORT_FORMAT,
    node_id: claim.nodeId,
    public_key: claim.publicKey.toBase64(),
    rotations: claim.rotations.map((record) => ({ ...record })),
    workload,
  });
  return [header, ...lines].map((line) => `${line}\n`).join("");
}

/** Parses an exported proof log without verifying the proofs. Returns the reason if the format is invalid. */
export function parseExport(bytes: Uint8Array): ProofExport | { reason: string } {
  if (bytes.length > MAX_EXPORT_BYTES) return { reason: `it is larger than ${MAX_EXPORT_BYTES} bytes` };
  let text: string;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return { reason: "it is not text" };
  }
  if (!text.endsWith("\n")) return { reason: "it is cut off" };
  const [first, ...lines] = text.slice(0, -1).split("\n");
  const header = parseHeader(first);
  return "reason" in header
    ? { reason: `its first line is not the header of a proof export: ${header.reason}` }
    : { ...header, lines };
}

function parseHeader(line: string): Omit<ProofExport, "lines"> | { reason: string } {
  const read = parseCanonical(line);
  if ("reason" in read) return read;
  if (typeof read.value !== "object" || read.value === null) return { reason: "it is not an object" };
  const fields = read.value as Record<string, CanonicalValue>;
  if (fields.format !== EXPORT_FORMAT) return { reason: `format is not "${EXPORT_FORMAT}"` };
  if (Object.keys(fields).join() !== "format,node_id,public_key,rotations,workload") {
    return { reason: "it has missing or unknown fields" };
  }
  const { node_id, public_key, workload } = fields;
  const publicKey = fromBase64(public_key, PUBLIC_KEY_BYTES);
  if (publicKey === undefined) return { reason: "public_key is not 32 bytes in base64" };
  if (typeof node_id !== "string" || typeof workload !== "string") return { reason: "an id is not a string" };
  const parsed = parseRotations(fields.rotations);
  if ("reason" in parsed) return parsed;
  return { claim: { nodeId: node_id, publicKey, rotations: parsed.rotations }, workload };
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
