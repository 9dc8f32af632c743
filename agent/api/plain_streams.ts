/**
 * Lets clients call streaming methods, such as those for logs and events, with plain JSON, and read one
 * message on each line of the response. Each such request is passed to the ordinary streaming handler, so that
 * roles, scopes and the audit log apply in exactly the same way.
 */

import { Buffer } from "node:buffer";
import type { DescMethod } from "@bufbuild/protobuf";
import type { ConnectError } from "@connectrpc/connect";
import {
  createAsyncIterable,
  encodeEnvelope,
  type EnvelopedMessage,
  transformSplitEnvelope,
  type UniversalHandlerFn,
  type UniversalServerRequest,
  type UniversalServerResponse,
} from "@connectrpc/connect/protocol";
import { codeToHttpStatus, endStreamFlag, endStreamFromJson } from "@connectrpc/connect/protocol-connect";
import { setTimer } from "../../runtime/lib/async.ts";
import { codeName } from "../rpc/count_calls.ts";
import { isUserCall } from "./user_calls.ts";

/** Media type of a response with one JSON value on each line. */
export const JSON_LINES = "application/x-ndjson";

/** Time after which a stream without messages sends its headers, in milliseconds. Clients wait for them. */
const SILENCE_MS = 1_000;

const encoder = new TextEncoder();

/** Reports whether a method that streams its response accepts a request in plain JSON. */
export function isPlainStream(method: DescMethod): boolean {
  return method.methodKind === "server_streaming" && isUserCall(method);
}

/**
 * Calls a streaming handler with a request whose body is parsed JSON. An error before the first message is
 * answered as for a unary call. A later error becomes the last line, `{"error": {"code", "message"}}`.
 */
export async function answerInLines(
  handler: UniversalHandlerFn,
  request: UniversalServerRequest,
): Promise<UniversalServerResponse> {
  const envelopes = responseEnvelopes(handler, request);
  const first: Promise<EnvelopedMessage> = envelopes.next().then(({ value }) => value);
  const early = await (mayStaySilent(request) ? withinSilence(first) : first);
  const refusal = early && errorIn(early);
  if (refusal !== undefined) {
    const body = createAsyncIterable([encoder.encode(JSON.stringify(errorJson(refusal)))]);
    const header = new Headers({ "content-type": "application/json" });
    return { status: codeToHttpStatus(refusal.code), header, body };
  }
  async function* lines(): AsyncGenerator<Uint8Array> {
    try {
      if (early === undefined) yield new Uint8Array(); // sends the headers
      yield lineOf(await first);
      for await (const envelope of envelopes) yield lineOf(envelope);
    } finally {
      await envelopes.return(undefined);
    }
  }
  return { status: 200, header: new Headers({ "content-type": JSON_LINES }), body: lines() };
}

async function* responseEnvelopes(
  handler: UniversalHandlerFn,
  request: UniversalServerRequest,
): AsyncGenerator<EnvelopedMessage> {
  const { body } = await handler(streamingRequest(request));
  yield* transformSplitEnvelope(Infinity)(body!);
}

/** Reports whether a call follows events or logs, so that its first message may take any time. */
function mayStaySilent({ url, body }: UniversalServerRequest): boolean {
  return /\/Watch\w+$/.test(url) || (body as { follow?: unknown } | null)?.follow === true;
}

/** Returns a stream's first message, or undefined if it takes longer than {@linkcode SILENCE_MS}. */
async function withinSilence(first: Promise<EnvelopedMessage>): Promise<EnvelopedMessage | undefined> {
  const silence = Promise.withResolvers<undefined>();
  const cancel = setTimer(() => silence.resolve(undefined), SILENCE_MS);
  return await Promise.race([first, silence.promise]).finally(cancel);
}

/** Converts a request whose body is parsed JSON to a request in Connect's streaming protocol. */
export function streamingRequest(request: UniversalServerRequest): UniversalServerRequest {
  const header = new Headers(request.header);
  header.set("content-type", "application/connect+json");
  header.delete("connect-accept-encoding");
  const message = encoder.encode(JSON.stringify(request.body));
  return { ...request, header, body: createAsyncIterable([encodeEnvelope(0, message)]) };
}

/** Returns the line for a message or an error, and no bytes for the regular end of the stream. */
function lineOf(envelope: EnvelopedMessage): Uint8Array {
  if (envelope.flags !== endStreamFlag) return Buffer.concat([envelope.data, encoder.encode("\n")]);
  const error = errorIn(envelope);
  return encoder.encode(error === undefined ? "" : `${JSON.stringify({ error: errorJson(error) })}\n`);
}

function errorIn({ flags, data }: EnvelopedMessage): ConnectError | undefined {
  return flags === endStreamFlag ? endStreamFromJson(data).error : undefined;
}

function errorJson({ code, rawMessage }: ConnectError): { code: string; message: string } {
  return { code: codeName(code), message: rawMessage };
}
