import { createHash, createHmac, timingSafeEqual } from "node:crypto";
import type { TLSSocket } from "node:tls";
import { sha256 } from "../../../../runtime/lib/digests.ts";

/** Values that identify a TLS connection. They are the same on both ends and different for each connection. */
export interface ChannelBinding {
  /** Protocol chosen by ALPN. */
  protocol: string;
  /**
   * Secret bytes that both ends derive from the TLS session (RFC 5705), using the exporter label for the
   * client side.
   */
  clientExporter: Uint8Array;
  /**
   * Secret bytes that both ends derive from the TLS session (RFC 5705), using the exporter label for the
   * server side.
   */
  serverExporter: Uint8Array;
  /** SHA-256 of the server's certificate (DER). */
  serverFingerprint: Uint8Array;
}

/** Side of a connection in the handshake. */
export type Role = "client" | "server";

/**
 * Returns the transcript hash of a handshake. It covers the channel binding and the messages, and must be the same on both ends.
 * Each hashed value is length-prefixed.
 */
export function transcriptHash(
  binding: ChannelBinding,
  messages: readonly Uint8Array[] = [],
): Uint8Array<ArrayBuffer> {
  const hash = createHash("sha256");
  const parts = [
    new TextEncoder().encode("hypercore peer handshake 1"),
    new TextEncoder().encode(binding.protocol),
    binding.clientExporter,
    binding.serverExporter,
    binding.serverFingerprint,
    ...messages,
  ];
  for (const part of parts) {
    hash.update(Uint8Array.of(part.length >> 8, part.length & 0xff));
    hash.update(part);
  }
  return new Uint8Array(hash.digest());
}

/**
 * Returns the handshake's transcript prefixed with the role, client or server, of the side that proves its
 * identity. This prevents reflection attacks, in which a peer sends a node's own proof back to it.
 */
export function inRole(role: Role, transcript: Uint8Array): Uint8Array {
  return Uint8Array.of(...new TextEncoder().encode(`${role}\0`), ...transcript);
}

/** Compares secrets in constant time. */
export function isSame(given: Uint8Array, wanted: Uint8Array): boolean {
  return given.length === wanted.length && timingSafeEqual(given, wanted);
}

const FINGERPRINT = /^[A-Za-z0-9_-]{43}$/;

/** Reports whether a text has the format of a certificate fingerprint, see {@linkcode fingerprintOf}. */
export function isFingerprint(text: string): boolean {
  return FINGERPRINT.test(text);
}

/**
 * Returns the fingerprint of a certificate, which nodes publish in the gossip tag `fp`: SHA-256 of the DER, base64url without
 * padding.
 */
export function fingerprintOf(der: Uint8Array): string {
  return sha256(der).toBase64({ alphabet: "base64url", omitPadding: true });
}

/** Returns the peer's certificate (DER); undefined if the peer sent none. */
export function peerCertificate(socket: TLSSocket): Uint8Array | undefined {
  const { raw } = socket.getPeerCertificate() as { raw?: Uint8Array } | null ?? {};
  return raw instanceof Uint8Array && raw.length > 0 ? raw : undefined;
}

/**
 * Returns the channel binding of a connection, which is the same on both ends. Throws an Error if TLS exports no keying material.
 *
 * In Deno, `getFinished` and `getPeerFinished` return exported keying material (RFC 5705) with the labels
 * `EXPORTER_DENO_TLS_FINISHED_CLIENT` and `…_SERVER`. A test compares it with the output of OpenSSL.
 */
export function exportedBinding(
  socket: TLSSocket,
  { role, serverCertificate }: { role: "client" | "server"; serverCertificate: Uint8Array },
): ChannelBinding {
  const own = socket.getFinished();
  const other = socket.getPeerFinished();
  if (own === undefined || other === undefined) {
    throw new Error("Cannot bind the handshake to its connection: TLS exports no keying material");
  }
  return {
    protocol: typeof socket.alpnProtocol === "string" ? socket.alpnProtocol : "",
    clientExporter: role === "client" ? own : other,
    serverExporter: role === "client" ? other : own,
    serverFingerprint: sha256(serverCertificate),
  };
}

/** Proves this node's identity in the handshake, and verifies the identities of peers. */
export interface IdentityProver {
  /** Returns a proof of this node's identity: its signature over `bytes`, its public key and its key rotations. */
  prove(bytes: Uint8Array): Uint8Array;
  /** Reports whether the node `nodeId` created `proof` for `bytes`. If so, stores the node's key. Never throws. */
  verify(nodeId: string, options: { bytes: Uint8Array; proof: Uint8Array }): boolean;
  /**
   * Reports whether the node `nodeId` created `proof` for `bytes`. Unlike `verify`, this does not store the
   * node's key, because the node may not be a member.
   */
  check(nodeId: string, options: { bytes: Uint8Array; proof: Uint8Array }): boolean;
}

/**
 * Returns an HMAC that proves possession of `key`, which is a cluster secret or the key of a join token. The
 * proof is valid only for one side of one connection.
 */
export function proveKey(key: Uint8Array, role: Role, transcript: Uint8Array): Uint8Array {
  return new Uint8Array(createHmac("sha256", key).update(inRole(role, transcript)).digest());
}
