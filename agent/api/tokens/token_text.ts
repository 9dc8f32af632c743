const TOKEN = /^hypercore:([A-Za-z0-9][A-Za-z0-9._@-]{0,63}):([A-Za-z0-9_-]{43}):([A-Za-z0-9_-]{43})$/;
const BASE64URL = { alphabet: "base64url", omitPadding: true } as const;

export interface TokenFields {
  name: string;
  /** The secret part of the API token: random bytes in base64url. */
  secret: string;
  /**
   * Fingerprint of the public key in the agents' self-signed API certificates, by which a client verifies the
   * server. See `pinOf`.
   */
  pin: string;
}

/** Formats a token: `hypercore:NAME:SECRET:PIN`. */
export function formatToken({ name, secret, pin }: TokenFields): string {
  const digest = Uint8Array.fromBase64(pin.slice(PIN_PREFIX.length)).toBase64(BASE64URL);
  return `hypercore:${name}:${secret}:${digest}`;
}

/**
 * Parses a token in the format of {@linkcode formatToken}. Returns undefined for any other text, such as the token in a node's data
 * directory.
 */
export function parseToken(text: string): TokenFields | undefined {
  const [, name, secret, digest] = TOKEN.exec(text) ?? [];
  if (name === undefined) return undefined;
  const pin = PIN_PREFIX + Uint8Array.fromBase64(digest, { alphabet: "base64url" }).toBase64();
  return { name, secret, pin };
}

const PIN_PREFIX = "sha256//";
