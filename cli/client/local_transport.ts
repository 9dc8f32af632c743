import type { DescMethod } from "@bufbuild/protobuf";
import type { Interceptor, Transport } from "@connectrpc/connect";
import { type UniversalClientFn, validateReadWriteMaxBytes } from "@connectrpc/connect/protocol";
import { createTransport as createGrpcWebTransport } from "@connectrpc/connect/protocol-grpc-web";
import { createConnectTransport } from "@connectrpc/connect-web";
import { directHttpClient } from "../../runtime/deno/proxy_variables.ts";

/**
 * The streaming methods that short commands use. Uploads and long operations go through `node:http2` instead,
 * which can send keepalive pings.
 */
const SHORT_STREAMS = ["Spawn", "StreamLogs", "Exec", "Attach"];

/**
 * Reports whether a streaming API method is one of the few that may use the lightweight {@linkcode
 * localTransport} instead of a full HTTP/2 client.
 */
export function isShortStream({ name, parent }: DescMethod): boolean {
  return SHORT_STREAMS.includes(name) || parent.name === "LogService";
}

export interface LocalTransportOptions {
  /** Host of the URL, without the brackets of IPv6. */
  hostname: string;
  interceptors: Interceptor[];
  /**
   * Called when the HTTP client has been created, with a function that closes its connection to the agent.
   */
  onConnect?: (close: () => void) => void;
}

/**
 * Returns a client for an agent on this machine, without TLS. It uses `fetch`, because loading `node:http2` takes a third of a
 * short command's CPU time. Ignores HTTP_PROXY, NO_PROXY and similar variables.
 */
export function localTransport(
  url: URL,
  { hostname, interceptors, onConnect }: LocalTransportOptions,
): Transport {
  const client = directHttpClient({ hostname, port: Number(url.port || 80) }, { http1: false, http2: true });
  onConnect?.(() => client.close());
  const send: typeof fetch = (input, init) =>
    fetch(input, { ...init, client }).catch((error) => {
      throw error.cause ?? error; // Throw the cause, because the error itself only says "fetch failed".
    });
  // Omit the port from the URL, because `fetch` blocks some ports. The HTTP client already connects to the
  // right one.
  const common = { baseUrl: `http://${url.hostname}`, useBinaryFormat: true, interceptors };
  return {
    unary: createConnectTransport({ ...common, fetch: send }).unary,
    // Use gRPC-Web for streams. Plain gRPC needs trailers, which `fetch` hides, and a Connect stream would
    // lose the reason for a rejection.
    stream: createGrpcWebTransport({
      ...common,
      ...validateReadWriteMaxBytes(undefined, undefined, undefined),
      httpClient: duplexClient(send),
      acceptCompression: [],
      sendCompression: null,
    }).stream,
  };
}

/**
 * Returns an HTTP client for full-duplex streams. connect-web is made for browsers, whose `fetch` cannot
 * receive a response while still sending the request, but Deno's can.
 */
function duplexClient(send: typeof fetch): UniversalClientFn {
  return async ({ url, method, header, signal, body = [] }) => {
    const response = await send(url, { method, headers: header, signal, body: ReadableStream.from(body) });
    return {
      status: response.status,
      header: response.headers,
      body: chunksOf(response),
      trailer: new Headers(),
    };
  };
}

async function* chunksOf({ body }: Response): AsyncGenerator<Uint8Array> {
  try {
    yield* body ?? [];
  } catch (cause) {
    throw new Error("it was closed before the response was complete", { cause });
  }
}
