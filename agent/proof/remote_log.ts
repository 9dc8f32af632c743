import type { IdentityClaim } from "../beacon/identity.ts";
import { isSameBytes, verifyClaim } from "../beacon/identity_rotation.ts";
import { parseExport } from "./export.ts";
import { type ProofVerdict, verifyInPortions } from "./verifier.ts";

/** Expected properties of a proof log that was received from another node. */
export interface RemoteLogSource {
  /** Id of the node that wrote the log. */
  nodeId: string;
  workload: string;
  /**
   * Pinned identity of the node that wrote the log. If absent, the export's own identity is trusted, and only its node id is
   * checked.
   */
  claim?: IdentityClaim;
  /** Hash of a proof that the node has published; the log must contain it. */
  announcedHash?: string;
  /** Hash of the proof to verify; the result is UNKNOWN if the log does not contain it. */
  wantedHash?: string;
}

/** Verdict on a proof log, and the node identity with which the log was verified. */
export interface RemoteVerdict {
  verdict: ProofVerdict;
  claim?: IdentityClaim;
}

/** Verifies a proof log that was received from another node as an export. */
export async function verifyExport(file: Uint8Array, facts: RemoteLogSource): Promise<RemoteVerdict> {
  const { nodeId, workload, announcedHash, wantedHash } = facts;
  const read = parseExport(file);
  const given = "claim" in read ? read.claim : undefined;
  const claim = facts.claim === undefined ? given : newerClaim(facts.claim, given);
  if ("reason" in read) return { verdict: { result: "INVALID", reason: read.reason }, claim };
  if (claim !== undefined && claim.nodeId !== nodeId) {
    return { verdict: { result: "INVALID", reason: "it is of another node" }, claim };
  }
  return {
    verdict: await verifyInPortions(read.lines, { claim, workload, announcedHash, wantedHash }),
    claim,
  };
}

/**
 * Returns the newer of two identities of a node: the exported one (`given`) if it results from key rotations of the pinned one
 * (`known`), otherwise the pinned one.
 */
function newerClaim(known: IdentityClaim, given: IdentityClaim | undefined): IdentityClaim {
  const at = known.rotations.length;
  if (given === undefined || given.nodeId !== known.nodeId || given.rotations.length <= at) return known;
  const verdict = verifyClaim(given);
  return "keys" in verdict && isSameBytes(verdict.keys[at], known.publicKey) ? given : known;
}
