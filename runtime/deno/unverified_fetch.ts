/**
 * HTTPS requests for which the caller judges the server's certificate. Deno's `fetch` cannot skip verification
 * for one client, and rejects a server's certificate that is also an authority, even if it is trusted. This
 * file can be removed when `Deno.createHttpClient` can do both.
 *
 * @module
 */
import { once } from "node:events";
import http from "node:http";
import { isIP } from "node:net";
import tls from "node:tls";
import { bareHost } from "../lib/hosts.ts";
import { openTunnel, proxyFor } from "./proxy_tunnel.ts";
import { connectTls, opened } from "./tls_connect.ts";

/**
 * Opens a TLS connection to the host of a URL, through the machine's proxy if it has one. Accepts any
 * certificate. `ca` only affects the socket's `authorized`. The signal closes the connection at any time.
 */
export async function connectUnverified(
  url: URL,
  { signal, ca, ...identity }: { cert?: string; key?: string; ca: readonly string[]; signal: AbortSignal },
): Promise<tls.TLSSocket> {
  const host = bareHost(url);
  const proxy = proxyFor(url, { env: Deno.env.toObject(), ownAddresses: [] });
  const socket = connectTls({
    host,
    port: Number(url.port || 443),
    ...(isIP(host) === 0 && { servername: host }),
    ...(proxy !== undefined && { socket: await openTunnel(url, proxy) }),
    ...(ca.length > 0 && { ca: [...tls.getCACertificates("default"), ...ca] }),
    ...identity,
    ALPNProtocols: ["http/1.1"],
    rejectUnauthorized: false,
  });
  const cancel = () => socket.destroy(new Error("the request was canceled"));
  if (signal.aborted) queueMicrotask(cancel);
  signal.addEventListener("abort", cancel);
  socket.once("close", () => signal.removeEventListener("abort", cancel));
  return await opened(socket, "secureConnect");
}

/** Sends one request over a connection, which closes after the response. Follows no redirect, and decodes no body. */
export async function fetchOver(
  socket: tls.TLSSocket,
  url: URL,
  { method, headers, body, signal }: {
    method?: string;
    headers: Record<string, string>;
    body?: string;
    signal: AbortSignal;
  },
): Promise<Response> {
  const request = http.request({
    createConnection: () => socket,
    method,
    path: `${url.pathname}${url.search}`,
    headers: { ...headers, host: url.host, connection: "close" },
  });
  // A later error also ends the response's body, whose reader reports it.
  request.on("error", () => {});
  const [response] = await once(request.end(body), "response", { signal }) as [http.IncomingMessage];
  const fields = Object.entries(response.headersDistinct).flatMap(([name, values = []]) =>
    values.map((value) => [name, value])
  );
  const status = response.statusCode!;
  const hasBody = ![204, 205, 304].includes(status);
  return new Response(hasBody ? ReadableStream.from<Uint8Array>(response) : null, {
    status,
    headers: fields,
  });
}
