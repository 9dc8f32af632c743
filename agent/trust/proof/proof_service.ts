import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import { ProofService, type VerifyProofResponseSchema } from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import type { IdentityClaim, NodeIdentity } from "../beacon/identity.ts";
import type { ClusterView, Location } from "../../cluster/state/cluster_view.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { ProofObservation, ProofRecorder } from "./recorder.ts";
import { principalOf, slotHolder } from "../../rpc/principal.ts";
import { parseIdOrName } from "../../spec/mod.ts";
import type { Workload } from "../../workloads/workload.ts";
import { hasLabelValues } from "./entry.ts";
import { exportText, verifyExport } from "./export.ts";
import type { AnnouncedProof, ProofVerdict } from "./verifier.ts";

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

/** Returns the proof service for this node's workloads. */
export function proofService(options: ProofServiceOptions): ServiceImpl<typeof ProofService> {
  const { recorder, identity, nodeName, observe } = options;
  const slots = new Slots("calls for proofs", MAX_PROOF_CALLS);
  return {
    async show(request, context) {
      using _slot = slots.take(slotHolder(context));
      const workloadId = await find(options, request.id);
      const lines = await recorder.lines(workloadId);
      return { workloadId, entries: lines.slice(-Math.min(request.count || 1, MAX_SHOWN_PROOFS)) };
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
      const workloadId = await find(options, request.id);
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
  names: { workloadId: string; nodeId: string; verifiedBy: string },
): MessageInitShape<typeof VerifyProofResponseSchema> {
  const { result } = verdict;
  if (result !== "VALID") {
    const badSeq = result === "INVALID" ? BigInt(verdict.seq ?? 0) : 0n;
    return { ...names, result, reason: verdict.reason, badSeq };
  }
  const { first, last, lastHash, count, dropped, cpuUs, wallMs } = verdict.summary;
  return {
    ...names,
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
  throw new RuntimeError("not-found", `Cannot find proofs of workload "${key}": none are kept on this node`);
}

type Proofs = ServiceImpl<typeof ProofService>;

export interface ClusterProofsOptions {
  view: Pick<ClusterView, "locate">;
  network: Pick<PeerNetwork, "client">;
  nodeName: string;
  /**
   * Returns the identity key that this node has pinned for another node. If the other node's proofs come with
   * a newer key, that key is accepted only if a chain of key rotations leads to it from the pinned key.
   */
  claimOf: (nodeId: string) => IdentityClaim | undefined;
  /**
   * Returns the latest proof (a signed report of resource use) that a workload's node has published for the
   * workload.
   */
  announced: (workloadId: string) => AnnouncedProof | undefined;
  observe: (observation: ProofObservation) => void;
  /** Called with the result of verifying the proofs of another node's workload. */
  onVerdict: (nodeId: string, result: "VALID" | "INVALID" | "UNKNOWN") => void;
}

/**
 * Returns the proof service for the whole cluster, which forwards calls to the workload's node. `verify` does not trust that node:
 * it fetches the proofs and verifies them on this node.
 */
export function clusterProofs(local: Proofs, options: ClusterProofsOptions): Proofs {
  const remote = (nodeId: string) => options.network.client(ProofService, nodeId);
  const locate = (id: string): Location => {
    try {
      return options.view.locate(id);
    } catch (error) {
      // If no node has the workload, look on this node. A node keeps the usage reports (proofs) of a stopped
      // workload for a day.
      if (error instanceof RuntimeError && error.code === "not-found") return { id };
      throw error;
    }
  };
  return {
    async show(request, context) {
      const { id, nodeId } = locate(request.id);
      const shown = nodeId === undefined
        ? await local.show({ ...request, id }, context)
        : await remote(nodeId).show({ id, count: request.count }, { signal: context.signal });
      if (principalOf(context)?.role === "read") refuseLabelValues(id, shown.entries ?? []);
      return shown;
    },
    async export(request, context) {
      const { id, nodeId } = locate(request.id);
      const exported = nodeId === undefined
        ? await local.export({ ...request, id }, context)
        : await remote(nodeId).export({ id }, { signal: context.signal });
      if (principalOf(context)?.role === "read") {
        refuseLabelValues(id, new TextDecoder().decode(exported.file).split("\n"));
      }
      return exported;
    },
    async verify(request, context) {
      const { id, nodeId } = locate(request.id);
      if (nodeId === undefined) return await local.verify({ ...request, id }, context);
      const call = { signal: context.signal };
      const { file } = await remote(nodeId).export({ id }, call);
      const { verdict } = await verifyExport(file, {
        nodeId,
        workload: id,
        claim: options.claimOf(nodeId),
        announced: options.announced(id),
        wantedHash: request.proofHash || undefined,
      });
      options.observe({ kind: "verified", result: verdict.result });
      options.onVerdict(nodeId, verdict.result);
      return verdictMessage(verdict, { workloadId: id, nodeId, verifiedBy: options.nodeName });
    },
  };
}

/** Throws `denied` if proofs contain the values of labels. Without those values, the proofs would be invalid. */
function refuseLabelValues(id: string, lines: readonly string[]): void {
  if (!lines.some(hasLabelValues)) return;
  throw new RuntimeError(
    "denied",
    `Cannot show the first proof of workload "${id}": an earlier release stored the values of labels in it; use a token with the role operate`,
  );
}
