import type tls from "node:tls";
import { connectTls } from "../../../../runtime/deno/tls_connect.ts";
import { isFingerprint } from "./transcript.ts";
import { type HandshakeBounds, type HandshakeIdentity, proveAsClient } from "./exchange.ts";
import { HandshakeError } from "./messages.ts";

/** Timeout for connecting to a peer, including TCP, TLS and mutual authentication, in milliseconds. */
export const DIAL_TIMEOUT_MS = 10_000;

/** ALPN ids of the connections between nodes, by purpose. */
export const PROTOCOL = {
  /** gRPC calls between members. */
  calls: "h2",
  /** Requests of nodes that want to join the cluster. */
  enrolment: "hypercore-join/1",
  /** Separate connections that carry the bulk data of a gRPC call, such as the content of a volume. */
  bytes: "hypercore-bytes/1",
} as const;

/** ALPN id of a connection between nodes. */
export type PeerProtocol = typeof PROTOCOL[keyof typeof PROTOCOL];

/** Address and identity of a node. */
export interface PeerAddress {
  nodeId: string;
  /** Name of the node for error messages; the id by default. */
  name?: string;
  /** IP address. */
  host: string;
  port: number;
  /** Expected fingerprint of the node's TLS certificate, which the node announces in its gossip tag `fp`. */
  fingerprint: string;
}

/**
 * Connects to a peer over TLS 1.3, verifies the fingerprint of its certificate, and performs the handshake for mutual
 * authentication. Returns a socket ready for `protocol`.
 *
 * Throws a {@linkcode HandshakeError}, a system error, or the reason of `signal`.
 */
export async function dialPeer(
  peer: PeerAddress,
  options: HandshakeIdentity & HandshakeBounds & { protocol: PeerProtocol },
): Promise<tls.TLSSocket> {
  const { protocol, timeoutMs = DIAL_TIMEOUT_MS, signal } = options;
  signal?.throwIfAborted();
  if (!isFingerprint(peer.fingerprint)) throw new HandshakeError("certificate", "us");
  const late = new AbortController();
  const timer = setTimeout(() => late.abort(new HandshakeError("timeout", "us")), timeoutMs);
  const bounds = signal === undefined ? late.signal : AbortSignal.any([signal, late.signal]);
  try {
    const socket = await openTls(peer, { protocol, signal: bounds });
    await proveAsClient(socket, { ...options, peer, signal: bounds, timeoutMs });
    return socket;
  } finally {
    clearTimeout(timer);
  }
}

function openTls(
  { host, port, fingerprint }: PeerAddress,
  { protocol, signal }: { protocol: PeerProtocol; signal: AbortSignal },
): Promise<tls.TLSSocket> {
  const { promise, resolve, reject } = Promise.withResolvers<tls.TLSSocket>();
  const socket = connectTls({
    host,
    port,
    // The certificate is self-signed, so the handshake verifies its fingerprint instead. Channel binding ties the handshake to this
    // connection.
    rejectUnauthorized: false,
    minVersion: "TLSv1.3",
    ALPNProtocols: [protocol],
    servername: serverName(fingerprint),
  });
  const aborted = () => socket.destroy();
  let failure: Error | undefined;
  const failed = (error: Error) => failure ??= error;
  const closed = () => reject(signal.aborted ? signal.reason : failure ?? new HandshakeError("closed", "us"));
  signal.addEventListener("abort", aborted, { once: true });
  socket.setNoDelay(true);
  socket.on("error", failed);
  socket.once("close", closed);
  socket.once("secureConnect", () => {
    if (socket.alpnProtocol === protocol) resolve(socket);
    else socket.destroy(new HandshakeError("malformed", "us"));
  });
  return promise.finally(() => {
    signal.removeEventListener("abort", aborted);
    socket.off("close", closed);
  });
}

/**
 * Returns a TLS server name that is unique to a certificate. TLS caches sessions by server name, so this prevents it from resuming
 * a session of another node.
 */
function serverName(fingerprint: string): string {
  const hex = Uint8Array.fromBase64(fingerprint, { alphabet: "base64url" }).subarray(0, 16).toHex();
  return `${hex}.hypercore.internal`;
}
