import { JOIN_TOKEN_PREFIX, parseJoinToken } from "./join_token.ts";

/** Address of a cluster member to join. */
export interface JoinAddress {
  /** `host`, `host:port`, `[IPv6]:port`, or an SRV name `_service._proto.domain`. */
  address: string;
  /** Gossip key in front of the address (`KEY@host`), if any. */
  key?: Uint8Array;
  /** Join token in front of the address (`TOKEN@host`), if any. */
  token?: string;
}

/** Valid lengths of gossip keys in bytes, as in Serf. */
export const KEY_LENGTHS: readonly number[] = [16, 24, 32];
/** Maximum number of addresses in one join call. A call with more fails with `invalid_argument`. */
export const MAX_JOIN_ADDRESSES = 64;

const HOST =
  /^(?:[A-Za-z0-9_](?:[A-Za-z0-9_.-]{0,251}[A-Za-z0-9])?|\[[0-9a-fA-F:.]{2,45}\])(?::[0-9]{1,5})?$/;

/**
 * Parses a comma-separated list of join addresses, each `[TOKEN@]host[:port]` or `[KEY@]host[:port]`. Throws an Error that never
 * contains the token or key.
 *
 * @example
 * ```ts
 * import { parseJoin } from "./join_address.ts";
 * const [one, two] = parseJoin("n1.example:7946,[::1]:7947");
 * if (one.address !== "n1.example:7946" || two.address !== "[::1]:7947") throw new Error("unexpected");
 * ```
 */
export function parseJoin(text: string): JoinAddress[] {
  const parts = text.split(",").map((part) => part.trim()).filter((part) => part !== "");
  if (parts.length === 0) throw new Error("an address to join is host or host:port");
  if (parts.length > MAX_JOIN_ADDRESSES) throw new Error(`at most ${MAX_JOIN_ADDRESSES} addresses to join`);
  return parts.map((part) => {
    const at = part.lastIndexOf("@");
    const address = part.slice(at + 1);
    if (!HOST.test(address)) throw new Error(`"${address}" is not an address to join (host or host:port)`);
    const port = /:([0-9]{1,5})$/.exec(address)?.[1];
    const isPort = port === undefined || (Number(port) >= 1 && Number(port) <= 65_535);
    if (!isPort && !address.endsWith("]")) throw new Error(`"${address}" has a port outside 1 to 65535`);
    if (at < 0) return { address };
    const secret = part.slice(0, at);
    if (!secret.startsWith(JOIN_TOKEN_PREFIX)) return { address, key: keyInsteadOfToken(secret) };
    parseJoinToken(secret);
    return { address, token: secret };
  });
}

function keyInsteadOfToken(secret: string): Uint8Array {
  try {
    return parseGossipKey(secret);
  } catch (cause) {
    const hint =
      `A join token begins with ${JOIN_TOKEN_PREFIX}; "hypercore node join-token create" prints one`;
    throw new Error(`${(cause as Error).message}. ${hint}`, { cause });
  }
}

/** Parses a gossip key: 16, 24 or 32 bytes in base64. Throws an Error that does not contain the key. */
export function parseGossipKey(text: string): Uint8Array {
  let key: Uint8Array;
  try {
    key = Uint8Array.fromBase64(text.trim());
  } catch {
    throw new Error("the gossip key is not base64");
  }
  if (!KEY_LENGTHS.includes(key.length)) {
    throw new Error(`the gossip key has ${key.length} bytes; it must have 16, 24 or 32`);
  }
  return key;
}
