import { nodeModule } from "../../../runtime/deno/node_module.ts";

/**
 * ALPN protocol of connections between proxies (RFC 7301). Its version covers the handshake and the multiplexed session
 * after it.
 */
export const HOP_ALPN = "hypercore-proxy/3";
/**
 * DNS subject alternative name of every node's certificate. Peers verify it, because their TLS client accepts certificates of
 * public certificate authorities in addition to the pinned one. These authorities cannot issue a certificate for this internal
 * name.
 */
export const HOP_SERVER_NAME = "node.hypercore.internal";

/**
 * Returns the fingerprint of a PEM certificate: the SHA-256 hash of its DER encoding, in lower-case hexadecimal. Throws if the
 * certificate is invalid.
 */
export function fingerprintOf(certificatePem: string): string {
  const { createHash, X509Certificate } = nodeModule("node:crypto");
  return createHash("sha256").update(new X509Certificate(certificatePem).raw).digest("hex");
}

/**
 * Parses a fingerprint in hexadecimal, with or without colons, or in base64url as in member tags. Returns it in lower-case
 * hexadecimal; undefined if the text is invalid.
 */
export function parseFingerprint(text: string): string | undefined {
  const plain = text.replaceAll(":", "");
  if (/^[0-9a-f]{64}$/i.test(plain)) return plain.toLowerCase();
  if (!/^[\w-]{43}=?$/.test(text)) return undefined;
  return Uint8Array.fromBase64(text, { alphabet: "base64url" }).toHex();
}
