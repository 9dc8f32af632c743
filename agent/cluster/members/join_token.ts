import { hkdfSync } from "node:crypto";

/** Prefix of join tokens, which distinguishes them from gossip keys. */
export const JOIN_TOKEN_PREFIX = "hcj_";
/** Environment variable with the join token for addresses that are given without one. */
export const JOIN_TOKEN_VARIABLE = "HYPERCORE_JOIN_TOKEN";
/** Error message for a new node that has a join token but no address, and would create a cluster of its own. */
export const TOKEN_WITHOUT_ADDRESS =
  `Cannot join: ${JOIN_TOKEN_VARIABLE} is set, but no address to join is given; ` +
  "add --join HOST, or unset the variable to create a new cluster";
const ID_BYTES = 6;
const SECRET_BYTES = 18;
const KEY_BYTES = 32;
const TOKEN = /^hcj_[A-Za-z0-9_-]{32}$/;

/** A join token: a secret with which a node becomes a member of the cluster. */
export interface JoinToken {
  /** Public identifier of the token, hexadecimal. */
  id: string;
  secret: Uint8Array;
}

/** Creates a token from random bytes. */
export function newJoinToken(): JoinToken {
  const bytes = crypto.getRandomValues(new Uint8Array(ID_BYTES + SECRET_BYTES));
  return { id: bytes.subarray(0, ID_BYTES).toHex(), secret: bytes.subarray(ID_BYTES) };
}

/** Formats a token as text for `agent --join TOKEN@ADDRESS`. */
export function joinTokenText({ id, secret }: JoinToken): string {
  const bytes = Uint8Array.of(...Uint8Array.fromHex(id), ...secret);
  return JOIN_TOKEN_PREFIX + bytes.toBase64({ alphabet: "base64url" });
}

/** Parses the text of a join token. Throws an Error that does not contain the text, because it is secret. */
export function parseJoinToken(text: string): JoinToken {
  if (!TOKEN.test(text)) throw new Error("the join token is not complete");
  const bytes = Uint8Array.fromBase64(text.slice(JOIN_TOKEN_PREFIX.length), { alphabet: "base64url" });
  return { id: bytes.subarray(0, ID_BYTES).toHex(), secret: bytes.subarray(ID_BYTES) };
}

/**
 * Derives a key from the token's secret (HKDF, RFC 5869). A joining node and a member use it for mutual authentication. The cluster
 * stores this key instead of the secret.
 */
export function joinTokenKey({ secret }: Pick<JoinToken, "secret">): Uint8Array<ArrayBuffer> {
  return new Uint8Array(hkdfSync("sha256", secret, "", "hypercore join token 1", KEY_BYTES));
}
