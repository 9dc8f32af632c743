/**
 * The file that `proof export` and `usage --export` write. It has records that several nodes have signed. The
 * exporting node adds a seal: its signature of the whole file, so that no line can be removed unnoticed.
 *
 * Line 1 has the format and the exporting node's identity, and line 2 is the seal. Each section that follows
 * consists of a node's identity and records of that node. See docs/reference/proofs.md.
 */

import { createHash } from "node:crypto";
import { canonicalJson, type CanonicalValue, parseCanonical } from "../../../runtime/lib/json.ts";
import { type IdentityClaim, isSameBytes, type NodeIdentity, verifyClaim } from "../beacon/identity.ts";
import { signBody, signerOf } from "./entry.ts";
import { identityFields, parseIdentity, textLines } from "./export.ts";

export const PROOFS_FORMAT = "hypercore-proof/2";
export const USAGE_FORMAT = "hypercore-usage/1";
/** Maximum size of a sealed file, in bytes. */
export const MAX_SEALED_BYTES = 256 << 20;

/** Records that one node has signed, as lines of canonical JSON. */
export interface Section {
  claim: IdentityClaim;
  lines: readonly string[];
  /** The workload that the records must belong to, if the file's header states it. */
  workload?: string;
}

export interface SealedContent {
  format: typeof PROOFS_FORMAT | typeof USAGE_FORMAT;
  /** What the exporting node states about the records, such as which ones it could not get. */
  about: Record<string, CanonicalValue>;
  sections: readonly Section[];
}

export interface SealedFile extends SealedContent {
  exporter: IdentityClaim;
}

/** Returns a file that is sealed by the node `identity`. */
export function sealFile(
  { format, about, sections }: SealedContent,
  { identity, nowMs }: { identity: NodeIdentity; nowMs: number },
): Uint8Array<ArrayBuffer> {
  const header = canonicalJson({ format, ...identityFields(identity) });
  const rest = sections.flatMap(({ claim, lines }) => [canonicalJson(identityFields(claim)), ...lines]);
  const sha256 = hashOfLines([header, ...rest]);
  const seal = signBody({ v: 1, kind: "seal", node: identity.nodeId, at_ms: nowMs, about, sha256 }, identity);
  return new TextEncoder().encode([header, canonicalJson(seal), ...rest, ""].join("\n"));
}

/**
 * Parses a sealed file and verifies the seal. The caller must still verify the sections. Returns the reason
 * if the file is invalid.
 */
export function openSealed(bytes: Uint8Array): SealedFile | { reason: string } {
  const lines = textLines(bytes, MAX_SEALED_BYTES);
  if ("reason" in lines) return lines;
  const [sealLine = ""] = lines.splice(1, 1);
  const header = parseIdentity(lines[0], ["format"]);
  if ("reason" in header) {
    return { reason: `its first line is not the header of an export: ${header.reason}` };
  }
  const { claim: exporter, fields: { format } } = header;
  if (format !== PROOFS_FORMAT && format !== USAGE_FORMAT) return { reason: "its format is unknown" };
  const seal = readSeal(sealLine, exporter);
  if ("reason" in seal) return { reason: `its seal is invalid: ${seal.reason}` };
  if (seal.sha256 !== hashOfLines(lines)) return { reason: "it was changed after the export" };
  const sections: { claim: IdentityClaim; lines: string[] }[] = [];
  for (const line of lines.slice(1)) {
    if (sections.length > 0 && !line.startsWith('{"node_id":')) {
      sections.at(-1)!.lines.push(line);
      continue;
    }
    const identity = parseIdentity(line);
    if ("reason" in identity) return { reason: `the identity of a node is invalid: ${identity.reason}` };
    sections.push({ claim: identity.claim, lines: [] });
  }
  return { format, exporter, about: seal.about, sections };
}

interface Seal {
  about: SealedContent["about"];
  /** Hash of the file without the seal's own line. */
  sha256: string;
}

function readSeal(line: string, exporter: IdentityClaim): Seal | { reason: string } {
  const identity = verifyClaim(exporter);
  if ("reason" in identity) return identity;
  const read = parseCanonical(line);
  if ("reason" in read) return read;
  const fields = Object(read.value);
  const signer = signerOf(fields);
  if ("reason" in signer) return signer;
  if (!isSameBytes(signer.key, exporter.publicKey)) return { reason: "another node has signed it" };
  const { v, kind, about, sha256 } = Object(fields.body);
  return v === 1 && kind === "seal" ? { about: Object(about), sha256 } : { reason: "it is not a seal" };
}

function hashOfLines(lines: readonly string[]): string {
  const hash = createHash("sha256");
  for (const line of lines) hash.update(`${line}\n`);
  return hash.digest("hex");
}
