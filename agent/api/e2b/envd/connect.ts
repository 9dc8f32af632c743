/**
 * Serves the Connect protocol with JSON. The library's handlers hold a unary response whole, and a sandbox decides
 * how long a list is. Here a list is streamed with backpressure, like any other output.
 */

import { Buffer } from "node:buffer";
import {
  create,
  type DescMessage,
  type DescMethod,
  type DescService,
  type JsonValue,
  type MessageInitShape,
  type MessageShape,
  toJson,
} from "@bufbuild/protobuf";
import { ConnectError } from "@connectrpc/connect";
import { encodeEnvelope, transformSplitEnvelope } from "@connectrpc/connect/protocol";
import { codeToHttpStatus, endStreamFlag, errorToJson } from "@connectrpc/connect/protocol-connect";
import type { ContentfulStatusCode } from "hono/utils/http-status";
import { AbortScope, setTimer } from "../../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../../runtime/lib/errors.ts";
import { parseStrictJson } from "../../../../runtime/lib/json.ts";
import type { Log } from "../../../../runtime/lib/log.ts";
import { encodeJson } from "../../../../runtime/sandbox/calls.ts";
import { MAX_INT32 } from "../../../../runtime/sandbox/messages.ts";
import type { Steps } from "../../../../runtime/sandbox/steps.ts";
import { streamedBody } from "../../http/files.ts";
import { HttpError } from "../../http/http_error.ts";
import { type AppContext, MAX_BODY_BYTES, readRequest } from "../../http/route.ts";
import { requestFromJson } from "../../request_json.ts";
import { connectErrorOf, unlessGone } from "./errors.ts";

/** Time without a message after which a stream gets a keepalive, unless its client asks for another, in seconds. */
const KEEPALIVE_SECONDS = 50;
const STREAM_TYPE = "application/connect+json";

export interface EnvdCall {
  steps: Steps;
  /** "" for the default user. */
  user: string;
  timeoutMs?: number;
  /** Aborts at the deadline, after the response, and when the client disconnects or loses its access. */
  signal: AbortSignal;
}

/** A unary method whose response is one list may yield that list in parts. */
type Handler<Method extends Pick<DescMethod, "input" | "output" | "methodKind">> = (
  request: Method["methodKind"] extends "client_streaming" ? AsyncGenerator<MessageShape<Method["input"]>>
    : MessageShape<Method["input"]>,
  call: EnvdCall,
) => Promise<MessageInitShape<Method["output"]> | void> | AsyncGenerator<MessageInitShape<Method["output"]>>;

export interface EnvdMethod {
  desc: DescMethod;
  handle(request: unknown, call: EnvdCall): Promise<object | void> | AsyncGenerator<object>;
  /** The message that keeps a silent stream open. */
  keepalive: object;
}

/** Returns the methods of a service by their request lines. */
export function methodsOf<Service extends DescService>(
  service: Service,
  { keepalive, ...handlers }:
    & { keepalive: object }
    & { [Name in keyof Service["method"]]: Handler<Service["method"][Name]> },
): [string, EnvdMethod][] {
  return service.methods.map((desc) => {
    const handle = (handlers as Record<string, unknown>)[desc.localName] as EnvdMethod["handle"];
    return [`POST /${service.typeName}/${desc.name}`, { desc, handle, keepalive }];
  });
}

export async function serveMethod(
  c: AppContext,
  { method, steps, log }: { method: EnvdMethod; steps: Steps; log: Log },
): Promise<Response> {
  const isUnary = method.desc.methodKind === "unary";
  const type = isUnary ? "application/json" : STREAM_TYPE;
  const encoding = c.req.header(isUnary ? "content-encoding" : "connect-content-encoding") ?? "identity";
  if (c.req.header("content-type")?.split(";")[0] !== type || encoding !== "identity") {
    throw new HttpError(415, `Cannot read the request: send ${type} without compression`);
  }
  const timeoutMs = wholeNumber(c, "connect-timeout-ms");
  const over = new AbortController();
  const { signal } = c.var.held.use(new AbortScope([c.var.signal, over.signal], { timeoutMs }));
  c.var.held.defer(() => over.abort(null));
  const call: EnvdCall = { steps, user: userOf(c), timeoutMs, signal };
  const translate = (error: unknown) => connectErrorOf(error, { signal, ended: c.var.ended, log });
  const stream = async (parts: AsyncGenerator<Uint8Array, void>) => {
    const options = { signal: c.var.signal, open: c.var.held.move(), onError: c.env.cut };
    // With this encoding named, the server sends each part at once, and does not wait for a short body's end.
    return c.body(await streamedBody(() => parts, options), 200, {
      "content-type": type,
      "transfer-encoding": "chunked",
    });
  };
  if (!isUnary) {
    const intervalMs = Math.min(
      1_000 * (wholeNumber(c, "keepalive-ping-interval") ?? KEEPALIVE_SECONDS),
      MAX_INT32,
    );
    return await stream(
      envelopes(responses(c.env.body, { method, call }), { method, intervalMs, translate }),
    );
  }
  const { input, output } = method.desc;
  return await Promise.try(async () => {
    const result = method.handle(await readRequest(c, input), call);
    if (Symbol.asyncIterator in result) return await stream(joinedList(result, output));
    return c.json(jsonOf(output, await result ?? {}) as object);
  }).catch(unlessGone).catch((cause) => {
    if (cause instanceof HttpError && cause.status === 502) throw cause;
    const error = translate(cause);
    return c.json(errorToJson(error, {}) as object, codeToHttpStatus(error.code) as ContentfulStatusCode);
  });
}

async function* responses(
  body: AsyncIterable<Uint8Array>,
  { method: { desc, handle }, call }: { method: EnvdMethod; call: EnvdCall },
): AsyncGenerator<object> {
  const requests = requestsIn(body, desc.input);
  if (desc.methodKind === "client_streaming") return yield await handle(requests, call) ?? {};
  const [first, second] = [await requests.next(), await requests.next()];
  if (first.done || !second.done) throw cannot("read the request", "invalid", "it must have one message");
  yield* handle(first.value, call) as AsyncGenerator<object>;
}

async function* requestsIn(body: AsyncIterable<Uint8Array>, schema: DescMessage): AsyncGenerator<object> {
  try {
    for await (const { flags, data } of transformSplitEnvelope(MAX_BODY_BYTES)(body)) {
      if (flags !== 0) throw new Error("a message has flags");
      yield requestFromJson(schema, parseStrictJson(data));
    }
  } catch (error) {
    throw cannot(
      "read the request",
      "invalid",
      error instanceof ConnectError ? error.rawMessage : reasonOf(error),
    );
  }
}

/** Yields the body of a streaming call: its messages, keepalives after the first, and the end with any error. */
async function* envelopes(
  messages: AsyncGenerator<object>,
  { method, intervalMs, translate }: {
    method: EnvdMethod;
    intervalMs: number;
    translate(error: unknown): ConnectError;
  },
): AsyncGenerator<Uint8Array, void> {
  const encode = (message: object) => encodeEnvelope(0, encodeJson(jsonOf(method.desc.output, message)));
  let end = {};
  try {
    for (let next = await messages.next(); !next.done;) {
      yield encode(next.value);
      const pending = messages.next();
      while (!await settlesWithin(pending, intervalMs)) yield encode(method.keepalive);
      next = await pending;
    }
  } catch (error) {
    end = { error: errorToJson(translate(error), {}) };
  }
  yield encodeEnvelope(endStreamFlag, encodeJson(end));
}

/** Yields the JSON of a message whose only field is a list. An error before the first part is thrown first. */
async function* joinedList(
  parts: AsyncIterable<object>,
  schema: DescMessage,
): AsyncGenerator<Uint8Array, void> {
  const [{ jsonName }] = schema.fields;
  let head = `{"${jsonName}":[`, hasItems = false;
  for await (const part of parts) {
    const items = (jsonOf(schema, part) as Record<string, unknown>)[jsonName];
    if (items === undefined) continue;
    yield Buffer.from(head + JSON.stringify(items).slice(1, -1));
    [head, hasItems] = [",", true];
  }
  yield Buffer.from(hasItems ? "]}" : "{}");
}

function settlesWithin(promise: Promise<unknown>, ms: number): Promise<boolean> {
  return new Promise((resolve) => {
    const cancel = setTimer(() => resolve(false), ms);
    promise.catch(() => {}).then(cancel).then(() => resolve(true));
  });
}

function jsonOf(schema: DescMessage, message: object): JsonValue {
  return toJson(schema, create(schema, message as MessageInitShape<DescMessage>));
}

/** Returns the user that the SDKs send as the name of a basic authorization. */
function userOf(c: AppContext): string {
  const [, encoded = ""] = /^Basic (.*)/i.exec(c.req.header("authorization") ?? "") ?? [];
  return Buffer.from(encoded, "base64").toString().split(":")[0];
}

/** Returns the value of a header, unless that is absent or 0. */
function wholeNumber(c: AppContext, name: string): number | undefined {
  const text = c.req.header(name) ?? "0";
  if (/^\d{1,10}$/.test(text)) return Math.min(Number(text), MAX_INT32) || undefined;
  throw new HttpError(400, `Cannot read the request: the header ${name} must be a whole number`);
}
