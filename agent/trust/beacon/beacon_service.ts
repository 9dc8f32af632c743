import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type { BeaconService, BeaconViewSchema } from "../../../proto/gen/hypercore/v1/beacon_pb.ts";
import type { IdentityService } from "../../../proto/gen/hypercore/v1/identity_pb.ts";
import { wrapError } from "../../../runtime/lib/errors.ts";
import type { AttestedAttributes } from "./attestation.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { slotHolder } from "../../rpc/principal.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { Attestations } from "./attestations.ts";
import { rotationText } from "./identity.ts";
import type { RotatableIdentity } from "./identity_file.ts";
import type { NodeBeacon } from "./node_beacon.ts";

export interface BeaconServiceOptions {
  attestations: Attestations;
  /** Returns all nodes, including this one. */
  nodes(): readonly NodeSummary[];
  /** Measurements and reputations of nodes. */
  beacon: Pick<NodeBeacon, "measured" | "judge" | "metadata" | "registry">;
}

/** Returns the API service for beacons (signed measurements of nodes) and attestations. */
export function beaconService(options: BeaconServiceOptions): ServiceImpl<typeof BeaconService> {
  return {
    attest: (request, context) => options.attestations.ask(request, context.signal, slotHolder(context)),
    list() {
      const registry = options.beacon.registry;
      return {
        beacons: options.nodes().map((node) => beaconView(node, options.beacon)),
        registry: registry?.kind ?? "standalone",
        registryReason: registry?.kind === "disconnected" ? registry.reason : "",
      };
    },
  };
}

/** Returns a node's beacon, together with this node's own measurements of that node. */
export function beaconView(
  node: NodeSummary,
  beacon: BeaconServiceOptions["beacon"],
): MessageInitShape<typeof BeaconViewSchema> {
  const { id, name, isSelf, isVerified, header } = node;
  const published = isSelf ? beacon.metadata() : header?.beacon;
  const measured = isSelf ? {} : beacon.measured(node);
  const judgement = beacon.judge(node);
  const own = isSelf && published !== undefined
    ? { latencyMs: published.latencyMs, jitterMs: published.jitterMs, packetLoss: published.packetLoss }
    : {};
  return {
    nodeName: name,
    nodeId: id,
    isSelf,
    verified: isVerified,
    latencyMs: measured.latencyMs,
    jitterMs: measured.jitterMs,
    packetLoss: measured.packetLossPercent,
    ...own,
    queueDepth: published?.queueDepth ?? 0,
    pricePerGb: published?.pricePerGb ?? 0,
    reputation: isSelf ? judgement?.score : measured.reputation,
    ownScore: judgement?.own,
    ownWeight: judgement?.ownWeight ?? 0,
    observers: judgement?.observers ?? 0,
    capabilities: published?.nodeCapabilities ?? [],
    beaconAtMs: published?.timestamp ?? 0n,
  };
}

/**
 * Returns the attributes that this node attests about a local workload, or undefined if there is no such
 * workload.
 */
export function attestedWorkload(workload: Workload | undefined): AttestedAttributes | undefined {
  if (workload === undefined) return undefined;
  const { phase, record, spec, proof } = workload;
  return {
    generation: record.generation,
    image: spec.image,
    image_digest: proof?.metrics.image_digest ?? "",
    proof_hash: proof?.proofHash ?? "",
    status: phase,
  };
}

/** Returns the service that shows this node's identity and rotates the node's key. */
export function identityService(
  identity: RotatableIdentity,
  options: { nodeName: string; onRotated: () => void },
): ServiceImpl<typeof IdentityService> {
  const message = () => ({
    nodeName: options.nodeName,
    nodeId: identity.nodeId,
    publicKey: identity.publicKey as Uint8Array<ArrayBuffer>,
    rotations: identity.rotations.map(rotationText),
  });
  return {
    show: message,
    async rotate() {
      try {
        await identity.rotate(Date.now());
        options.onRotated();
      } catch (error) {
        throw wrapError(error, "failed", { isWhole: true });
      }
      return message();
    },
  };
}
