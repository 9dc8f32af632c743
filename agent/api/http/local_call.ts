import type { IncomingMessage, OutgoingHttpHeaders, ServerResponse } from "node:http";
import { PassThrough, Readable } from "node:stream";
import type { ApiHandler } from "../handler.ts";
import type { ResponseHead } from "./call_protocol.ts";

/** A message of a response: first the {@linkcode ResponseHead} as JSON, then the chunks of the body. */
export type ResponseMessage = string | Uint8Array;

export interface LocalRequest extends Pick<IncomingMessage, "headers" | "socket"> {
  path: string;
  body: Uint8Array;
  /** Cancels the call. */
  signal: AbortSignal;
  accepted: (name?: string) => void;
  outlivesLogin: boolean;
}

/**
 * Passes a request that did not arrive as HTTP to the API's handler, so that roles, scopes, limits and the audit
 * log apply as to any other call. Yields the response. Throws if the response breaks off.
 */
export async function* callLocally(
  handler: ApiHandler,
  { path, headers, socket, body, signal, accepted, outlivesLogin }: LocalRequest,
): AsyncGenerator<ResponseMessage> {
  const head = { method: "POST", url: path, httpVersion: "1.1", httpVersionMajor: 1, complete: true };
  const request = Object.assign(Readable.from([body]), head, { headers, socket });
  const response = new LocalResponse({ signal });
  handler(request as IncomingMessage, response as unknown as ServerResponse, accepted, { outlivesLogin });
  let hasBody = false;
  for await (const chunk of response) {
    if (!hasBody) yield response.head();
    hasBody = true;
    yield chunk;
  }
  if (!hasBody) yield response.head();
}

/** The part of a `ServerResponse` that API handlers use for the Connect protocol. */
class LocalResponse extends PassThrough {
  statusCode = 200;
  headersSent = false;
  #headers: OutgoingHttpHeaders = {};

  writeHead(status: number, headers: OutgoingHttpHeaders = {}): void {
    this.statusCode = status;
    this.#headers = headers;
    this.headersSent = true;
  }

  flushHeaders(): void {}

  /** Does nothing, because the Connect protocol has no HTTP trailers. */
  addTrailers(): void {}

  head(): string {
    const headers = Object.fromEntries(
      Object.entries(this.#headers).map(([name, value]) => [name, `${value}`]),
    );
    return JSON.stringify({ status: this.statusCode, headers } satisfies ResponseHead);
  }
}
