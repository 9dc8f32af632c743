import { Buffer } from "node:buffer";
import { createPublicKey } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import { normalizePem } from "../../../runtime/lib/text_files/credentials.ts";
import {
  type VerifyProofResponse,
  VerifyProofResponseSchema,
} from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import type { GetUsageResponse } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import {
  fromBase64,
  type IdentityClaim,
  isSameBytes,
  PUBLIC_KEY_BYTES,
  verifyClaim,
} from "../../../agent/trust/beacon/identity.ts";
import { peekLine } from "../../../agent/trust/proof/entry.ts";
import { isSingleLog, parseExport } from "../../../agent/trust/proof/export.ts";
import { combinedVerdict } from "../../../agent/trust/proof/runs.ts";
import {
  MAX_SEALED_BYTES,
  openSealed,
  PROOFS_FORMAT,
  type SealedFile,
} from "../../../agent/trust/proof/sealed_file.ts";
import { verifyLines } from "../../../agent/trust/proof/verifier.ts";
import { verifyUsage } from "../../../agent/trust/usage/export.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import { orUsageError } from "../../parse/values.ts";

/** Result of verifying an exported file. */
export interface FileVerdict {
  verdict: VerifyProofResponse;
  /** The totals and the exporting node's id, if the file is a genuine export of usage. */
  usage?: { report: GetUsageResponse; exportedBy: string };
  /** Warning that no public key or node id was given, so that anyone could have written the file. */
  note?: string;
}

/** The nodes that the user trusts, by id or by key. */
interface Anchors {
  nodeIds?: string[];
  key?: Uint8Array;
}

/** Verifies a file from `proof export` or `usage --export`, without an agent. */
export async function verifyFile(
  file: string,
  options: { publicKey?: string; nodeId?: string; hash?: string },
  io: Io,
): Promise<FileVerdict> {
  const key = options.publicKey === undefined ? undefined : readKey(options.publicKey, io);
  const anchors = { key, nodeIds: options.nodeId?.split(",") };
  const read = openExport(await readFile(file));
  if ("reason" in read) return { verdict: invalid(read.reason) };
  const distrust = distrustOf(read, anchors);
  if (distrust !== undefined) return { verdict: invalid(distrust) };
  const note = key === undefined && options.nodeId === undefined
    ? `the signer ${read.exporter.nodeId} was not compared with a node you trust; get that node's id with "hypercore node identity show", and pass it as --node-id`
    : undefined;
  if (read.format === PROOFS_FORMAT) return { verdict: verifyProofs(read, options.hash), note };
  if (options.hash !== undefined) {
    throw new UsageError("--hash applies to proofs, but the file contains usage");
  }
  const report = verifyUsage(read);
  if ("reason" in report) return { verdict: invalid(report.reason) };
  const verdict = create(
    VerifyProofResponseSchema,
    report.gaps.length === 0
      ? { result: "VALID" }
      : { result: "INCOMPLETE", reason: "the records are genuine, but there are gaps" },
  );
  return { verdict, usage: { report, exportedBy: read.exporter.nodeId }, note };
}

/** Opens a sealed file. A file of release 0.5.0 has one log and no seal, and counts as exported by the log's node. */
function openExport(bytes: Uint8Array): SealedFile | { reason: string } {
  if (!isSingleLog(bytes)) return openSealed(bytes);
  const log = parseExport(bytes);
  return "reason" in log ? log : { format: PROOFS_FORMAT, about: {}, exporter: log.claim, sections: [log] };
}

/**
 * Returns why a file is not from the trusted nodes. Either the exporting node must be trusted, which vouches for
 * the others, or every node that has signed proofs.
 */
function distrustOf(
  { format, exporter, sections }: SealedFile,
  { nodeIds, key }: Anchors,
): string | undefined {
  const reasonAgainst = (claim: IdentityClaim) => {
    if (nodeIds?.includes(claim.nodeId) === false) return `it comes from node ${claim.nodeId}`;
    const identity = verifyClaim(claim);
    const hasKey = key === undefined ||
      ("keys" in identity && identity.keys.some((each) => isSameBytes(each, key)));
    return hasKey ? undefined : "its node never had the given key";
  };
  const areSignersTrusted = format === PROOFS_FORMAT && sections.length > 0 &&
    sections.every(({ claim }) => reasonAgainst(claim) === undefined);
  return areSignersTrusted ? undefined : reasonAgainst(exporter);
}

function verifyProofs({ about, sections }: SealedFile, wantedHash: string | undefined): VerifyProofResponse {
  const logs = sections.map(({ claim, lines, workload }) => {
    const workloadId = workload ?? peekLine(lines[0] ?? "")?.body.workload ?? "";
    const verdict = verifyLines(lines, { claim, workload: workloadId });
    return { workloadId, nodeId: claim.nodeId, lines, verdict };
  });
  if (new Set(logs.map(({ workloadId, nodeId }) => `${workloadId} ${nodeId}`)).size < logs.length) {
    return invalid("it contains a log twice");
  }
  const missing = Array.isArray(about.missing) ? about.missing.map(String) : [];
  return combinedVerdict(logs, { missing, wantedHash });
}

function invalid(reason: string): VerifyProofResponse {
  return create(VerifyProofResponseSchema, { result: "INVALID", reason });
}

/** Parses a public key that the user gave in base64 or as the path of a PEM file. */
function readKey(text: string, io: Io): Uint8Array {
  const bare = fromBase64(text.trim(), PUBLIC_KEY_BYTES);
  if (bare !== undefined) return bare;
  return orUsageError(() => {
    const key = createPublicKey(normalizePem(io.readTextFile(text)));
    if (key.asymmetricKeyType !== "ed25519") throw new Error("its key is not Ed25519");
    return new Uint8Array(
      Buffer.from(key.export({ format: "der", type: "spki" })).subarray(-PUBLIC_KEY_BYTES),
    );
  }, `--public-key: "${printable(text)}" is neither a key in base64 nor a PEM file`);
}

async function readFile(path: string): Promise<Uint8Array> {
  try {
    using file = await Deno.open(path);
    const { isDirectory, size } = await file.stat();
    if (isDirectory) throw new Error("it is a directory");
    if (size > MAX_SEALED_BYTES) throw new Error(`it is larger than ${MAX_SEALED_BYTES} bytes`);
    return new Uint8Array(await new Response(file.readable).arrayBuffer());
  } catch (error) {
    throw new CommandError(`Cannot read "${path}": ${(error as Error).message}`, exitCode.failed, {
      cause: error,
    });
  }
}
