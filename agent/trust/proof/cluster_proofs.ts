import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import type { ProofService } from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { principalOf, scopeOf, slotHolder } from "../../rpc/principal.ts";
import type { IdentityClaim, NodeIdentity } from "../beacon/identity.ts";
import type { CollectedLog, ProofCollector } from "./collector.ts";
import { hasLabelValues, peekLine } from "./entry.ts";
import { parseExport, verifyExport } from "./export.ts";
import { MAX_PROOF_CALLS, newestLines } from "./proof_service.ts";
import type { ProofObservation } from "./recorder.ts";
import { combinedVerdict } from "./runs.ts";
import { PROOFS_FORMAT, sealFile, type Section } from "./sealed_file.ts";
import type { ProofVerdict } from "./verifier.ts";

export interface ClusterProofsOptions {
  collector: Pick<ProofCollector, "collect">;
  /** Returns the id of the replica or workload that other commands would choose for a name, if it exists. */
  currentId(idOrName: string): string | undefined;
  identity: NodeIdentity;
  nodeName: string;
  /**
   * Returns the identity key that this node has pinned for another node. If the other node's proofs come with
   * a newer key, that key is accepted only if a chain of key rotations leads to it from the pinned key.
   */
  claimOf: (nodeId: string) => IdentityClaim | undefined;
  observe: (observation: ProofObservation) => void;
  /** Receives the result for each log of another node. */
  onVerdict(nodeId: string, result: ProofVerdict["result"]): void;
}

/** Returns the proof service for clients. It collects the proofs from all nodes, and verifies them on this node. */
export function clusterProofs(options: ClusterProofsOptions): ServiceImpl<typeof ProofService> {
  const { collector, identity, nodeName } = options;
  const slots = new Slots("calls for proofs", MAX_PROOF_CALLS);
  const collect = (id: string, context: HandlerContext) =>
    collector.collect(id, { scope: scopeOf(context), signal: context.signal });
  return {
    async show({ id, count }, context) {
      using _slot = slots.take(slotHolder(context));
      const currentId = options.currentId(id);
      const isVisible = currentId !== undefined && (scopeOf(context)?.includes(currentId) ?? true);
      const { logs, missing } = await collect(isVisible ? currentId : id, context);
      const newest = oldestFirst(logs).at(-1);
      if (newest === undefined && missing.length > 0) {
        throw cannot(`show the proofs of "${id}"`, "unavailable", missing.join("; "));
      }
      const { workloadId = currentId ?? id, lines = [] } = newest ?? {};
      const entries = newestLines(lines, count);
      refuseLabelValues({ workloadId, lines: entries }, context);
      return { workloadId, entries };
    },
    async export({ id }, context) {
      using _slot = slots.take(slotHolder(context));
      const collected = await collect(id, context);
      const logs = oldestFirst(collected.logs);
      for (const log of logs) refuseLabelValues(log, context);
      const about = { subject: id, missing: collected.missing };
      const content = { format: PROOFS_FORMAT, about, sections: logs.map(sectionOf) } as const;
      return {
        workloadId: logs.at(-1)?.workloadId,
        file: sealFile(content, { identity, nowMs: Date.now() }),
      };
    },
    async verify({ id, proofHash }, context) {
      using _slot = slots.take(slotHolder(context));
      const { logs, missing } = await collect(id, context);
      const verified = [];
      for (const log of logs) {
        const { nodeId, workloadId: workload, announced, isOwn } = log;
        const claim = isOwn ? identity : options.claimOf(nodeId);
        const { verdict } = await verifyExport(log.file, { nodeId, workload, claim, announced });
        options.observe({ kind: "verified", result: verdict.result });
        if (!isOwn) options.onVerdict(nodeId, verdict.result);
        verified.push({ ...log, verdict });
      }
      return {
        ...combinedVerdict(verified, { missing, wantedHash: proofHash || undefined }),
        verifiedBy: nodeName,
      };
    },
  };
}

/** Sorts logs by the start of their last run. A moved workload's old instance stops after the new one has started. */
function oldestFirst(logs: readonly CollectedLog[]): CollectedLog[] {
  const startOf = ({ lines }: CollectedLog) => {
    const body = peekLine(lines.at(-1) ?? "")?.body;
    return body !== undefined && "started_at_ms" in body ? body.started_at_ms : 0;
  };
  return logs.toSorted((a, b) => startOf(a) - startOf(b));
}

function sectionOf({ file, workloadId, nodeId }: CollectedLog): Section {
  const read = parseExport(file);
  if ("claim" in read && read.claim.nodeId === nodeId) return read;
  const reason = `node ${nodeId} sent an invalid log`;
  throw cannot(`export the proofs of workload "${workloadId}"`, "failed", reason);
}

/**
 * Throws `denied` for the role `read` if proofs contain the values of labels. Without those values, the proofs
 * would be invalid.
 */
function refuseLabelValues(
  { workloadId, lines }: Pick<CollectedLog, "workloadId" | "lines">,
  context: HandlerContext,
): void {
  if (principalOf(context)?.role !== "read" || !lines.some(hasLabelValues)) return;
  const reason = "an earlier release stored the values of labels in it; use a token with the role operate";
  throw cannot(`show the first proof of workload "${workloadId}"`, "denied", reason);
}
