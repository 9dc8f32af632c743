import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type BeaconAttestation,
  BeaconAttestationSchema,
  ClusterEvent,
  type ClusterMessage,
  ErrorResponseSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AttestRequest, AttestResponseSchema } from "../../../proto/gen/hypercore/v1/beacon_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import {
  attest,
  ATTESTATION_TYPES,
  type AttestationType,
  type Attested,
  type AttestedAttributes,
  attributesOf,
  type Challenge,
  decodeChallenge,
  encodeChallenge,
  NONCE_BYTES,
  verifyAttestation,
} from "./attestation.ts";
import type { IdentityClaim, NodeIdentity } from "./identity.ts";
import type { BeaconObservation } from "./observation.ts";
import type { StateVersion } from "../../cluster/core/contract.ts";
import { askOne, type SerfMember } from "../../cluster/state/serf_member.ts";
import { decodeClusterMessage, encodeClusterMessage, unwrap } from "../../rpc/cluster_messages.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";

/** Timeout of each attestation request, in milliseconds. A retry uses a new nonce. */
const ATTEST_WAIT_MS = 3_000;
/** Maximum number of requests per attestation, including retries. */
const ATTEST_TRIES = 3;
/**
 * Maximum number of concurrent attestations requested by clients. Further requests get `resource_exhausted`.
 */
export const MAX_ATTEST_CALLS = 16;
/**
 * Maximum length of a text value in an attestation, in characters. Longer values are truncated, so that the response fits one
 * packet.
 */
const MAX_ATTRIBUTE_LENGTH = 160;

export interface AttestationsOptions {
  node: { id: string; name: string; version: string };
  identity: NodeIdentity;
  membership: Pick<SerfMember, "ask">;
  view: Pick<ClusterView, "find" | "nodeId" | "nodeName">;
  /** Returns the verified identity of a node; undefined if the node has published no signed state. */
  claimOf(nodeId: string): IdentityClaim | undefined;
  /** Returns the latest version of a node's state that this node has received, with the state's root hash. */
  rootOf(nodeId: string): (StateVersion & { root: Uint8Array }) | undefined;
  /** Returns the attributes to attest about a local workload; undefined if this node does not run it. */
  workload(id: string): AttestedAttributes | undefined;
  nowMs(): number;
  elapsedMs(): number;
  observe?(observation: BeaconObservation): void;
  /**
   * Called after each response with a valid signature. `reputationEvent` is `contradiction` if the response
   * contradicts the state that the node has published.
   */
  onReputationEvent?(nodeId: string, reputationEvent: "attested" | "contradiction"): void;
}

type Response = MessageInitShape<typeof AttestResponseSchema>;

/**
 * Requests and verifies attestations from other nodes, and responds to attestation requests from other nodes.
 */
export class Attestations {
  readonly #options: AttestationsOptions;
  readonly #slots = new Slots("attestations", MAX_ATTEST_CALLS);

  constructor(options: AttestationsOptions) {
    this.#options = options;
  }

  /**
   * Requests an attestation for a client, and verifies it. If the node refuses or the attestation is invalid, the response contains
   * the reason. Throws `invalid` or `not-found` for an invalid request, and `exhausted` at the limit of concurrent requests.
   */
  async ask(
    request: Omit<AttestRequest, "$typeName" | "$unknown">,
    signal?: AbortSignal,
    holder?: string,
  ): Promise<Response> {
    using _slot = this.#slots.take(holder);
    const { view, claimOf, elapsedMs, observe } = this.#options;
    const { nodeId, type, workload } = this.#target(request);
    const startMs = elapsedMs();
    const claim = claimOf(nodeId);
    const result = claim === undefined
      ? { reason: "this node has not received a signed state from it" }
      : await this.#challenge({ nodeId, type, workload }, claim, signal);
    const latencyMs = elapsedMs() - startMs;
    const judged = "reason" in result ? result : this.#compare(result, { nodeId, type, workload });
    const verified = !("reason" in judged);
    // Update the node's reputation only if the response has a valid signature. Otherwise another node could
    // have sent the response.
    if (!("reason" in result)) {
      this.#options.onReputationEvent?.(nodeId, verified ? "attested" : "contradiction");
    }
    observe?.({ kind: "asked", type, result: verified ? "verified" : "refused", latencyMs });
    const common = { nodeName: view.nodeName(nodeId), nodeId, type, latencyMs };
    if ("reason" in judged) return { ...common, verified, reason: judged.reason };
    const { text: statement, signature, publicKey, remark } = judged;
    return { ...common, verified, statement, signature, publicKey, remark };
  }

  /**
   * Answers an attestation request from another node. Returns undefined if the request is for a different node. Throws an Error
   * with the reason if this node refuses to attest.
   */
  answer(message: ClusterMessage): Promise<Uint8Array<ArrayBuffer> | undefined> {
    const asked = unwrap(message, BeaconAttestationSchema);
    const { node, observe } = this.#options;
    if (asked === undefined || asked.nodeId !== node.id) return Promise.resolve(undefined);
    const type = ATTESTATION_TYPES.find((each) => each === asked.attestationType) ?? "unknown";
    try {
      const challenge = decodeChallenge(asked);
      if ("reason" in challenge) throw new Error(`Cannot attest: ${challenge.reason}`);
      const answer = create(BeaconAttestationSchema, {
        nodeId: node.id,
        attestationType: challenge.type,
        attestationData: this.#sign(challenge),
      });
      observe?.({ kind: "answered", type, result: "signed" });
      return Promise.resolve(
        encodeClusterMessage(ClusterEvent.BEACON_ATTEST, BeaconAttestationSchema, answer),
      );
    } catch (error) {
      observe?.({ kind: "answered", type, result: "refused" });
      return Promise.reject(error);
    }
  }

  #target(request: Pick<AttestRequest, "node" | "type" | "workload">) {
    const { view } = this.#options;
    const text = request.type || (request.workload === "" ? "NODE_IDENTITY" : "WORKLOAD");
    const type = ATTESTATION_TYPES.find((each) => each === text);
    if (type === undefined) {
      const reason = `it must be one of ${ATTESTATION_TYPES.join(", ")}`;
      throw cannot(`attest "${text.slice(0, 40)}"`, "invalid", reason);
    }
    if ((type === "WORKLOAD") !== (request.workload !== "")) {
      throw cannot("attest", "invalid", "the type WORKLOAD needs a workload, and other types take none");
    }
    if (type !== "WORKLOAD") return { nodeId: view.nodeId(request.node), type, workload: undefined };
    const found = view.find(request.workload);
    const nodeId = request.node === "" ? found.nodeId : view.nodeId(request.node);
    return { nodeId, type, workload: found.workload.id };
  }

  /**
   * Requests an attestation from a node and verifies it. Retries after a timeout, because packets may be lost, but not after an
   * invalid response.
   */
  async #challenge(
    target: { nodeId: string; type: AttestationType; workload?: string },
    claim: IdentityClaim,
    signal: AbortSignal | undefined,
  ): Promise<Attested | { reason: string }> {
    const { node } = this.#options;
    for (let tries = 0; tries < ATTEST_TRIES; tries++) {
      const challenge = { ...target, nonce: crypto.getRandomValues(new Uint8Array(NONCE_BYTES)) };
      if (target.nodeId === node.id) {
        return verifyAttestation(this.#sign(challenge), { challenge, claim });
      }
      const answer = await this.#query(challenge, signal);
      if (answer === undefined) continue;
      if ("reason" in answer) return answer;
      if (answer.nodeId !== target.nodeId || answer.attestationType !== target.type) {
        return { reason: "it answers another challenge" };
      }
      return verifyAttestation(answer.attestationData, { challenge, claim });
    }
    return { reason: `it did not respond in ${ATTEST_TRIES} attempts` };
  }

  async #query(
    challenge: Challenge,
    signal: AbortSignal | undefined,
  ): Promise<BeaconAttestation | { reason: string } | undefined> {
    const { membership, view } = this.#options;
    const question = create(BeaconAttestationSchema, {
      nodeId: challenge.nodeId,
      attestationType: challenge.type,
      attestationData: encodeChallenge(challenge),
    });
    const payload = await askOne(membership, {
      member: view.nodeName(challenge.nodeId),
      payload: encodeClusterMessage(ClusterEvent.BEACON_ATTEST, BeaconAttestationSchema, question),
      timeoutMs: ATTEST_WAIT_MS,
      signal,
    });
    if (payload === undefined) return undefined;
    const message = decodeClusterMessage(payload);
    if (message instanceof Error) return { reason: "its response cannot be read" };
    if (message.event === ClusterEvent.ERROR) {
      const refusal = unwrap(message, ErrorResponseSchema)?.error ?? "it does not say why";
      return { reason: `it refused: ${refusal.slice(0, 200)}` };
    }
    return unwrap(message, BeaconAttestationSchema) ?? { reason: "its response cannot be read" };
  }

  #sign(challenge: Challenge): Uint8Array<ArrayBuffer> {
    const { identity, nowMs } = this.#options;
    return attest(challenge, { identity, attributes: this.#attributes(challenge), nowMs: nowMs() });
  }

  #attributes({ type, workload }: Challenge): AttestedAttributes {
    const { node, identity, rootOf, workload: stated } = this.#options;
    switch (type) {
      case "NODE_IDENTITY":
        return {
          agent_version: node.version.slice(0, MAX_ATTRIBUTE_LENGTH),
          name: node.name.slice(0, MAX_ATTRIBUTE_LENGTH),
          rotations: identity.rotations.length,
        };
      case "STATE_HASH": {
        const { incarnation, version, root } = rootOf(node.id)!;
        return { incarnation: String(incarnation), root: root.toHex(), version: String(version) };
      }
      case "WORKLOAD": {
        const attributes = stated(workload!);
        if (attributes === undefined) throw new Error("Cannot attest the workload: it does not run here");
        return Object.fromEntries(
          Object.entries(attributes).map(([key, value]) => [
            key,
            typeof value === "string" ? value.slice(0, MAX_ATTRIBUTE_LENGTH) : value,
          ]),
        );
      }
    }
  }

  /**
   * Compares a valid attestation with the state that this node has received from the signer, and adds the result as a remark.
   * Returns a reason instead if the attestation contains a different hash for the same version of the state.
   */
  #compare(
    attested: Attested,
    target: { nodeId: string; type: AttestationType; workload?: string },
  ): (Attested & { remark: string }) | { reason: string } {
    const attributes = attributesOf(attested);
    if (target.type === "STATE_HASH") {
      const known = this.#options.rootOf(target.nodeId);
      if (known === undefined) return { ...attested, remark: "this node has not received its state" };
      const isSameVersion = attributes.incarnation === String(known.incarnation) &&
        attributes.version === String(known.version);
      if (!isSameVersion) {
        return {
          ...attested,
          remark: `this node has version ${known.version} of its state, ` +
            `and it is at version ${attributes.version}`,
        };
      }
      if (attributes.root !== known.root.toHex()) {
        return { reason: `it announced a different state as version ${known.version}` };
      }
      return { ...attested, remark: "the same state is known here" };
    }
    if (target.type === "WORKLOAD") {
      const announced = this.#announcedProof(target.workload!);
      if (announced === "" || attributes.proof_hash === "") return { ...attested, remark: "" };
      const isSame = announced === attributes.proof_hash;
      return {
        ...attested,
        remark: isSame
          ? "its state contains the same proof"
          : "its state contains another proof, as states lag behind",
      };
    }
    return { ...attested, remark: "" };
  }

  #announcedProof(workload: string): string {
    try {
      return this.#options.view.find(workload).workload.proof?.proofHash ?? "";
    } catch {
      return ""; // The workload was removed in the meantime, so it has no proof hash.
    }
  }
}
