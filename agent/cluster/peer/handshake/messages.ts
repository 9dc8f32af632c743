import { FORMATS } from "../../../../runtime/lib/formats.ts";

/**
 * Protocol version sent in the handshake. It applies to the handshake and to everything that follows on the
 * connection.
 */
export const HANDSHAKE_VERSION = FORMATS.protocol;
/** Length of a message header, in bytes: 1 for the type, and 2 for the length of the body (big-endian). */
export const HEADER_BYTES = 3;
/** Maximum length of the body of a handshake message that contains no proof of identity, in bytes. */
export const MAX_BODY_BYTES = 256;
/**
 * Maximum length of a message body with a proof of identity, in bytes. The proof contains all key rotations
 * of the node.
 */
export const MAX_SIGNED_BODY_BYTES = 32_767;
/** Length of a nonce, in bytes. */
export const NONCE_BYTES = 32;
/** Length of a proof of membership (HMAC-SHA-256), in bytes. */
export const PROOF_BYTES = 32;

/** Format of a node id: 1 to 128 printable ASCII characters without spaces, because ids are written to logs and metrics unescaped. */
const NODE_ID = /^[\x21-\x7e]{1,128}$/;

/** Wire codes of the message types. */
const TYPES = { hello: 1, challenge: 2, refuse: 5, proof: 6, accept: 7 } as const;

/** Unverified information that a node sends about itself at the start of the handshake. */
export interface Introduction {
  /** Whether the node has a gossip key; if so, both nodes must prove that they have the same one. */
  keyed: boolean;
  nonce: Uint8Array;
  nodeId: string;
}

/** What a node sends in the connection handshake to prove its identity and its membership in the cluster. */
export interface Evidence {
  /** HMAC that proves membership; empty in a cluster without a gossip key. */
  mac: Uint8Array;
  /** Proof of the node's identity. */
  identity: Uint8Array;
}

/** Messages of the handshake. The client sends `hello` and `proof`; the server responds with `challenge` and `accept`. */
export type Message =
  | { type: "hello"; version: number; introduction: Introduction }
  | { type: "challenge"; version: number; introduction: Introduction }
  | { type: "proof" } & Evidence
  | { type: "accept" } & Evidence
  /** Refusal by the server, sent instead of a challenge or accept. The server then closes the connection. */
  | { type: "refuse"; refusal: HandshakeRefusal };

/** Reports whether a text has the format of a node id. */
export function isNodeId(text: string): boolean {
  return NODE_ID.test(text);
}

/** Encodes a message with its header. */
export function encodeMessage(message: Message): Uint8Array {
  const body = encodeBody(message);
  const bytes = new Uint8Array(HEADER_BYTES + body.length);
  bytes[0] = TYPES[message.type];
  new DataView(bytes.buffer).setUint16(1, body.length);
  bytes.set(body, HEADER_BYTES);
  return bytes;
}

/** Returns the body length from a header; undefined if the header is invalid. */
export function bodyLength(header: Uint8Array): number | undefined {
  if (header.length !== HEADER_BYTES || !Object.values<number>(TYPES).includes(header[0])) {
    return undefined;
  }
  const length = header[1] << 8 | header[2];
  const isSigned = header[0] === TYPES.proof || header[0] === TYPES.accept;
  return length > (isSigned ? MAX_SIGNED_BODY_BYTES : MAX_BODY_BYTES) ? undefined : length;
}

/** Decodes a message with its header. Returns undefined if the message is invalid. */
export function decodeMessage(bytes: Uint8Array): Message | undefined {
  if (bodyLength(bytes.subarray(0, HEADER_BYTES)) !== bytes.length - HEADER_BYTES) return undefined;
  const body = bytes.subarray(HEADER_BYTES);
  switch (bytes[0]) {
    case TYPES.hello:
    case TYPES.challenge: {
      const type = bytes[0] === TYPES.hello ? "hello" : "challenge";
      if (body.length < 1) return undefined;
      // Other protocol versions may use another format, so only the version is decoded. The receiver checks
      // the version before any other field.
      if (body[0] !== HANDSHAKE_VERSION) {
        return { type, version: body[0], introduction: UNKNOWN };
      }
      const introduction = decodeIntroduction(body.subarray(1));
      return introduction && { type, version: body[0], introduction };
    }
    case TYPES.proof:
    case TYPES.accept: {
      const macBytes = body[0];
      if ((macBytes !== 0 && macBytes !== PROOF_BYTES) || body.length <= 1 + macBytes) return undefined;
      const type = bytes[0] === TYPES.proof ? "proof" : "accept";
      return { type, mac: body.subarray(1, 1 + macBytes), identity: body.subarray(1 + macBytes) };
    }
    default:
      return body.length === 1 ? { type: "refuse", refusal: refusalOf(body[0]) } : undefined;
  }
}

const UNKNOWN: Introduction = { keyed: false, nonce: new Uint8Array(), nodeId: "" };

function encodeBody(message: Message): Uint8Array {
  switch (message.type) {
    case "hello":
    case "challenge": {
      const { keyed, nonce, nodeId } = message.introduction;
      if (!isNodeId(nodeId) || nonce.length !== NONCE_BYTES) {
        throw new Error(`Cannot introduce node "${nodeId}": the id or the nonce is not valid`);
      }
      return Uint8Array.of(message.version, keyed ? 1 : 0, ...nonce, ...new TextEncoder().encode(nodeId));
    }
    case "proof":
    case "accept": {
      const { mac, identity } = message;
      return Uint8Array.of(mac.length, ...mac, ...identity);
    }
    case "refuse":
      return Uint8Array.of(refusalCode(message.refusal));
  }
}

function decodeIntroduction(bytes: Uint8Array): Introduction | undefined {
  if (bytes.length < 1 + NONCE_BYTES || bytes[0] > 1) return undefined;
  const nodeId = String.fromCharCode(...bytes.subarray(1 + NONCE_BYTES));
  if (!isNodeId(nodeId)) return undefined;
  return { keyed: bytes[0] === 1, nonce: bytes.subarray(1, 1 + NONCE_BYTES), nodeId };
}

/**
 * Wire code and error message of each reason for a failed handshake. The messages are written for the dialing node: "it" is the
 * dialed node.
 */
const REFUSALS = {
  version: {
    code: 1,
    text: "it speaks another version of the protocol between nodes; upgrade the older node",
  },
  "key-needed": { code: 2, text: "its cluster has a key, and this node runs without one" },
  "no-key": { code: 3, text: "it runs without a cluster key, and this node has one" },
  proof: { code: 4, text: "the two nodes hold different cluster keys" },
  malformed: { code: 5, text: "it does not speak Hypercore's protocol between nodes" },
  busy: { code: 6, text: "it has too many connections open" },
  closing: { code: 7, text: "it is shutting down" },
  "wrong-node": { code: 8, text: "another node responds at its address" },
  timeout: { code: 9, text: "it did not finish the handshake in time" },
  closed: { code: 10, text: "it closed the connection during the handshake" },
  certificate: { code: 11, text: "its certificate is not the one it announces" },
  identity: { code: 12, text: "the signature of its identity is invalid" },
  "not-enrolled": { code: 13, text: "it is not a member of this cluster" },
} as const;

/** Reason of a failed handshake. */
export type HandshakeRefusal = keyof typeof REFUSALS;

/** Names of all reasons of failed handshakes. */
export const REFUSAL_NAMES = Object.keys(REFUSALS) as readonly HandshakeRefusal[];

/** Returns the numeric code with which the reason for a refused handshake is sent to the other node. */
export function refusalCode(refusal: HandshakeRefusal): number {
  return REFUSALS[refusal].code;
}

/** Returns the reason for a wire code. Returns "malformed" for unknown codes, which later versions may send. */
export function refusalOf(code: number): HandshakeRefusal {
  return REFUSAL_NAMES.find((name) => REFUSALS[name].code === code) ?? "malformed";
}

/** Thrown if a handshake fails. The message contains only the reason; callers prepend `Cannot reach node "x": `. */
export class HandshakeError extends Error {
  override readonly name = "HandshakeError";

  /** @param by side that refused the handshake: this node (`us`) or the other one (`peer`) */
  constructor(readonly refusal: HandshakeRefusal, readonly by: "us" | "peer") {
    super(by === "peer" ? `it rejected the connection: ${peerRefusalText(refusal)}` : REFUSALS[refusal].text);
  }
}

/** Returns the error message that this node shows if the peer refused the handshake. */
function peerRefusalText(refusal: HandshakeRefusal): string {
  switch (refusal) {
    case "malformed":
      return "it could not read what this node sent";
    case "identity":
      return "it has a different key on record for this node's id";
    case "not-enrolled":
      return "this node is not a member of its cluster; " +
        "create a join token there: hypercore node join-token create";
    case "timeout":
      return "this node did not finish the handshake in time";
    default:
      return REFUSALS[refusal].text;
  }
}
