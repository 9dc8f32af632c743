import type { BeaconMetadata } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { HandshakeIdentity } from "./pinned_identities.ts";
import { type NodeIdentity, PrivateKey, verify } from "./identity.ts";
import { FileIdentity, type RotatableIdentity } from "./identity_file.ts";
import { PinnedPeers } from "./identity_pins.ts";
import { beaconBytes } from "./metadata.ts";

/** Creates an identity that exists only in memory. */
export function memoryIdentity(): RotatableIdentity {
  let current = FileIdentity.parse(PrivateKey.generate().pem());
  return {
    nodeId: current.nodeId,
    get publicKey() {
      return current.publicKey;
    },
    get rotations() {
      return current.rotations;
    },
    sign: (context, bytes) => current.sign(context, bytes),
    rotate(nowMs) {
      current = current.rotated(PrivateKey.generate(), nowMs);
      return Promise.resolve();
    },
  };
}

/** Creates a {@linkcode HandshakeIdentity} without pinned peers. */
export function memoryHandshakeIdentity(identity: NodeIdentity = memoryIdentity()): HandshakeIdentity {
  return new HandshakeIdentity({ identity, pins: new PinnedPeers(), nowMs: Date.now, onPinned() {} });
}

/** Verifies a beacon's signature. Returns false for any invalid input, and never throws. */
export function verifyBeacon(beacon: BeaconMetadata, publicKey: Uint8Array): boolean {
  const bytes = beaconBytes(beacon);
  return bytes !== undefined && verify(publicKey, "hypercore/beacon/1", bytes, beacon.nodeSignature);
}
