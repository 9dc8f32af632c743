/**
 * Sends the bulk data of a streamed response past the Connect library, which would copy it three times. An
 * interceptor takes the data out of each message, and the response's body appends it to the encoded rest.
 *
 * @module
 */
import { createContextKey, type Interceptor } from "@connectrpc/connect";
import type { UniversalHandlerFn } from "@connectrpc/connect/protocol";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { envelopePrefix, PREFIX_BYTES } from "../rpc/envelope_prefix.ts";
import { takeBulk } from "../rpc/message_parts.ts";

/** The encoded bulk fields of each message that the library has yet to yield. Undefined if messages must stay whole. */
const TAKEN = createContextKey<Uint8Array[][] | undefined>(undefined);

/** Content types of gRPC and of Connect's streams with binary protobuf. */
const BINARY = /^application\/(grpc|grpc\+proto|connect\+proto)$/;

/** Returns the interceptor that takes the bulk data. It must be the first one, so that all others see whole messages. */
export function takeBulkData(): Interceptor {
  return (next) => async (request) => {
    const response = await next(request);
    const taken = request.contextValues.get(TAKEN);
    if (taken === undefined || !response.stream) return response;
    const { message: messages, method } = response;
    async function* rests(taken: Uint8Array[][]) {
      for await (const message of messages) {
        const { rest, bulk } = takeBulk(method.output, message);
        taken.push(bulk);
        yield rest;
      }
    }
    return { ...response, message: rests(taken) };
  };
}

/** Wraps a handler that has the interceptor {@linkcode takeBulkData}. JSON and compressed responses take the usual way. */
export function withBulkData(handler: UniversalHandlerFn): UniversalHandlerFn {
  return async (request) => {
    const { header, contextValues } = request;
    const mayCompress = [...header.keys()].some((name) =>
      name.endsWith("-encoding") && name !== "transfer-encoding"
    );
    if (mayCompress || !BINARY.test(header.get("content-type") ?? "")) return await handler(request);
    const taken: Uint8Array[][] = [];
    contextValues?.set(TAKEN, taken);
    const response = await handler(request);
    return { ...response, body: response.body && withTaken(response.body, taken) };
  };
}

/** The library yields one envelope at a time. An envelope with flags ends the stream, and has no message. */
async function* withTaken(
  envelopes: AsyncIterable<Uint8Array>,
  taken: Uint8Array[][],
): AsyncGenerator<Uint8Array> {
  for await (const envelope of envelopes) {
    const bulk = envelope[0] === 0 ? taken.shift() : undefined;
    if (!bulk?.length) {
      yield envelope;
      continue;
    }
    // One copy remains, because a service may reuse its buffer while the message waits to be sent.
    const whole = concatBytes([envelope, ...bulk]);
    whole.set(envelopePrefix(0, whole.length - PREFIX_BYTES));
    yield whole;
  }
}
