import { randomBytes } from "node:crypto";
import { type HandshakeStep, HOP_ALPN, type HopProver } from "../../proxy/mod.ts";
import type { IdentityProver } from "./handshake/transcript.ts";
import { ClientProof, refused, ServerProof, type Step } from "./handshake/membership_proof.ts";
import { HandshakeError, NONCE_BYTES } from "./handshake/messages.ts";
import type { PeerKeys } from "./handshake/peer_keys.ts";

export interface HopProverOptions {
  nodeId: string;
  keys: Pick<PeerKeys, "current">;
  identity: IdentityProver;
  /** Reports whether a client that has proved its identity is a member. */
  admit: (nodeId: string) => Promise<boolean>;
}

/**
 * Returns the handshake of calls between nodes for the connections between their proxies. The TLS of proxies exports no keying
 * material, so only the server's certificate and the nonces bind it to a connection, like `tls-server-end-point` (RFC 5929 §4).
 */
export function hopProver({ nodeId, keys, identity, admit }: HopProverOptions): HopProver {
  return (side) => {
    const binding = {
      protocol: HOP_ALPN,
      clientExporter: new Uint8Array(),
      serverExporter: new Uint8Array(),
      serverFingerprint: Uint8Array.fromHex(side.fingerprint),
    };
    const nonce = new Uint8Array(randomBytes(NONCE_BYTES));
    const options = { nodeId, keys: keys.current(), identity, nonce, binding };
    const proof = side.role === "client" ? new ClientProof(options, side.peerId) : new ServerProof(options);
    return async (message) => {
      const step = message === undefined ? proof.start() : proof.receive(message);
      const isStranger = side.role === "server" && step.kind === "done" && !await admit(step.peerId);
      return withoutKey(isStranger ? refused("not-enrolled") : step);
    };
  };
}

function withoutKey(step: Step): HandshakeStep {
  const { send } = step;
  switch (step.kind) {
    case "read":
      return step;
    case "done":
      return { kind: "done", send, peerId: step.peerId };
    case "failed":
      return { kind: "failed", send, reason: new HandshakeError(step.refusal, step.by).message, by: step.by };
  }
}
