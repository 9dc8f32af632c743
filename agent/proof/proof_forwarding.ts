import type { ServiceImpl } from "@connectrpc/connect";
import { ProofService } from "../../proto/gen/hypercore/v1/proof_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { IdentityClaim } from "../beacon/identity.ts";
import type { Location } from "../cluster/cluster_view.ts";
import type { ForwardingParts } from "../forwarding/workload_forwarding.ts";
import { verifyExport } from "../proof/export.ts";
import type { ProofObservation } from "../proof/recorder.ts";
import { verdictMessage } from "./proof_service.ts";

type Proofs = ServiceImpl<typeof ProofService>;

/** Dependencies of {@linkcode clusterProofs}. */
export interface ProofForwardingParts extends Pick<ForwardingParts, "network"> {
  view: Pick<ForwardingParts["view"], "locate">;
  nodeName: string;
  /**
   * Returns the pinned identity of a node. A newer key in the node's proof export is accepted only if a chain of key rotations
   * connects it to the pinned key.
   */
  claimOf?: (nodeId: string) => IdentityClaim | undefined;
  /** Returns the hash of a workload's newest proof, as published in the state of its node. */
  announcedHash?: (workloadId: string) => string | undefined;
  observe?: (observation: ProofObservation) => void;
  /** Called with the result of verifying the proofs of another node's workload. */
  onVerdict?: (nodeId: string, result: "VALID" | "INVALID" | "UNKNOWN") => void;
}

/**
 * Returns the proof service for the whole cluster, which forwards calls to the workload's node. `verify` does not trust that node:
 * it fetches the proofs and verifies them on this node.
 */
export function clusterProofs(local: Proofs, parts: ProofForwardingParts): Proofs {
  const remote = (nodeId: string) => parts.network.client(ProofService, nodeId);
  const locate = (id: string): Location => {
    try {
      return parts.view.locate(id);
    } catch (error) {
      // Falls back to this node, which keeps the proofs of a stopped workload for a day.
      if (error instanceof RuntimeError && error.code === "not-found") return { id };
      throw error;
    }
  };
  return {
    show(request, context) {
      const { id, nodeId } = locate(request.id);
      if (nodeId === undefined) return local.show({ ...request, id }, context);
      return remote(nodeId).show({ id, count: request.count }, {
        signal: context.signal,
      });
    },
    export(request, context) {
      const { id, nodeId } = locate(request.id);
      if (nodeId === undefined) return local.export({ ...request, id }, context);
      return remote(nodeId).export({ id }, { signal: context.signal });
    },
    async verify(request, context) {
      const { id, nodeId } = locate(request.id);
      if (nodeId === undefined) return await local.verify({ ...request, id }, context);
      const call = { signal: context.signal };
      const { file } = await remote(nodeId).export({ id }, call);
      const { verdict } = await verifyExport(file, {
        nodeId,
        workload: id,
        claim: parts.claimOf?.(nodeId),
        announcedHash: parts.announcedHash?.(id),
        wantedHash: request.proofHash || undefined,
      });
      parts.observe?.({ kind: "verified", result: verdict.result });
      parts.onVerdict?.(nodeId, verdict.result);
      return verdictMessage(verdict, { workloadId: id, nodeId, verifiedBy: parts.nodeName });
    },
  };
}
