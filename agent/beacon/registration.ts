import type { BeaconMetadata } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { canonicalJson } from "../../runtime/lib/json.ts";
import type { NodeIdentity } from "./identity.ts";
import { rotationText } from "./identity_rotation.ts";

/** Content of a registration with the external beacon registry. */
export interface RegistrationInfo {
  nodeName: string;
  version: string;
  beacon: BeaconMetadata;
  nowMs: number;
}

/**
 * Formats a registration with the external beacon registry: `{"registration":TEXT,"signature":BASE64}`. TEXT is canonical JSON,
 * which the node signs in the context `hypercore/register/1`. Fractions are strings, because this canonical JSON has only integers.
 */
export function registrationText(identity: NodeIdentity, facts: RegistrationInfo): string {
  const { nodeName, version, beacon, nowMs } = facts;
  const registration = canonicalJson({
    agent_version: version,
    at_ms: Math.round(nowMs),
    beacon: {
      at_ms: Number(beacon.timestamp),
      capabilities: beacon.nodeCapabilities,
      jitter_ms: String(beacon.jitterMs),
      latency_ms: String(beacon.latencyMs),
      packet_loss: String(beacon.packetLoss),
      price_per_gb: String(beacon.pricePerGb),
      queue_depth: beacon.queueDepth,
      reputation_score: beacon.reputationScore,
      signature: beacon.nodeSignature.toBase64(),
      starting_reputation: String(beacon.startingReputation),
    },
    key: identity.publicKey.toBase64(),
    name: nodeName,
    node: identity.nodeId,
    rotations: identity.rotations.map(rotationText),
  });
  const signature = identity.sign("hypercore/register/1", new TextEncoder().encode(registration));
  return canonicalJson({ registration, signature: signature.toBase64() });
}
