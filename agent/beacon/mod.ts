import type { ServiceImpl } from "@connectrpc/connect";
import type { BeaconService } from "../../proto/gen/hypercore/v1/beacon_pb.ts";
import { stateClaim } from "../beacon/signatures.ts";
import type { ClusterEffect } from "../cluster/core/contract.ts";
import type { SharedParts } from "../node/cluster_parts.ts";
import { sampleProof } from "../proof/message.ts";
import { type JoinedProofs, joinProofs } from "../proof/mod.ts";
import { Attestations } from "./attestations.ts";
import { attestedWorkload, beaconService } from "./beacon_service.ts";
import type { IdentityClaim } from "./identity.ts";

/**
 * Events that change a node's reputation, by the verification result of its proof log. `UNKNOWN` means that the log is unavailable,
 * and causes no event.
 */
const DEED_OF_LOG = { VALID: "proof-valid", INVALID: "log-invalid", UNKNOWN: undefined } as const;

/** Connects the beacon, attestations and proofs of this node with the cluster. */
export class ClusterBeacon {
  readonly attestations: Attestations;
  readonly proofs: JoinedProofs;
  readonly service: ServiceImpl<typeof BeaconService>;
  readonly #parts: SharedParts;

  constructor(parts: SharedParts) {
    this.#parts = parts;
    const { nodeId, nodeName, version, identity, manager, membership, core, view, beacon } = parts;
    const claimOf = (id: string) => this.#claimOf(id);
    this.proofs = joinProofs(parts.nodeProofs, {
      view,
      network: parts.network,
      nodeName,
      claimOf,
      onVerdict(id, result) {
        const deed = DEED_OF_LOG[result];
        if (deed !== undefined) beacon.note(id, deed);
      },
    });
    this.attestations = new Attestations({
      node: { id: nodeId, name: nodeName, version },
      identity,
      membership,
      view,
      claimOf,
      rootOf: (id) => core.root(id),
      workload: (id) => attestedWorkload(manager.list().find((each) => each.id === id)),
      nowMs: Date.now,
      elapsedMs: () => performance.now(),
      observe: parts.observeBeacon,
      onDeed: (id, deed) => beacon.note(id, deed),
    });
    this.service = beaconService({ attestations: this.attestations, nodes: () => core.nodes(), beacon });
  }

  /**
   * Handles a published state that this node has rejected, for example because of an invalid signature. Only a state that was
   * fetched directly from its owner lowers the owner's reputation, because other nodes can forge gossip and relayed states.
   */
  refused({ nodeId, via }: ClusterEffect & { kind: "refused" }): void {
    this.#parts.observeBeacon({ kind: "state-refused", via });
    if (via === "owner") this.#parts.beacon.note(nodeId, "state-forged");
  }

  /** Starts measuring the network paths to other nodes and verifying samples of their proofs. */
  connect(): void {
    const { beacon, membership, core, random } = this.#parts;
    beacon.connect(membership, {
      nodes: () => core.nodes(),
      sampleProof: () =>
        sampleProof({
          list: () => core.list(),
          claimOf: (id) => this.#claimOf(id),
          random: (limit) => random.int(limit),
        }),
    });
  }

  /** Returns the identity claim in another node's published state; undefined if the state's signature was not verified. */
  #claimOf(nodeId: string): IdentityClaim | undefined {
    const node = this.#parts.core.nodes().find(({ id }) => id === nodeId);
    return node?.isVerified && node.header !== undefined ? stateClaim(nodeId, node.header) : undefined;
  }
}
