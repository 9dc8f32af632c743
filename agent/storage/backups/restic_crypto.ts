/**
 * The authenticated encryption of restic's files, as described in restic's design document:
 * https://restic.readthedocs.io/en/stable/100_references.html
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createCipheriv, randomBytes } from "node:crypto";
import { poly1305 } from "@noble/ciphers/_poly1305.js";

const NONCE_BYTES = 16;
const MAC_BYTES = 16;

/** A key in the form that `restic cat masterkey` prints. All values are Base64. */
export interface MasterKey {
  encrypt: string;
  mac: { k: string; r: string };
}

/** Returns the nonce, the ciphertext and their MAC. */
export function encrypt(plain: Buffer, key: MasterKey): Buffer {
  const nonce = randomBytes(NONCE_BYTES);
  const body = Buffer.concat([nonce, counterMode(nonce, key).update(plain)]);
  return Buffer.concat([body, macOf(body, key)]);
}

/** Reverses {@linkcode encrypt}. Returns undefined if the data is damaged. */
export function decrypt(sealed: Buffer, key: MasterKey): Buffer | undefined {
  if (!isAuthentic(sealed, key)) return undefined;
  return counterMode(sealed.subarray(0, NONCE_BYTES), key).update(sealed.subarray(NONCE_BYTES, -MAC_BYTES));
}

/** Returns whether the MAC of encrypted data is right. */
export function isAuthentic(sealed: Buffer, key: MasterKey): boolean {
  if (sealed.length < NONCE_BYTES + MAC_BYTES) return false;
  return sealed.subarray(-MAC_BYTES).equals(macOf(sealed.subarray(0, -MAC_BYTES), key));
}

/** Returns the Poly1305-AES MAC of `body`, which is a nonce followed by the ciphertext. */
function macOf(body: Buffer, { mac: { k, r } }: MasterKey): Uint8Array {
  const pad = createCipheriv("aes-128-ecb", Buffer.from(k, "base64"), null).update(
    body.subarray(0, NONCE_BYTES),
  );
  return poly1305(body.subarray(NONCE_BYTES), Buffer.concat([Buffer.from(r, "base64"), pad]));
}

/** Returns an AES-256-CTR cipher. In counter mode, the same operation encrypts and decrypts. */
function counterMode(nonce: Buffer, key: MasterKey) {
  return createCipheriv("aes-256-ctr", Buffer.from(key.encrypt, "base64"), nonce);
}
