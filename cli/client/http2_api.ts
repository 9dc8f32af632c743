import type { ClientHttp2Stream } from "node:http2";
import type { Interceptor, Transport } from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";
import { ApiSession, type ApiSessionOptions } from "../../agent/api/tls/api_session.ts";
import { PING_INTERVAL_MS } from "./local_transport.ts";
import { openTunnel, proxyFor } from "./proxy_tunnel.ts";

export interface Http2ApiOptions extends Pick<ApiSessionOptions, "pin" | "ca"> {
  /** The command's environment variables, which may configure an HTTP proxy. */
  env: Record<string, string>;
  interceptors: Interceptor[];
  /** Receives a function that closes the connection. */
  onConnect?: (close: () => void) => void;
}

/** A client for an agent's API over HTTP/2. It connects when the first call is made. */
export interface Http2Api {
  transport: Transport;
  request(path: string, headers: Record<string, string>): Promise<ClientHttp2Stream>;
}

/**
 * Returns a gRPC client based on `node:http2`. It supports TLS, but loading it takes a third of a short
 * command's CPU time, so import this module lazily.
 */
export function openHttp2Api(url: URL, { env, interceptors, pin, ca, onConnect }: Http2ApiOptions): Http2Api {
  const proxy = proxyFor(url, { env, ownAddresses: Deno.networkInterfaces().map(({ address }) => address) });
  const tunnel = proxy && (() => openTunnel(url, proxy));
  const sessionManager = new ApiSession(url, { pin, ca, tunnel, pingIntervalMs: PING_INTERVAL_MS });
  onConnect?.(() => sessionManager.close());
  return {
    transport: createGrpcTransport({ baseUrl: url.origin, interceptors, sessionManager }),
    request: (path, headers) => sessionManager.request("POST", path, headers, {}),
  };
}
