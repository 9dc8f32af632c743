import { randomBytes } from "node:crypto";
import type { TLSSocket } from "node:tls";
import { exportedBinding, fingerprintOf, type IdentityProver, peerCertificate } from "./transcript.ts";
import { ClientProof, refused, ServerProof, type Step } from "./membership_proof.ts";
import { bodyLength, HandshakeError, HEADER_BYTES, NONCE_BYTES } from "./messages.ts";

/** Timeout of a handshake, in milliseconds. */
export const HANDSHAKE_TIMEOUT_MS = 5_000;
/**
 * Maximum delay between sending a refusal and closing the connection, in milliseconds. The delay gives the
 * peer time to read the refusal.
 */
export const LINGER_MS = 1_000;

/**
 * Maximum amount of data that a server buffers from an unauthenticated client, in bytes. Large enough for the
 * longest proof of identity. Beyond the limit, the connection is closed.
 */
export const UNPROVED_BYTES = 32_768;

/** Keys and identity with which this node authenticates itself in a handshake. */
export interface HandshakeIdentity {
  nodeId: string;
  /** Keys that prove membership (see `PeerKeys`), the primary first; empty in a cluster without a gossip key. */
  keys: readonly Uint8Array[];
  /** Proves this node's identity, and verifies the identities of other nodes. */
  identity: IdentityProver;
}

/** Timeout and cancellation of a handshake. */
export interface HandshakeBounds {
  /** Timeout of the handshake, in milliseconds. Defaults to {@linkcode HANDSHAKE_TIMEOUT_MS}. */
  timeoutMs?: number;
  signal?: AbortSignal;
}

/**
 * Performs the client side of the handshake on an open TLS connection, before the protocol chosen by ALPN starts. Checks that the
 * server's certificate has the fingerprint from gossip, then authenticates both nodes. Resolves to the key with which they proved
 * membership; undefined in a cluster without a gossip key. On failure, destroys the socket and throws a {@linkcode HandshakeError}
 * or the reason of `signal`.
 */
export async function proveAsClient(
  socket: TLSSocket,
  options: HandshakeIdentity & HandshakeBounds & {
    peer: { nodeId: string; fingerprint: string };
  },
): Promise<{ key: Uint8Array | undefined }> {
  const { nodeId, keys, identity, peer } = options;
  const certificate = peerCertificate(socket);
  if (certificate === undefined || fingerprintOf(certificate) !== peer.fingerprint) {
    socket.destroy();
    throw new HandshakeError("certificate", "us");
  }
  const binding = exportedBinding(socket, { role: "client", serverCertificate: certificate });
  const proof = new ClientProof({ nodeId, keys, identity, nonce: nonce(), binding }, peer.nodeId);
  const { key } = await exchange(socket, { ...options, proof, first: proof.start() });
  return { key };
}

/**
 * Performs the server side of the handshake. Resolves to the client's node id and the key with which the client proved membership.
 * On failure, closes the socket and throws a {@linkcode HandshakeError} or the reason of `signal`. If the client sent an invalid
 * message or proof, it receives the reason before the socket closes.
 */
export async function proveAsServer(
  socket: TLSSocket,
  options: HandshakeIdentity & HandshakeBounds & {
    certificate: Uint8Array;
    /** Reports whether an authenticated node is a member. */
    admit?: (nodeId: string) => Promise<boolean>;
  },
): Promise<{ nodeId: string; key: Uint8Array | undefined }> {
  const { nodeId, keys, identity, certificate } = options;
  const binding = exportedBinding(socket, { role: "server", serverCertificate: certificate });
  const proof = new ServerProof({ nodeId, keys, identity, nonce: nonce(), binding });
  const { peerId, key } = await exchange(socket, {
    ...options,
    proof,
    first: proof.start(),
    maxBytes: UNPROVED_BYTES,
  });
  return { nodeId: peerId, key };
}

function nonce(): Uint8Array {
  return new Uint8Array(randomBytes(NONCE_BYTES));
}

/** Reads the messages of a handshake from a socket's buffer. */
class MessageReader {
  #header: Uint8Array | undefined;

  constructor(readonly socket: Pick<TLSSocket, "read">) {}

  read(): Uint8Array | "incomplete" | "ended" {
    for (;;) {
      const header = this.#header;
      const wanted = header === undefined ? HEADER_BYTES : bodyLength(header)!;
      const bytes: Uint8Array | null = wanted === 0 ? new Uint8Array() : this.socket.read(wanted);
      if (bytes === null) return "incomplete";
      // At the end of the stream `read` returns fewer bytes than requested.
      if (bytes.length < wanted) return "ended";
      if (header === undefined && bodyLength(bytes) !== undefined) {
        this.#header = bytes;
        continue;
      }
      this.#header = undefined;
      return header === undefined ? bytes : Uint8Array.of(...header, ...bytes);
    }
  }
}

/** Runs a handshake over a socket. Bytes that follow the handshake stay in the socket's buffer. */
async function exchange(
  socket: TLSSocket,
  options: HandshakeBounds & {
    proof: { receive(bytes: Uint8Array): Step };
    first: Step;
    maxBytes?: number;
    admit?: (nodeId: string) => Promise<boolean>;
  },
): Promise<Step & { kind: "done" }> {
  const { proof, first, signal, maxBytes = Infinity, timeoutMs = HANDSHAKE_TIMEOUT_MS, admit } = options;
  const over = Promise.withResolvers<Step & { kind: "done" }>();
  const messages = new MessageReader(socket);
  let isOver = false;

  const take = (step: Step) => {
    if (step.kind === "failed") {
      isOver = true;
      if (step.send === undefined) socket.destroy();
      else sendRefusalAndClose(socket, step.send);
      return over.reject(new HandshakeError(step.refusal, step.by));
    }
    if (step.kind === "done" && admit !== undefined) {
      isOver = true;
      return void admit(step.peerId).then((isMember) =>
        isMember ? finish(step) : take(refused("not-enrolled"))
      ).catch(end);
    }
    if (step.kind === "done") return finish(step);
    if (step.send !== undefined) socket.write(step.send);
  };
  const finish = (step: Step & { kind: "done" }) => {
    isOver = true;
    if (step.send !== undefined) socket.write(step.send);
    over.resolve(step);
  };
  const pump = () => {
    // The client has sent more than a handshake needs.
    if (socket.readableLength > maxBytes) return end(new HandshakeError("malformed", "us"));
    while (!isOver) {
      const message = messages.read();
      if (message === "incomplete") return;
      if (message === "ended") return lost();
      try {
        take(proof.receive(message));
      } catch (error) {
        return end(error); // an exception that escapes from an event listener would crash the process
      }
    }
  };
  const end = (error: unknown) => {
    isOver = true;
    socket.destroy();
    over.reject(error);
  };
  const lost = () => end(new HandshakeError("closed", "us"));
  const aborted = () => end(signal!.reason);
  const timer = setTimeout(() => end(new HandshakeError("timeout", "us")), timeoutMs);
  signal?.addEventListener("abort", aborted, { once: true });
  // This listener is never removed, because an unhandled error event would crash the process. It can be
  // empty, because a close event follows each error.
  socket.on("error", () => {});
  socket.on("readable", pump);
  socket.on("end", lost);
  socket.on("close", lost);
  try {
    if (signal?.aborted) aborted();
    else if (socket.destroyed) lost();
    else {
      take(first);
      pump();
    }
    return await over.promise;
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", aborted);
    socket.off("readable", pump);
    socket.off("end", lost);
    socket.off("close", lost);
  }
}

/**
 * Sends a refusal and closes the connection. Waits up to {@linkcode LINGER_MS} for the peer to close it first, because an immediate
 * close could discard the refusal.
 */
function sendRefusalAndClose(socket: TLSSocket, bytes: Uint8Array): void {
  const timer = setTimeout(() => socket.destroy(), LINGER_MS);
  socket.once("close", () => clearTimeout(timer));
  let bytesRead = 0;
  socket.on("data", ({ length }: Uint8Array) => (bytesRead += length) > UNPROVED_BYTES && socket.destroy());
  socket.end(bytes);
}
