import type { ClientHttp2Stream } from "node:http2";
import type { Socket } from "node:net";
import type { Interceptor, Transport } from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";
import { ApiSession, type ApiSessionOptions, dialApi } from "../../agent/api/tls/api_session.ts";
import type { Dial, Failover } from "./failover.ts";
import { type LocalTransportOptions, PING_INTERVAL_MS } from "./local_transport.ts";
import { openTunnel, proxyFor } from "../../runtime/deno/proxy_tunnel.ts";

export interface Http2ApiOptions
  extends Pick<ApiSessionOptions, "pin" | "ca">, Pick<LocalTransportOptions, "checkServer"> {
  /** The command's environment variables, which may configure an HTTP proxy. */
  env: Record<string, string>;
  interceptors: Interceptor[];
  /** Chooses the node for each connection. Without it, all connections go to the URL. */
  failover?: Failover;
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
export function openHttp2Api(url: URL, options: Http2ApiOptions): Http2Api {
  const { env, pin, ca, onConnect, checkServer, failover } = options;
  const interceptors = failover ? [...options.interceptors, failover.learn] : options.interceptors;
  const ownAddresses = Deno.networkInterfaces().map(({ address }) => address);
  const dial: Dial = async ({ url, proof }, signal) => {
    const proxy = proxyFor(url, { env, ownAddresses });
    const tunnel = proxy && (() => openTunnel(url, proxy));
    return checkedSocket(await dialApi(url, { pin, ca, tunnel, signal, ...proof }), checkServer);
  };
  const sessionManager = new ApiSession(url, {
    dial: () => failover?.connect(dial) ?? dial({ url }),
    dialedOrigin: failover && (() => failover.current.url.origin),
    pingIntervalMs: PING_INTERVAL_MS,
  });
  onConnect?.(() => sessionManager.close());
  return {
    transport: createGrpcTransport({ baseUrl: url.origin, interceptors, sessionManager }),
    request: (path, headers) => sessionManager.request("POST", path, headers, {}),
  };
}

/** Returns a connected socket if `checkServer` accepts its server. Otherwise closes the socket, and throws. */
export function checkedSocket(socket: Socket, checkServer: Http2ApiOptions["checkServer"]): Socket {
  try {
    checkServer?.({ hostname: socket.remoteAddress!, port: socket.remotePort! });
    return socket;
  } catch (error) {
    socket.destroy();
    throw error;
  }
}
