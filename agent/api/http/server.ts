import type { IncomingMessage, ServerResponse } from "node:http";
import { finished } from "node:stream/promises";
import { getRequestListener, RequestError } from "@hono/node-server";
import { RESPONSE_ALREADY_SENT } from "@hono/node-server/utils/response";
import type { Hono } from "hono";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { plainAddress } from "../../../runtime/lib/hosts.ts";
import { type ApiListener, type ApiListenerOptions, listenApi } from "../listener.ts";
import { CallSockets, type DashboardCalls, METHOD_PATH } from "./call_sockets.ts";
import type { Bindings } from "./route.ts";

export interface HttpListenerOptions extends Omit<ApiListenerOptions, "handler" | "http2" | "upgrades"> {
  /** Handles API calls of the dashboard. Their paths are the same as on the API port. */
  calls?: DashboardCalls;
  /** Handles the requests that it `takes`, instead of `calls` and the main app. */
  guest?: { app: App; takes(request: Pick<IncomingMessage, "headers"> & { url?: string }): boolean };
}

type App = Pick<Hono<{ Bindings: Bindings }>, "fetch">;

/**
 * Serves the HTTP API over HTTP/1.1 with the limits and timeouts of the API port. Does not use Deno's HTTP server, because that
 * limits neither connections nor idle time. Responses are streamed with backpressure. Throws an Error with the address if the port
 * cannot be opened.
 */
export async function listenHttp(app: App, options: HttpListenerOptions): Promise<ApiListener> {
  const routed = new WeakMap<object, { app: App; accepted: (name: string) => void }>();
  const answer = getRequestListener(
    (request, { incoming, outgoing }) => {
      const host = plainAddress((incoming as IncomingMessage).socket.remoteAddress ?? "");
      const { app: chosen = app, accepted = () => {} } = routed.get(incoming) ?? {};
      const body = { [Symbol.asyncIterator]: () => incoming.iterator({ destroyOnReturn: false }) };
      const cut = (): void => {
        // In HTTP/1.0 without TLS, a normal close would mark the end of a complete body.
        const { httpVersion, socket } = incoming as IncomingMessage;
        if (httpVersion === "1.0" && options.tls === undefined) socket.resetAndDestroy();
        outgoing.destroy();
      };
      const send: Bindings["send"] = (bytes, headers) => {
        (outgoing as ServerResponse).writeHead(200, headers).end(bytes);
        return RESPONSE_ALREADY_SENT;
      };
      const response = chosen.fetch(request, { host, signal: request.signal, accepted, body, cut, send });
      const isUpload = request.method === "PUT" ||
        (request.method === "POST" && chosen === options.guest?.app);
      return isUpload ? lingering(response, incoming as IncomingMessage) : response;
    },
    { errorHandler: refuse, hostname: HOST_OF_HTTP_1_0, overrideGlobalObjects: false },
  );
  const upgrades = options.calls && new CallSockets(options.calls, options.log);
  const listener = await listenApi({
    ...options,
    upgrades,
    http2: false,
    handler: (request, response, accepted = () => {}) => {
      const guest = options.guest?.takes(request) ? options.guest.app : undefined;
      if (guest === undefined && options.calls !== undefined && METHOD_PATH.test(request.url ?? "")) {
        return options.calls.handler(request, response, accepted);
      }
      routed.set(request, { app: guest ?? app, accepted });
      answer(request, response).catch((error) => {
        options.log.error("a request failed unexpectedly", { error: String(error) });
        response.destroy();
      });
    },
  });
  return {
    address: listener.address,
    async [Symbol.asyncDispose]() {
      upgrades?.[Symbol.dispose]();
      await listener[Symbol.asyncDispose]();
    },
  };
}

/** Maximum time spent reading and discarding the rest of a rejected upload, in milliseconds. */
const LINGER_MS = 5_000;

/**
 * Sends the error response to a rejected upload immediately, but keeps the connection open until the request
 * body has been drained. Closing a connection with unread data resets it, and the client would then report a
 * broken pipe instead of the response (RFC 9112, section 9.6).
 */
async function lingering(answer: Response | Promise<Response>, incoming: IncomingMessage): Promise<Response> {
  const response = await answer;
  if (response.ok || incoming.complete) return response;
  const bytes = await response.bytes();
  const headers = new Headers(response.headers);
  headers.set("content-length", String(bytes.length));
  headers.set("connection", "close");
  incoming.removeAllListeners("data").resume();
  async function* body() {
    yield bytes;
    using scope = new AbortScope([], { timeoutMs: LINGER_MS });
    // An error only means that the client has disconnected, or is still sending at the timeout.
    await finished(incoming, { signal: scope.signal }).catch(() => {});
  }
  return new Response(ReadableStream.from(body()), { status: response.status, headers });
}

/**
 * Host name assumed for HTTP/1.0 requests, which need no Host field. This is safe because no browser sends
 * HTTP/1.0.
 */
const HOST_OF_HTTP_1_0 = "localhost";

/** Returns status 400 for a malformed request, from which no `Request` object can be created. Rethrows all other errors. */
function refuse(error: unknown): Response {
  if (!(error instanceof RequestError)) throw error;
  return Response.json({ error: `Cannot read the request headers: ${error.message}` }, { status: 400 });
}
