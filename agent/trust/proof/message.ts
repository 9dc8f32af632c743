import { create } from "@bufbuild/protobuf";
import {
  type WorkloadProof,
  WorkloadProofSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type IdentityClaim, SIGNATURE_BYTES, verifyClaim } from "../beacon/identity.ts";
import type { ReputationEvent } from "../beacon/reputation.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { contradiction, contradictionBetween, NUMBER_FIELDS, parseBody, type ProofBody } from "./body.ts";
import { hashOf, isSigned, type ProofEntry } from "./entry.ts";
import type { AnnouncedProof } from "./verifier.ts";

/**
 * Fields of a proof's body that are omitted from `metrics` in {@linkcode WorkloadProof}, because the message has separate fields
 * for them.
 */
const OWN_FIELDS = new Set(["at_ms", "hypervisor_type"]);
/** Maximum number of entries in `metrics` of a received proof; valid proofs have fewer. */
const MAX_METRICS = 64;

/**
 * Converts a proof to a message for the node's published state. The message contains the whole proof, so that other nodes can
 * verify it.
 */
export function proofMessage({ body, hash, signature }: Omit<ProofEntry, "spec" | "key">): WorkloadProof {
  return create(WorkloadProofSchema, {
    proofHash: hash,
    proofSignature: Uint8Array.fromBase64(signature),
    metrics: Object.fromEntries(
      Object.entries(body).filter(([field]) => !OWN_FIELDS.has(field)).map((
        [field, value],
      ) => [field, String(value)]),
    ),
    proofTimestamp: BigInt(body.at_ms),
    hypervisorType: body.hypervisor_type,
  });
}

/**
 * Returns the hash and sequence number of the proof (a signed report of resource use) that a node has
 * announced in its published state.
 */
export function announcedProof(proof: WorkloadProof | undefined): AnnouncedProof | undefined {
  return proof && { hash: proof.proofHash, seq: Number(proof.metrics.seq) };
}

/**
 * Parses a proof from a node's published state, without verifying the hash and signature. Returns the reason
 * if the proof is malformed.
 */
export function bodyOfMessage(proof: WorkloadProof): { body: ProofBody } | { reason: string } {
  const entries = Object.entries(proof.metrics);
  if (entries.length > MAX_METRICS) return { reason: "it has too many metrics" };
  const fields: Record<string, string | number> = {
    at_ms: Number(proof.proofTimestamp),
    hypervisor_type: proof.hypervisorType,
  };
  for (const [field, text] of entries) {
    if (OWN_FIELDS.has(field)) return { reason: `${field} appears twice` };
    fields[field] = NUMBER_FIELDS.has(field) && /^(0|[1-9][0-9]{0,15})$/.test(text) ? Number(text) : text;
  }
  const parsed = parseBody(fields);
  if ("reason" in parsed) return parsed;
  return "body" in parsed ? parsed : { reason: "it is a checkpoint" };
}

/**
 * Verifies a proof from a node's published state: the hash, the signature by one of the node's keys, and the
 * consistency of the values. If an earlier proof of the same log is given as `known`, the two proofs must
 * also be consistent with each other. Returns the reason if the proof is invalid.
 */
export function verifyMessage(
  proof: WorkloadProof,
  options: { claim: IdentityClaim; workload: string; known?: ProofBody },
): { body: ProofBody } | { reason: string } {
  const read = bodyOfMessage(proof);
  if ("reason" in read) return read;
  const { body } = read;
  const { claim, workload, known } = options;
  if (body.workload !== workload) return { reason: "it belongs to another workload" };
  if (body.node !== claim.nodeId) return { reason: "it belongs to another node" };
  if (hashOf({ ...body }) !== proof.proofHash) return { reason: "its hash does not match its body" };
  const verdict = verifyClaim(claim);
  if ("reason" in verdict) return { reason: `the node's identity is invalid: ${verdict.reason}` };
  const signature = proof.proofSignature;
  // Try the node's newest key first, because most proofs are signed with that key.
  const isGenuine = signature.length === SIGNATURE_BYTES &&
    verdict.keys.toReversed().some((key) => isSigned(proof.proofHash, { key, signature }));
  if (!isGenuine) return { reason: "it is not signed by the node" };
  const problem = contradiction(body) ?? (known && contradictionToKnown(known, body));
  return problem === undefined ? { body } : { reason: problem };
}

function contradictionToKnown(known: ProofBody, body: ProofBody): string | undefined {
  // A duplicate or out-of-order proof contains nothing new.
  if (body.seq <= known.seq) return undefined;
  return contradictionBetween(known, body);
}

export interface ProofSampleOptions {
  /** Returns the workloads of the cluster. */
  list(): readonly ListedInstance[];
  /** Returns the verified identity of a node; undefined if no verified state of the node is known. */
  claimOf(nodeId: string): IdentityClaim | undefined;
  /** Returns a random integer from 0 (inclusive) to `limit` (exclusive). */
  random(limit: number): number;
}

/**
 * Spot-checks another node by verifying the published proof of a random workload on that node. Returns the
 * result as an event for the node's reputation. Returns undefined if there is no proof, or if the node's key
 * is unknown.
 */
export function sampleProof(
  options: ProofSampleOptions,
): { nodeId: string; reputationEvent: ReputationEvent } | undefined {
  const proven = options.list().filter(({ isSelf, isLive, workload }) =>
    !isSelf && isLive && workload.proof !== undefined
  );
  if (proven.length === 0) return undefined;
  const { nodeId, workload } = proven[options.random(proven.length)];
  const claim = options.claimOf(nodeId);
  if (claim === undefined) return undefined;
  const verdict = verifyMessage(workload.proof!, { claim, workload: workload.id });
  return { nodeId, reputationEvent: "reason" in verdict ? "proof-invalid" : "proof-valid" };
}
