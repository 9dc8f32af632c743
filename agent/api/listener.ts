import { Buffer } from "node:buffer";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import type { Duplex } from "node:stream";
import http2 from "../../runtime/deno/http2.ts";
import { keepAccepting } from "../../runtime/deno/keep_accepting.ts";
import { readInLargeChunks } from "../../runtime/deno/large_reads.ts";
import { formatHostPort } from "../../runtime/lib/hosts.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { HostPort, TlsFiles } from "../config.ts";
import { CertificateFiles } from "../proxy/tls/certificate_files.ts";
import { Connections } from "./connections.ts";
import type { ApiHandler } from "./handler.ts";

/** Maximum number of connections to the API port. At the limit, an unauthenticated connection is evicted. */
export const MAX_CONNECTIONS = 1_024;
/** Maximum number of concurrent calls per HTTP/2 connection. The client queues any further calls. */
export const MAX_CONCURRENT_STREAMS = 128;
/**
 * Timeout for the first bytes of a connection, the TLS handshake, and the headers of a request, in
 * milliseconds. On timeout, the connection is closed.
 */
export const HEAD_TIMEOUT_MS = 10_000;
/** A connection without calls is closed after this many milliseconds. */
export const IDLE_TIMEOUT_MS = 300_000;
/** Maximum total size of a request's headers, in bytes. Larger headers are rejected with 431. */
export const MAX_HEADER_BYTES = 16_384;
/**
 * HTTP/2 flow control window of a call and of a connection, in bytes. With the default of 64 KiB, uploads
 * spend most of the time waiting.
 */
const WINDOW_BYTES = 1 << 20;
/** Drain timeout: maximum time for in-flight calls to complete when the agent stops, in milliseconds. */
const CLOSE_MS = 1_000;

/** First bytes of the HTTP/2 connection preface (RFC 9113, section 3.4). */
const PREFACE = Buffer.from("PRI * HTTP/2.0");
const PROTOCOL_DETECTION_BYTES = 3;
/** Interval at which HTTP/1.1 connections are checked for an expired header timeout, in milliseconds. */
const HEAD_CHECK_MS = 1_000;

/** Interval for polling the certificate files for changes, in milliseconds. */
export const CERTIFICATE_POLL_MS = 2_000;

export interface ApiListenerOptions {
  address: HostPort;
  /** Files of the certificate and its key, reloaded after a change; absent if TLS is disabled. */
  tls?: TlsFiles;
  /** Called with the certificate chain in PEM whenever the port starts to present one. */
  onCertificate?: (chain: string) => void;
  log: Log;
  certificatePollMs?: number;
  handler: ApiHandler;
  /** Takes over HTTP/1.1 connections that ask for another protocol. */
  upgrades?: Upgrades;
  /** Whether HTTP/2 is served, which gRPC requires; true by default. */
  http2?: boolean;
  /** Maximum number of open connections to the API port; {@linkcode MAX_CONNECTIONS} by default. */
  maxConnections?: number;
  /** Timeout for receiving a request's head, in milliseconds. Defaults to {@linkcode HEAD_TIMEOUT_MS}. */
  headTimeoutMs?: number;
  /**
   * Time after which an idle connection is closed, in milliseconds; {@linkcode IDLE_TIMEOUT_MS} by default.
   */
  idleTimeoutMs?: number;
  /**
   * Called for each connection that is refused or closed because the API port has reached its maximum number
   * of connections.
   */
  onRefused?: () => void;
}

export interface Upgrades {
  /** Reports whether to upgrade. Otherwise, the request is handled as if it had no `Upgrade` header. */
  wants(request: http.IncomingMessage): boolean;
  /** Takes over the connection. `head` has the bytes after the request, and `accepted` is as for {@linkcode ApiHandler}. */
  open(
    request: http.IncomingMessage,
    connection: { stream: Duplex; head: Buffer; accepted: (name?: string) => void },
  ): void;
}

/** An open API port. */
export interface ApiListener extends AsyncDisposable {
  /** The bound address, with the actual port. */
  readonly address: HostPort;
}

/**
 * Opens the API port for HTTP/1.1 and HTTP/2. Without TLS, the first bytes of a connection determine the protocol; with TLS, ALPN
 * does. Throws an Error with the address if the port cannot be opened.
 */
export async function listenApi(options: ApiListenerOptions): Promise<ApiListener> {
  const { address, maxConnections: max = MAX_CONNECTIONS, onRefused } = options;
  const connections = new Connections({ max, onRefused });
  const answer: Answer = (request, response) =>
    options.handler(request, response, (name) => connections.accepted(request.socket, name));
  await using stack = new AsyncDisposableStack();
  const { server, inner } = options.tls === undefined
    ? (options.http2 === false ? http1Server : clearServer)(options, answer)
    : await tlsServer(options, { answer, tls: options.tls, stack });
  const { upgrades } = options;
  if (upgrades !== undefined) {
    const http1 = Object.assign(inner[0] ?? server, {
      shouldUpgradeCallback: (request: http.IncomingMessage) => upgrades.wants(request),
    }) as net.Server;
    http1.on("upgrade", (request: http.IncomingMessage, stream: Duplex, head: Buffer) => {
      upgrades.open(request, {
        stream,
        head,
        accepted: (name) => connections.accepted(request.socket, name),
      });
    });
  }
  // Limit the number of connections with `connections`. The HTTP server's built-in `maxConnections` is not
  // used, because it refuses connections without reporting them.
  server.on("connection", (socket: net.Socket) => connections.add(socket));
  await new Promise<void>((resolve, reject) => {
    server.once("error", (error: Error) => {
      reject(
        new Error(`Cannot listen on "${formatHostPort(address)}": ${error.message}`, { cause: error }),
      );
    });
    server.listen({ host: address.host, port: address.port }, resolve);
  });
  keepAccepting(server);
  const { port } = server.address() as net.AddressInfo;
  const owned = stack.move();
  return {
    address: { host: address.host, port },
    async [Symbol.asyncDispose]() {
      await owned.disposeAsync();
      const closed = new Promise<void>((resolve) => server.close(() => resolve()));
      for (const each of inner) each.close();
      const timer = setTimeout(() => connections.close(), CLOSE_MS);
      connections.close(isIdle);
      await closed;
      clearTimeout(timer);
    },
  };
}

/**
 * Handler for an API request. Unlike {@linkcode ApiHandler}, it takes no callback for an accepted token,
 * because it marks the connection as authenticated itself.
 */
type Answer = (request: Parameters<ApiHandler>[0], response: Parameters<ApiHandler>[1]) => void;

/** Returns a server for HTTP/1.1 alone. It listens itself, so its connections can serve many requests. */
function http1Server(options: ApiListenerOptions, answer: Answer): { server: net.Server; inner: [] } {
  const { headTimeoutMs = HEAD_TIMEOUT_MS, idleTimeoutMs = IDLE_TIMEOUT_MS } = options;
  const server = http.createServer({ maxHeaderSize: MAX_HEADER_BYTES }, answer);
  Object.assign(server, http1TimesOf({ headTimeoutMs, idleTimeoutMs }));
  server.on("clientError", (_error, socket) => socket.destroy());
  return { server, inner: [] };
}

function clearServer(options: ApiListenerOptions, answer: Answer) {
  const { headTimeoutMs = HEAD_TIMEOUT_MS, idleTimeoutMs = IDLE_TIMEOUT_MS } = options;
  const deadlines = new WeakMap<net.Socket, ReturnType<typeof setTimeout>>();
  const h1 = http.createServer({ maxHeaderSize: MAX_HEADER_BYTES }, (request, response) => {
    // Cancels the header timeout, because the headers have arrived. This timeout replaces the HTTP server's own, which works only
    // if that server itself listens on a port.
    clearTimeout(deadlines.get(request.socket));
    // For connections from another listener, Deno's node:http sends one response and then closes the connection, but omits the
    // `Connection: close` header. A keep-alive client would then lose its next request.
    response.setHeader("connection", "close");
    answer(request, response);
  });
  const h2 = http2.createServer({ settings: http2Settings, maxSessionMemory: SESSION_MEBIBYTES }, answer);
  if (options.upgrades !== undefined) h1.on("upgrade", ({ socket }) => clearTimeout(deadlines.get(socket)));
  h1.on("clientError", (_error, socket) => socket.destroy());
  h2.on("connection", readInLargeChunks);
  h2.on("sessionError", (_error: Error, session: http2.ServerHttp2Session) => session.destroy());
  h2.on("session", (session) => session.setLocalWindowSize(WINDOW_BYTES));
  h2.on("session", (session) => endWhenIdle(session, { headTimeoutMs, idleTimeoutMs }));
  const server = net.createServer((socket) => {
    const drop = () => socket.destroy();
    const deadline = setTimeout(drop, headTimeoutMs);
    deadlines.set(socket, deadline);
    socket.once("close", () => clearTimeout(deadline));
    socket.on("error", drop);
    socket.setNoDelay(true);
    const held: Buffer[] = [];
    const peek = () => {
      const chunk = socket.read() as Buffer | null;
      if (chunk !== null) held.push(chunk);
      const head = Buffer.concat(held);
      if (head.length < PROTOCOL_DETECTION_BYTES && PREFACE.subarray(0, head.length).equals(head)) {
        socket.once("readable", peek);
        return;
      }
      socket.unshift(head);
      const isHttp2 = head.subarray(0, PROTOCOL_DETECTION_BYTES).equals(
        PREFACE.subarray(0, PROTOCOL_DETECTION_BYTES),
      );
      if (isHttp2) clearTimeout(deadline);
      (isHttp2 ? h2 : h1).emit("connection", socket);
    };
    socket.once("readable", peek);
    socket.once("end", drop);
  });
  return { server, inner: [h1, h2] };
}

async function tlsServer(
  options: ApiListenerOptions,
  { answer, tls, stack }: { answer: Answer; tls: TlsFiles; stack: AsyncDisposableStack },
) {
  const { log, certificatePollMs = CERTIFICATE_POLL_MS, http2: isHttp2Spoken = true } = options;
  const { headTimeoutMs = HEAD_TIMEOUT_MS, idleTimeoutMs = IDLE_TIMEOUT_MS } = options;
  const files = stack.use(
    await CertificateFiles.open({
      ...tls,
      pollMs: certificatePollMs,
      onChange(pair) {
        server.setSecureContext({ ...pair, minVersion: "TLSv1.2" });
        options.onCertificate?.(pair.cert);
        log.info("API certificate renewed", { file: tls.certFile });
      },
      onRefused: (error) =>
        log.error("the new API certificate is unusable, keeping the old one", { error: error.message }),
    }),
  );
  options.onCertificate?.(files.pair.cert);
  const common = { ...files.pair, handshakeTimeout: headTimeoutMs, minVersion: "TLSv1.2" as const };
  const server = isHttp2Spoken
    ? http2.createSecureServer({
      ...common,
      allowHTTP1: true,
      settings: http2Settings,
      maxSessionMemory: SESSION_MEBIBYTES,
    }, answer)
    : https.createServer({
      ...common,
      maxHeaderSize: MAX_HEADER_BYTES,
    }, answer);
  Object.assign(server, http1TimesOf({ headTimeoutMs, idleTimeoutMs }));
  server.on("session", (session) => session.setLocalWindowSize(WINDOW_BYTES));
  server.on("session", (session) => endWhenIdle(session, { headTimeoutMs, idleTimeoutMs }));
  server.on("sessionError", (_error: Error, session: http2.ServerHttp2Session) => session.destroy());
  server.on("tlsClientError", (_error: Error, socket: net.Socket) => socket.destroy());
  return { server: server as unknown as net.Server, inner: [] };
}

/** Returns the HTTP/1.1 timeouts as properties to assign to a server. An HTTP/2 server does not accept them as options. */
function http1TimesOf({ headTimeoutMs, idleTimeoutMs }: SessionTimes) {
  return {
    headersTimeout: headTimeoutMs,
    connectionsCheckingInterval: Math.min(headTimeoutMs, HEAD_CHECK_MS),
    // Do not limit the duration of a request, because uploads and log streams can take long. Handlers set
    // their own timeouts.
    requestTimeout: 0,
    keepAliveTimeout: idleTimeoutMs,
  };
}

const http2Settings = {
  maxConcurrentStreams: MAX_CONCURRENT_STREAMS,
  maxHeaderListSize: MAX_HEADER_BYTES,
  initialWindowSize: WINDOW_BYTES,
  // Each frame of an upload passes through several streams, so large frames save CPU time.
  maxFrameSize: WINDOW_BYTES,
};
const SESSION_MEBIBYTES = 16;

function isIdle(socket: net.Socket): boolean {
  return socket.bytesRead === 0;
}

/** Timeouts of an HTTP/2 connection, milliseconds. */
interface SessionTimes {
  /** Timeout for the client's connection preface. */
  headTimeoutMs: number;
  /** Idle timeout: maximum time without a call in progress, counted from the client's preface or the end of the latest call. */
  idleTimeoutMs: number;
}

/** Closes an HTTP/2 connection after its idle timeout. A call in progress keeps it open, even if no data is sent. */
function endWhenIdle(session: http2.ServerHttp2Session, times: SessionTimes): void {
  let open = 0;
  let timer = setTimeout(() => session.destroy(), times.headTimeoutMs);
  const wait = () => {
    clearTimeout(timer);
    if (open === 0) timer = setTimeout(() => session.close(), times.idleTimeoutMs);
  };
  session.once("remoteSettings", wait);
  session.on("stream", (stream) => {
    open++;
    clearTimeout(timer);
    stream.once("close", () => {
      open--;
      wait();
    });
  });
  session.once("close", () => clearTimeout(timer));
}
