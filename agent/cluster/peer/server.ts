import type { TLSSocket } from "node:tls";
import {
  type ConnectRouter,
  createConnectRouter,
  createContextValues,
  type Interceptor,
} from "@connectrpc/connect";
import { universalRequestFromNodeRequest } from "@connectrpc/connect-node";
import http2 from "../../../runtime/deno/http2.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import { countCalls } from "../../rpc/count_calls.ts";
import { translateErrors } from "../../rpc/errors.ts";
import { sendResponse } from "../../rpc/send_response.ts";
import { CALLER, type Caller } from "./caller.ts";
import type { PeerKeys } from "./handshake/peer_keys.ts";
import { PEER_LIMITS, type PeerLimits } from "./limits.ts";
import type { Observe } from "./metrics.ts";
import { KEY_GONE } from "./session.ts";

/**
 * Grace period after the drain timeout, in milliseconds. Calls in flight are aborted at the start of this
 * period, and their connections are closed at its end.
 */
export const ABORT_MS = 500;
/** HTTP/2 flow control window of a call, in bytes. The sender waits while this much data is unread. */
export const STREAM_WINDOW_BYTES = 256 << 10;
/** HTTP/2 flow control window of a connection, in bytes. */
export const SESSION_WINDOW_BYTES = 1 << 20;
const SESSION_MEBIBYTES = 32;

export interface PeerServerOptions {
  /** Registers the services for other nodes. Handlers identify the caller with `callerOf(context)`. */
  routes: (router: ConnectRouter) => void;
  /** Interceptors for all calls. Handler errors are converted to `ConnectError` before interceptors receive them. */
  interceptors?: readonly Interceptor[];
  keys: PeerKeys;
  /** Reports whether a node is still a member; by default all are. */
  isMember?: (nodeId: string) => boolean;
  log: Log;
  observe?: Observe;
  limits?: Partial<PeerLimits>;
}

interface Connection {
  caller: Caller;
  /** Key with which the caller authenticated; undefined in a cluster without a gossip key. */
  key: Uint8Array | undefined;
  session: http2.ServerHttp2Session;
  socket: TLSSocket;
  streams: number;
  /** Time at which the last stream ended, on the monotonic clock. Initially the time at which the connection was opened. */
  idleSinceMs: number;
  /** Timer that closes the connection if the pending keepalive ping times out; undefined if no ping is pending. */
  late: ReturnType<typeof setTimeout> | undefined;
}

type UniversalHandler = ReturnType<typeof createConnectRouter>["handlers"][number];

/** Serves gRPC and Connect calls of other nodes on authenticated connections. */
export class PeerServer implements AsyncDisposable {
  readonly #limits: PeerLimits;
  readonly #observe: Observe | undefined;
  readonly #keys: PeerKeys;
  readonly #isMember: (nodeId: string) => boolean;
  readonly #log: Log;
  readonly #http: http2.Http2Server;
  readonly #handlers: ReadonlyMap<string, UniversalHandler>;
  /** Open connections, the oldest first. */
  readonly #connections = new Map<http2.ServerHttp2Session, Connection>();
  readonly #shutdown = new AbortController();
  #isClosing = false;
  /**
   * Caller, key and socket of the HTTP/2 session that is being created. {@linkcode take} sets this field for the handler of the
   * `session` event.
   */
  #incoming: Pick<Connection, "caller" | "key" | "socket"> | undefined;
  readonly #watch: Loop;

  constructor(
    { routes, interceptors = [], keys, isMember = () => true, log, observe, limits }: PeerServerOptions,
  ) {
    this.#isMember = isMember;
    this.#observe = observe;
    this.#limits = { ...PEER_LIMITS, ...limits };
    this.#keys = keys;
    this.#log = log;
    const router = createConnectRouter({
      // Disable compression, which costs more than it saves between nodes.
      acceptCompression: [],
      readMaxBytes: this.#limits.messageBytes,
      writeMaxBytes: this.#limits.messageBytes,
      maxTimeoutMs: this.#limits.deadlineMs,
      shutdownSignal: this.#shutdown.signal,
      interceptors: [
        countCalls((outcome) => observe?.({ kind: "call", ...outcome })),
        ...interceptors,
        translateErrors(log),
      ],
    });
    routes(router);
    this.#handlers = new Map(router.handlers.map((handler) => [handler.requestPath, handler]));
    this.#http = http2.createServer({
      settings: {
        maxConcurrentStreams: this.#limits.streamsPerConnection,
        maxHeaderListSize: this.#limits.headerBytes,
        initialWindowSize: STREAM_WINDOW_BYTES,
      },
      maxSessionMemory: SESSION_MEBIBYTES,
    }, (request, response) => this.#answer(request, response));
    this.#http.on("session", (session) => this.#opened(session));
    this.#http.on("sessionError", (_error: Error, session: http2.ServerHttp2Session) => session.destroy());
    this.#watch = repeat(() => this.#look(), { pauseMs: this.#limits.serverPingMs });
  }

  /** Number of open connections. */
  get connections(): number {
    return this.#connections.size;
  }

  /**
   * Takes ownership of an authenticated connection and serves its calls. Closes the connection instead if the server is shutting
   * down or has too many connections. If the caller has too many connections, evicts the caller's oldest one.
   */
  take(socket: TLSSocket, { key, ...caller }: Caller & { key: Uint8Array | undefined }): void {
    if (this.#isClosing || this.#connections.size >= this.#limits.connections) {
      this.#observe?.({ kind: "refused", reason: this.#isClosing ? "closing" : "limit" });
      this.#log.debug(
        "closed a node's connection: the connection limit is reached, or the agent is stopping",
        { node: caller.nodeId },
      );
      return void socket.destroy();
    }
    this.#incoming = { caller, key, socket };
    // Emitting this event creates the HTTP/2 session synchronously.
    this.#http.emit("connection", socket);
    if (this.#incoming !== undefined) {
      this.#incoming = undefined;
      socket.destroy();
    }
  }

  /** Closes the connections of nodes that are no longer members, including their calls in flight. */
  closeFormerMembers(): void {
    for (const connection of this.#connections.values()) {
      if (!this.#isMember(connection.caller.nodeId)) destroy(connection);
    }
  }

  /** Stops accepting calls, waits up to the drain timeout for calls in flight, and closes all connections. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#isClosing) return;
    this.#isClosing = true;
    this.#watch[Symbol.dispose]();
    const open = [...this.#connections.values()];
    const closed = open.map(({ session }) => new Promise<void>((resolve) => session.once("close", resolve)));
    open.filter(({ streams }) => streams === 0).forEach(destroy);
    const { drainMs } = this.#limits;
    const timers = [
      setTimeout(() => this.#shutdown.abort(), drainMs),
      setTimeout(() => open.forEach(destroy), drainMs + ABORT_MS),
    ];
    await Promise.all(closed);
    timers.forEach(clearTimeout);
    this.#shutdown.abort();
    this.#http.close();
  }

  #opened(session: http2.ServerHttp2Session): void {
    const incoming = this.#incoming;
    this.#incoming = undefined;
    session.on("error", () => {}); // Ignore errors, because each one is followed by a close event, which does the cleanup.
    if (incoming === undefined) return void session.destroy();
    session.setLocalWindowSize(SESSION_WINDOW_BYTES);
    const idleSinceMs = performance.now();
    const connection: Connection = { ...incoming, session, streams: 0, idleSinceMs, late: undefined };
    this.#connections.set(session, connection);
    session.once("close", () => {
      clearTimeout(connection.late);
      this.#connections.delete(session);
    });
    session.on("stream", (stream) => {
      connection.streams++;
      stream.once("close", () => {
        connection.streams--;
        connection.idleSinceMs = performance.now();
        if (this.#isClosing && connection.streams === 0) endWhenRead(connection);
      });
    });
    const { nodeId } = incoming.caller;
    const ofPeer = [...this.#connections.values()].filter(({ caller }) => caller.nodeId === nodeId);
    if (ofPeer.length > this.#limits.connectionsPerPeer) destroy(ofPeer[0]);
  }

  #answer(request: http2.Http2ServerRequest, response: http2.Http2ServerResponse): void {
    const { session } = request.stream;
    const connection = session === undefined
      ? undefined
      : this.#connections.get(session as http2.ServerHttp2Session);
    if (connection === undefined) return void request.stream.close();
    if (!this.#isValid(connection)) {
      response.writeHead(KEY_GONE);
      response.end(() => destroy(connection));
      return;
    }
    if (this.#isClosing) {
      response.writeHead(503);
      return void response.end();
    }
    const handler = this.#handlers.get((request.url ?? "").split("?", 1)[0]);
    if (handler === undefined) {
      response.writeHead(404);
      return void response.end();
    }
    const values = createContextValues().set(CALLER, connection.caller);
    // `Promise.try` is needed because converting a malformed request throws, which must not crash the
    // process.
    Promise.try(() => handler(universalRequestFromNodeRequest(request, response, undefined, values)))
      .then((answer) => sendResponse(answer, response))
      .catch((error) => {
        // Errors of handlers have already been converted to responses, so this error was caused by the
        // caller.
        this.#log.debug("a call from another node was interrupted", {
          node: connection.caller.nodeId,
          error: String(error),
        });
        response.destroy();
      });
  }

  #isValid({ key, caller }: Connection): boolean {
    return this.#keys.isInForce(key) && this.#isMember(caller.nodeId);
  }

  /**
   * Closes connections that are idle or unresponsive, and connections whose key or membership is no longer
   * valid. Pings the others.
   */
  #look(): void {
    const { serverIdleMs, serverPingTimeoutMs } = this.#limits;
    for (const connection of this.#connections.values()) {
      const { session, streams, idleSinceMs, late } = connection;
      const isIdle = streams === 0 && performance.now() - idleSinceMs >= serverIdleMs;
      if (isIdle || !this.#isValid(connection)) destroy(connection);
      else if (late === undefined && !session.destroyed) {
        const timer = setTimeout(() => destroy(connection), serverPingTimeoutMs);
        connection.late = timer;
        session.ping(() => {
          clearTimeout(timer);
          connection.late = undefined;
        });
      }
    }
  }
}

/**
 * Closes a connection after its last call, once a ping response confirms that the caller has received all data. GOAWAY is not used,
 * because Deno would cut off the trailers of calls in flight.
 */
function endWhenRead(connection: Connection): void {
  const { session } = connection;
  if (!session.destroyed) session.ping(() => connection.streams === 0 && destroy(connection));
}

/**
 * Closes a connection and its calls. Destroys the socket instead of the session, because Deno 2.9 requires that the socket is
 * closed first.
 */
function destroy({ socket }: Connection): void {
  socket.destroy();
}
