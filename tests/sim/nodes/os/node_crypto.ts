/** `node:crypto` with seeded randomness. Ciphers and signatures are the real ones. @module */
import { Buffer } from "node:buffer";
import { createPrivateKey } from "node:crypto";

export * from "node:crypto";

/** What precedes the 32 secret bytes of a key in PKCS #8: RFC 8410 for Ed25519, and RFC 5915 for P-256. */
const KEY_PREFIXES = {
  ed25519: "302e020100300506032b657004220420",
  ec: "3041020100301306072a8648ce3d020106082a8648ce3d030107042730250201010420",
};

export function randomBytes(length: number): Buffer {
  return crypto.getRandomValues(Buffer.alloc(length));
}

export function randomInt(bound: number): number {
  return Math.floor(Math.random() * bound);
}

export function randomUUID(): string {
  return crypto.randomUUID();
}

export function generateKeyPairSync(
  type: keyof typeof KEY_PREFIXES,
  options?: { privateKeyEncoding: object },
) {
  const key = Buffer.concat([Buffer.from(KEY_PREFIXES[type], "hex"), randomBytes(32)]);
  return {
    privateKey: options?.privateKeyEncoding ? key : createPrivateKey({ key, format: "der", type: "pkcs8" }),
  };
}
