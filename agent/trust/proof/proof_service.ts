import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type {
  ProofService,
  ProofSummarySchema,
  VerifyProofResponseSchema,
} from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import type { ProofObservation, ProofRecorder } from "./recorder.ts";
import { slotHolder } from "../../rpc/principal.ts";
import { parseIdOrName } from "../../spec/mod.ts";
import type { Workload } from "../../workloads/workload.ts";
import { exportText } from "./export.ts";
import type { ProofSummary, ProofVerdict } from "./verifier.ts";

/** Maximum number of concurrent calls that read or verify proofs. Further calls get `resource_exhausted`. */
export const MAX_PROOF_CALLS = 16;
/**
 * Maximum number of proofs in a response. Beyond the limit, only the newest are returned. In practice a
 * workload always has fewer, because the size of a proof log is limited.
 */
export const MAX_SHOWN_PROOFS = 4_096;

export interface ProofServiceOptions {
  recorder: ProofRecorder;
  identity: NodeIdentity;
  nodeName: string;
  /** Finds a workload by id or name. Throws if the workload does not run on this node. */
  get(idOrName: string): Workload;
  observe: (observation: ProofObservation) => void;
}

/** Returns the proof service for other nodes, which knows only this node's logs. */
export function proofService(options: ProofServiceOptions): ServiceImpl<typeof ProofService> {
  const { recorder, identity, nodeName, observe } = options;
  const slots = new Slots("calls for proofs", MAX_PROOF_CALLS);
  return {
    async show(request, context) {
      using _slot = slots.take(slotHolder(context));
      const workloadId = await find(options, request.id);
      const lines = await recorder.lines(workloadId);
      return { workloadId, entries: newestLines(lines, request.count) };
    },
    async verify(request, context) {
      using _slot = slots.take(slotHolder(context));
      const workloadId = await find(options, request.id);
      const verdict = await recorder.verify(workloadId, { wantedHash: request.proofHash || undefined });
      observe({ kind: "verified", result: verdict.result });
      return verdictMessage(verdict, { workloadId, nodeId: identity.nodeId, verifiedBy: nodeName });
    },
    async export(request, context) {
      using _slot = slots.take(slotHolder(context));
      return await exportOwnLog(request.id, options);
    },
  };
}

/** Returns this node's proof log of a workload, with the node's identity. Throws `not-found`. */
export async function exportOwnLog(
  idOrName: string,
  options: ProofServiceOptions,
): Promise<{ workloadId: string; file: Uint8Array<ArrayBuffer> }> {
  const workloadId = await find(options, idOrName);
  const lines = await options.recorder.lines(workloadId);
  const text = exportText({ claim: options.identity, workload: workloadId, lines });
  return { workloadId, file: new TextEncoder().encode(text) };
}

/** Returns the lines of a log that `ShowProofRequest.count` asks for. */
export function newestLines(lines: readonly string[], count: number): string[] {
  return lines.slice(-Math.min(count || 1, MAX_SHOWN_PROOFS));
}

/** Converts the result of a verification to a response of the API. */
export function verdictMessage(
  verdict: ProofVerdict,
  names: { workloadId: string; nodeId: string; verifiedBy: string },
): MessageInitShape<typeof VerifyProofResponseSchema> {
  const { result } = verdict;
  if (result !== "VALID") {
    const badSeq = result === "INVALID" ? BigInt(verdict.seq ?? 0) : 0n;
    return { ...names, result, reason: verdict.reason, badSeq };
  }
  return { ...names, result, summary: summaryMessage(verdict.summary) };
}

/** Converts the summary of valid proofs to a message of the API. */
export function summaryMessage(summary: ProofSummary): MessageInitShape<typeof ProofSummarySchema> {
  const { first, last, lastHash, count, dropped, cpuUs, wallMs } = summary;
  return {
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
  };
}

/**
 * Returns the id of the workload with this id or name. If the workload no longer runs on this node, its
 * proofs of resource use can be found only by its id. Throws `not-found`.
 */
async function find({ get, recorder }: ProofServiceOptions, idOrName: string): Promise<string> {
  const key = parseIdOrName(idOrName);
  try {
    return get(key).id;
  } catch (error) {
    if (!(error instanceof RuntimeError && error.code === "not-found")) throw error;
  }
  if (await recorder.has(key)) return key;
  throw cannot(`find proofs of workload "${key}"`, "not-found", "none are kept on this node");
}
