import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type { ProofService, VerifyProofResponseSchema } from "../../proto/gen/hypercore/v1/proof_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { Slots } from "../../runtime/lib/locks.ts";
import type { IdentityClaim, NodeIdentity } from "../beacon/identity.ts";
import type { ProofObservation, ProofRecorder } from "../proof/recorder.ts";
import { slotHolder } from "../rpc/principal.ts";
import { parseIdOrName } from "../spec/mod.ts";
import type { Workload } from "../workloads/workload.ts";
import { exportText } from "./export.ts";
import type { ProofVerdict } from "./verifier.ts";

/** Maximum number of concurrent calls that read or verify proofs. */
export const MAX_PROOF_CALLS = 16;
/** Maximum number of proofs in a response. A workload always has fewer, because the size of its proof log is limited. */
export const MAX_SHOWN_PROOFS = 4_096;

/** Dependencies of {@linkcode proofService}. */
export interface ProofServiceParts {
  recorder: ProofRecorder;
  identity: NodeIdentity;
  nodeName: string;
  /** Finds a workload by id or name; throws if it does not run here. */
  get(idOrName: string): Workload;
  observe?: (observation: ProofObservation) => void;
}

/** Returns the proof service for this node's workloads. */
export function proofService(parts: ProofServiceParts): ServiceImpl<typeof ProofService> {
  const { recorder, identity, nodeName, observe } = parts;
  const slots = new Slots("calls for proofs", MAX_PROOF_CALLS);
  return {
    async show(request, context) {
      using _slot = slots.take(slotHolder(context));
      const workloadId = await find(parts, request.id);
      const lines = await recorder.lines(workloadId);
      return { workloadId, entries: lines.slice(-Math.min(request.count || 1, MAX_SHOWN_PROOFS)) };
    },
    async verify(request, context) {
      using _slot = slots.take(slotHolder(context));
      const workloadId = await find(parts, request.id);
      const verdict = await recorder.verify(workloadId, { wantedHash: request.proofHash || undefined });
      observe?.({ kind: "verified", result: verdict.result });
      return verdictMessage(verdict, { workloadId, nodeId: identity.nodeId, verifiedBy: nodeName });
    },
    async export(request, context) {
      using _slot = slots.take(slotHolder(context));
      const workloadId = await find(parts, request.id);
      const { nodeId, publicKey, rotations } = identity;
      const claim: IdentityClaim = { nodeId, publicKey, rotations };
      const text = exportText({ claim, workload: workloadId, lines: await recorder.lines(workloadId) });
      return { workloadId, file: new TextEncoder().encode(text) as Uint8Array<ArrayBuffer> };
    },
  };
}

/** Converts the result of a verification to a response of the API. */
export function verdictMessage(
  verdict: ProofVerdict,
  facts: { workloadId: string; nodeId: string; verifiedBy: string },
): MessageInitShape<typeof VerifyProofResponseSchema> {
  const { result } = verdict;
  if (result !== "VALID") {
    const badSeq = result === "INVALID" ? BigInt(verdict.seq ?? 0) : 0n;
    return { ...facts, result, reason: verdict.reason, badSeq };
  }
  const { first, last, lastHash, count, dropped, cpuUs, wallMs } = verdict.summary;
  return {
    ...facts,
    result,
    summary: {
      count: BigInt(count),
      dropped: BigInt(dropped),
      lastHash,
      firstAtMs: BigInt(first.at_ms),
      lastAtMs: BigInt(last.at_ms),
      generation: BigInt(last.generation),
      cpuUs: BigInt(cpuUs),
      wallMs: BigInt(wallMs),
      imageDigest: last.image_digest,
      hypervisorType: last.hypervisor_type,
    },
  };
}

/**
 * Returns the id of the workload with this id or name. If the workload no longer runs on this node and only its proofs remain, only
 * the id is accepted. Throws `not-found`.
 */
async function find({ get, recorder }: ProofServiceParts, idOrName: string): Promise<string> {
  const key = parseIdOrName(idOrName);
  try {
    return get(key).id;
  } catch (error) {
    if (!(error instanceof RuntimeError && error.code === "not-found")) throw error;
  }
  if (await recorder.has(key)) return key;
  throw new RuntimeError("not-found", `Cannot find proofs of workload "${key}": none are kept on this node`);
}
