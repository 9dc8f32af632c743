import { create } from "@bufbuild/protobuf";
import {
  ClusterEvent,
  type ClusterMessage,
  type ProofVerification,
  ProofVerificationSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type IdentityClaim, rotationText } from "../beacon/identity.ts";
import { encodeClusterMessage, unwrap } from "../../rpc/cluster_messages.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { hashOf } from "./entry.ts";
import type { ProofObservation, ProofRecorder } from "./recorder.ts";
import type { RemoteVerdict } from "./export.ts";
import type { ProofVerdict } from "./verifier.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";

/** Maximum number of concurrent verifications for other nodes; further queries are answered with UNKNOWN. */
export const MAX_CONCURRENT_QUERIES = 8;

/**
 * Maximum length of the reason in the response to a PROOF_VERIFY gossip query, in characters. The response
 * must fit into a single packet.
 */
const MAX_REASON_LENGTH = 200;

export interface ProofQueriesOptions {
  recorder: Pick<ProofRecorder, "verify" | "has">;
  identity: IdentityClaim;
  /**
   * Verifies the proof log of a workload on another node. Resolves to undefined if no node is known to have the log. Never rejects.
   */
  remote?: (workloadId: string, wanted: { wantedHash?: string }) => Promise<RemoteVerdict | undefined>;
  observe?: (observation: ProofObservation) => void;
}

/**
 * Answers PROOF_VERIFY queries about any workload of the cluster. Verifies the workload's whole proof log; if the log is on another
 * node, fetches it first. `beacon_registry_hash` in the response is the hash of the node identity that was used for the
 * verification.
 */
export class ProofQueries {
  readonly #options: ProofQueriesOptions;
  readonly #slots = new Slots("verifications for other nodes", MAX_CONCURRENT_QUERIES);

  constructor(options: ProofQueriesOptions) {
    this.#options = options;
  }

  /** Answers a message that contains a PROOF_VERIFY query; returns undefined for other messages. */
  async answer(message: ClusterMessage): Promise<Uint8Array<ArrayBuffer> | undefined> {
    const query = unwrap(message, ProofVerificationSchema);
    if (query === undefined) return undefined;
    return encodeClusterMessage(ClusterEvent.PROOF_VERIFY, ProofVerificationSchema, await this.verify(query));
  }

  /**
   * Answers a PROOF_VERIFY query, which asks this node to verify a workload's proofs of resource use. Never
   * throws.
   */
  async verify(query: ProofVerification): Promise<ProofVerification> {
    const { workloadId, proofHash } = query;
    const wantedHash = proofHash === "" ? undefined : proofHash;
    const answer = (verdict: ProofVerdict, claim?: IdentityClaim) => {
      const { result } = verdict;
      this.#options.observe?.({ kind: "verified", result });
      return create(ProofVerificationSchema, {
        workloadId,
        proofHash,
        verificationResult: result,
        beaconRegistryHash: claim === undefined ? "" : registryHash(claim),
        reason: result === "VALID" ? "" : verdict.reason,
        badSeq: result === "INVALID" ? BigInt(verdict.seq ?? 0) : 0n,
      });
    };
    try {
      using _slot = this.#slots.take();
      const { recorder, identity, remote } = this.#options;
      if (await recorder.has(workloadId)) {
        return answer(await recorder.verify(workloadId, { wantedHash }), identity);
      }
      const known = await remote?.(workloadId, { wantedHash });
      if (known === undefined) return answer(unknown("no node is known to have proofs of it"));
      return answer(known.verdict, known.claim);
    } catch (error) {
      // Answer that the result is unknown. Possible causes are an invalid workload id, too many concurrent
      // queries, or an unreadable proof log.
      return answer(unknown(reasonOf(error)));
    }
  }
}

function unknown(reason: string): ProofVerdict {
  return { result: "UNKNOWN", reason: reason.slice(0, MAX_REASON_LENGTH) };
}

/**
 * Returns the hash of a node's identity: the SHA-256 of the node's id, key and rotations in canonical JSON,
 * in hex.
 */
export function registryHash({ nodeId, publicKey, rotations }: IdentityClaim): string {
  return hashOf({
    node_id: nodeId,
    public_key: publicKey.toBase64(),
    rotations: rotations.map(rotationText),
  });
}
