import { PeerKeys } from "../../cluster/peer/handshake/peer_keys.ts";
import { testIdentity } from "../../cluster/peer/handshake/test_identity.ts";
import { hopProver, type HopProverOptions } from "../../cluster/peer/hop_prover.ts";
import type { HopProver } from "../types.ts";

/** Cluster key of test nodes. */
export const HOP_KEY = new Uint8Array(32);

/** Returns the handshake of a test node with these cluster keys. It takes every node with one of them for a member. */
export function testProver(
  nodeId: string,
  { keys = [HOP_KEY], ...options }: Partial<Omit<HopProverOptions, "keys">> & { keys?: Uint8Array[] } = {},
): HopProver {
  const admit = () => Promise.resolve(true);
  return hopProver({
    nodeId,
    keys: new PeerKeys(() => keys),
    identity: testIdentity(nodeId),
    admit,
    ...options,
  });
}
