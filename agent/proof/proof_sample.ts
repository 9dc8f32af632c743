import type { IdentityClaim } from "../beacon/identity.ts";
import type { Deed } from "../beacon/reputation.ts";
import type { ListedCopy } from "../cluster/core/reads.ts";
import { verifyMessage } from "./message.ts";

/** Dependencies of {@linkcode sampleProof}. */
export interface ProofSampleOptions {
  /** Returns the workloads of the cluster. */
  list(): readonly ListedCopy[];
  /** Returns the verified identity of a node; undefined if no verified state of the node is known. */
  claimOf(nodeId: string): IdentityClaim | undefined;
  /** Returns a random integer from 0 (inclusive) to `limit` (exclusive). */
  random(limit: number): number;
}

/**
 * Spot-checks another node: verifies the published proof of a random workload on it. Returns the result as an event for the node's
 * reputation; undefined if there is no proof, or if the node's key is unknown.
 */
export function sampleProof(parts: ProofSampleOptions): { nodeId: string; deed: Deed } | undefined {
  const proven = parts.list().filter(({ isSelf, isLive, workload }) =>
    !isSelf && isLive && workload.proof !== undefined
  );
  if (proven.length === 0) return undefined;
  const { nodeId, workload } = proven[parts.random(proven.length)];
  const claim = parts.claimOf(nodeId);
  if (claim === undefined) return undefined;
  const verdict = verifyMessage(workload.proof!, { claim, workload: workload.id });
  return { nodeId, deed: "reason" in verdict ? "proof-invalid" : "proof-valid" };
}
