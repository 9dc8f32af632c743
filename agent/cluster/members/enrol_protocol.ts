import { once } from "node:events";
import type { TLSSocket } from "node:tls";

/**
 * Maximum size of an enrolment request, in bytes. A request contains only a proof of identity and a few short
 * fields. A larger request closes the connection.
 */
export const MAX_REQUEST_BYTES = 32_768;
/**
 * Maximum size of an enrolment response, in bytes. A response contains keys and the records of all members.
 */
export const MAX_RESPONSE_BYTES = 33_554_432;
/** Timeout of an enrolment, from the connection setup to the response, in milliseconds. */
export const ENROL_TIMEOUT_MS = 15_000;

/** Reasons for which a member refuses to enrol a node, with messages for the operator. */
export const ENROL_REFUSALS = {
  version:
    "it speaks another version of the protocol between nodes; install the version of Hypercore that the member runs",
  token:
    "the join token is unknown, has expired or is used up; create one on a member: hypercore node join-token create",
  identity: "the signature of this node's identity is invalid",
  denied: "this node was revoked; to join again, it needs a new data directory",
  clone: "another machine runs with this node's identity",
  "no-secret": "its cluster has no secret; join without a token: hypercore agent --join ADDRESS",
  "not-enrolled":
    "this node is not a member; create a join token on a member: hypercore node join-token create",
} as const;

/** Reason for which a member refuses to enrol a node. */
export type EnrolRefusal = keyof typeof ENROL_REFUSALS;

const LENGTH_BYTES = 4;

/** Sends a length-prefixed message (4 bytes, big-endian). */
export function writeFrame(socket: TLSSocket, message: Uint8Array): void {
  const length = new Uint8Array(LENGTH_BYTES);
  new DataView(length.buffer).setUint32(0, message.length);
  socket.write(length);
  socket.write(message);
}

/** Receives a length-prefixed message. Throws an Error if it is longer than `maxBytes` or the connection ends. */
export async function readFrame(
  socket: TLSSocket,
  { maxBytes, signal }: { maxBytes: number; signal: AbortSignal },
): Promise<Uint8Array> {
  const head = await readExactly(socket, LENGTH_BYTES, signal);
  const length = new DataView(head.buffer).getUint32(0);
  if (length > maxBytes) throw new Error(`a message has ${length} bytes, the limit is ${maxBytes}`);
  return await readExactly(socket, length, signal);
}

async function readExactly(socket: TLSSocket, length: number, signal: AbortSignal): Promise<Uint8Array> {
  const bytes = new Uint8Array(length);
  for (let at = 0; at < length;) {
    signal.throwIfAborted();
    const available = Math.min(length - at, socket.readableLength);
    const chunk = available === 0 ? null : socket.read(available) as Uint8Array | null;
    if (chunk !== null) {
      bytes.set(chunk, at);
      at += chunk.length;
    } else if (socket.readableEnded || socket.destroyed) throw new Error("the connection was closed");
    else await Promise.race([once(socket, "readable", { signal }), once(socket, "close", { signal })]);
  }
  return bytes;
}
