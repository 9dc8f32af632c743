/**
 * Unary gRPC calls directly on an HTTP/2 stream. Connect's transport passes each message through a pipeline for
 * streams, which more than doubles the CPU time of a call. A container's creation and removal make about 20 calls.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type http2 from "node:http2";
import {
  create,
  type DescMessage,
  type DescMethodUnary,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { findTrailerError } from "@connectrpc/connect/protocol-grpc";
import type { Http2Call } from "../http2/link.ts";
import { AbortScope, untilAborted } from "../lib/async.ts";

/** Size of the flag and the length that precede a message, in bytes. */
const PREFIX_BYTES = 5;
/** HTTP/2's error code for a stream that is no longer needed. */
const CANCEL = 8;

export interface UnaryCallOptions<Input extends DescMessage> {
  input: MessageInitShape<Input>;
  headers: Record<string, string>;
  /** Starts an HTTP/2 request. */
  request: (...call: Http2Call) => Promise<http2.ClientHttp2Stream>;
  /** Maximum size of the response's message, in bytes. */
  maxBytes: number;
  /** `Infinity` for no deadline. */
  timeoutMs: number;
  signal?: AbortSignal;
}

/** Calls a method. Throws a ConnectError, the error of the connection, or the reason of `signal`. */
export async function unaryCall<Input extends DescMessage, Output extends DescMessage>(
  method: DescMethodUnary<Input, Output>,
  { input, headers, request, maxBytes, timeoutMs, signal }: UnaryCallOptions<Input>,
): Promise<MessageShape<Output>> {
  signal?.throwIfAborted();
  const message = toBinary(method.input, create(method.input, input));
  const body = Buffer.concat([new Uint8Array(PREFIX_BYTES), message]);
  body.writeUint32BE(message.length, 1);
  const deadlineMs = performance.now() + timeoutMs;
  using scope = new AbortScope([signal], { timeoutMs });
  const opening = request("POST", `/${method.parent.typeName}/${method.name}`, {
    ...headers,
    "content-type": "application/grpc",
    "te": "trailers",
    ...timeoutMs !== Infinity && { "grpc-timeout": `${Math.ceil(timeoutMs)}m` },
  });
  const responding = opening.then((stream) => exchange(stream, { body, maxBytes, signal: scope.signal }));
  try {
    return fromBinary(method.output, await untilAborted(responding, scope.signal));
  } catch (error) {
    opening.then((stream) => stream.close(CANCEL), () => {});
    // At the deadline, the server may reset the stream before the timer fires.
    const isLate = performance.now() >= deadlineMs && ConnectError.from(error).code === Code.Unavailable;
    if (isLate || scope.signal.aborted && !signal?.aborted) {
      throw new ConnectError("the deadline has passed", Code.DeadlineExceeded);
    }
    throw error;
  }
}

/** Sends a request's body, unless `signal` has aborted, and returns the message of the response. */
function exchange(
  stream: http2.ClientHttp2Stream,
  { body, maxBytes, signal }: { body: Uint8Array; maxBytes: number; signal: AbortSignal },
): Promise<Uint8Array> {
  const { promise, resolve, reject } = Promise.withResolvers<Uint8Array>();
  const chunks: Uint8Array[] = [];
  let size = 0;
  let isComplete = false;
  // The status of a response without a message is in its headers.
  const readStatus = ({ "grpc-status": status, "grpc-message": text = "" }: http2.IncomingHttpHeaders) => {
    isComplete = status === "0";
    if (status === undefined || isComplete) return;
    reject(findTrailerError(new Headers({ "grpc-status": `${status}`, "grpc-message": `${text}` })));
  };
  const finish = () => {
    const bytes = Buffer.concat(chunks);
    if (isComplete && size >= PREFIX_BYTES && bytes.readUint32BE(1) === size - PREFIX_BYTES) {
      resolve(new Uint8Array(bytes.subarray(PREFIX_BYTES)));
    } else reject(new ConnectError("the response is incomplete", Code.Unavailable));
  };
  stream.on("response", readStatus).on("trailers", readStatus).on("error", reject);
  stream.on("data", (chunk: Uint8Array) => {
    size += chunk.length;
    if (size <= PREFIX_BYTES + maxBytes) chunks.push(chunk);
    else reject(new ConnectError(`the response has more than ${maxBytes} bytes`, Code.ResourceExhausted));
  });
  stream.on("end", finish).on("close", () => stream.readableEnded || finish());
  if (!signal.aborted) stream.end(body);
  return promise;
}
