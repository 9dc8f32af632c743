import { Buffer } from "node:buffer";
import { createHash, createPrivateKey, createPublicKey } from "node:crypto";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";

/** Length of an X25519 key, in bytes. */
export const KEY_BYTES = 32;
/** DER prefix of an X25519 private key (RFC 8410). */
const PKCS8_PREFIX = Uint8Array.fromHex("302e020100300506032b656e04220420");

/**
 * Derives a node's WireGuard keys (base64) from the node's identity, so that the keys need no file and rotate
 * with the identity. The secret is derived from a signature that never leaves the node. This works because
 * Ed25519 signatures are deterministic.
 */
export function tunnelKeys(identity: Pick<NodeIdentity, "sign">): { privateKey: string; publicKey: string } {
  const secret = createHash("sha256").update(identity.sign("hypercore/tunnel-key/1", new Uint8Array()))
    .digest();
  // Clamps the private key (RFC 7748 §5), so that it equals the key that WireGuard reports.
  secret[0] &= 248;
  secret[31] = secret[31] & 127 | 64;
  const key = createPrivateKey({ key: Buffer.concat([PKCS8_PREFIX, secret]), format: "der", type: "pkcs8" });
  const publicKey = createPublicKey(key).export({ format: "der", type: "spki" }).subarray(-KEY_BYTES);
  return { privateKey: secret.toBase64(), publicKey: publicKey.toBase64() };
}
