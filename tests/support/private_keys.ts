import { Buffer } from "node:buffer";
import { makeKey } from "../../agent/cluster/peer/make_certificate.ts";

/** Length of the part that all private keys for ECDSA P-256 have in common, PKCS#8 in DER, bytes. */
const START_BYTES = 36;

const START = Buffer.from(makeKey().subarray(0, START_BYTES));
/** The start in binary, hexadecimal and base64, the latter at any position within other data. */
const FORMS = [START, START.toString("hex"), ...[0, 1, 2].map(base64After)];

/** Reports whether data contain a private key of a certificate, as text or in binary. */
export function containsPrivateKey(data: Uint8Array | string): boolean {
  const buffer = typeof data === "string"
    ? Buffer.from(data)
    : Buffer.from(data.buffer, data.byteOffset, data.length);
  return FORMS.some((form) => buffer.includes(form));
}

/** Returns the characters that the start has in base64 after `count` other bytes. */
function base64After(count: number): string {
  const text = Buffer.concat([Buffer.alloc(count), START]).toString("base64");
  return text.slice(Math.ceil(count * 4 / 3), Math.floor((count + START_BYTES) * 4 / 3));
}
