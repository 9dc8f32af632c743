import {
  create,
  type DescMessage,
  fromBinary,
  type Message,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { anyPack, anyUnpack } from "@bufbuild/protobuf/wkt";
import {
  ClusterEvent,
  type ClusterMessage,
  ClusterMessageSchema,
  ErrorResponseSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

/**
 * Wraps a message in a `ClusterMessage`, the envelope of gossip queries and responses, and encodes it. The
 * upstream Go implementation uses the same format.
 */
export function encodeClusterMessage<S extends DescMessage>(
  event: ClusterEvent,
  schema: S,
  message: MessageShape<S>,
): Uint8Array<ArrayBuffer> {
  return toBinary(
    ClusterMessageSchema,
    create(ClusterMessageSchema, { event, wrappedMessage: anyPack(schema, message) }),
  );
}

/** Encodes a complete `ClusterMessage`. */
export function packMessage(message: ClusterMessage): Uint8Array<ArrayBuffer> {
  return toBinary(ClusterMessageSchema, message);
}

/**
 * Maximum payload of a response to a gossip query, in bytes. Serf limits the whole packet, with the
 * responder's name and other fields, to 1 KiB. A longer response is truncated.
 */
export const MAX_ANSWER_BYTES = 800;
/** Maximum size of the text in an error response, in bytes. */
export const MAX_REFUSAL_BYTES = 512;

/** Truncates a text to at most `maxBytes` of UTF-8. A truncated text ends with `…`. */
export function cutText(text: string, maxBytes: number): string {
  if (new TextEncoder().encode(text).length <= maxBytes) return text;
  const bytes = new Uint8Array(Math.max(0, maxBytes - 3));
  const { read } = new TextEncoder().encodeInto(text, bytes);
  return `${text.slice(0, read)}…`;
}

/**
 * Encodes an error response in the `ClusterMessage` envelope. `node` is the responding node. The text is truncated to
 * {@linkcode MAX_REFUSAL_BYTES}.
 */
export function encodeRefusal(error: string, node: string): Uint8Array<ArrayBuffer> {
  return encodeClusterMessage(
    ClusterEvent.ERROR,
    ErrorResponseSchema,
    create(ErrorResponseSchema, { error: cutText(error, MAX_REFUSAL_BYTES), node }),
  );
}

/** Decodes a `ClusterMessage` envelope. Returns an Error if it is malformed. */
export function decodeClusterMessage(payload: Uint8Array): ClusterMessage | Error {
  try {
    return fromBinary(ClusterMessageSchema, payload);
  } catch (cause) {
    return new Error(`Cannot read a cluster message: ${reasonOf(cause)}`, {
      cause,
    });
  }
}

/** Returns the message in an envelope; undefined if it is malformed or not of the type `schema`. */
export function unwrap<S extends DescMessage>(
  message: ClusterMessage,
  schema: S,
): (MessageShape<S> & Message) | undefined {
  try {
    return message.wrappedMessage && anyUnpack(message.wrappedMessage, schema);
  } catch {
    return undefined; // The wrapped message cannot be decoded as the type that it declares.
  }
}
