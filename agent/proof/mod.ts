import type { ServiceImpl } from "@connectrpc/connect";
import type { ClusterMessage } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ProofService } from "../../proto/gen/hypercore/v1/proof_pb.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import type { IdentityClaim } from "../beacon/identity.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import type { NodeProofs } from "../node/proofs.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import { verifyExport } from "../proof/export.ts";
import { verifyMessage } from "./message.ts";
import { clusterProofs } from "./proof_forwarding.ts";

/** Timeout for fetching a proof log from another node, milliseconds. */
const EXPORT_MS = 10_000;

/** Dependencies of {@linkcode joinProofs}. */
export interface JoinProofsParts {
  view: Pick<ClusterView, "find" | "locate">;
  network: Pick<PeerNetwork, "client">;
  nodeName: string;
  /** Returns the verified identity of another node, if known. */
  claimOf?: (nodeId: string) => IdentityClaim | undefined;
  /** Called with the verification result of another node's proof log. */
  onVerdict?: (nodeId: string, result: "VALID" | "INVALID" | "UNKNOWN") => void;
}

/** Access to the proofs of all nodes. A proof is a signed record of a workload's resource use. */
export interface JoinedProofs {
  /** Proof API for clients. Forwards each call to the node that runs the workload, and verifies the returned proofs locally. */
  readonly service: ServiceImpl<typeof ProofService>;
  /** Answers a PROOF_VERIFY query; returns undefined for other messages. */
  answer(message: ClusterMessage): Promise<Uint8Array | undefined>;
}

/** Returns access to the proofs of all nodes, including this one. */
export function joinProofs(own: NodeProofs, parts: JoinProofsParts): JoinedProofs {
  const { view, network, nodeName, claimOf } = parts;
  const find = (id: string) => {
    try {
      return view.find(id);
    } catch (error) {
      if (error instanceof RuntimeError) return undefined; // invalid, unknown or ambiguous
      throw error;
    }
  };
  const queries = own.queries(async (workloadId, { wantedHash }) => {
    const found = find(workloadId);
    if (found === undefined || found.isSelf) return undefined;
    const { nodeId, isLive, workload: { id, proof } } = found;
    const claim = claimOf?.(nodeId);
    try {
      if (!isLive) throw new Error("its node is unreachable");
      const { file } = await network.client(ProofService, nodeId).export({ id }, { timeoutMs: EXPORT_MS });
      const facts = { nodeId, workload: id, claim, announcedHash: proof?.proofHash, wantedHash };
      return await verifyExport(file, facts);
    } catch (error) {
      // The proof log is unavailable, but the latest proof is also in the node's published state and can be verified.
      const newest = proof && claim && verifyMessage(proof, { claim, workload: id });
      if (newest !== undefined && "reason" in newest) {
        return { verdict: { result: "INVALID", reason: newest.reason }, claim };
      }
      const reason = reasonOf(error);
      return { verdict: { result: "UNKNOWN", reason: `the proofs cannot be had: ${reason}` }, claim };
    }
  });
  return {
    service: clusterProofs(own.service, {
      view,
      network,
      nodeName,
      claimOf,
      announcedHash: (id) => find(id)?.workload.proof?.proofHash,
      observe: own.observe,
      onVerdict: parts.onVerdict,
    }),
    answer: (message) => queries.answer(message),
  };
}
