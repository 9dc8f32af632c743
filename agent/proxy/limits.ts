export interface ProxyLimits {
  /**
   * Maximum number of client connections across all workers. At the limit, a new connection evicts a
   * connection of the heaviest client or workload (see `FairPool`), or gets 503. The other pools are shared in
   * the same way.
   */
  maxConnections: number;
  /**
   * Maximum total of client connections, HTTP/2 streams, streams from other nodes, relayed connections and
   * UDP clients across all workers. The effective limit is lower if the process has too few file descriptors.
   */
  maxTotal: number;
  /** Maximum length of a request line, in bytes. A longer line gets 414. */
  maxRequestLineBytes: number;
  /**
   * Maximum size of a request or response head, in bytes. A larger request head gets 431, and a larger
   * response head is replaced by a 502 response.
   */
  maxHeadBytes: number;
  /** Maximum number of header fields per head. A request with more gets 431; a response with more is replaced by 502. */
  maxHeaders: number;
  /** Maximum size of the trailers of a chunked body, in bytes. Larger trailers get 431. */
  maxTrailerBytes: number;
  /** Maximum length of the padding and extensions after a chunk size, bytes. */
  maxChunkLineBytes: number;
  /** Maximum size of a request body, in bytes. A larger body gets 413. */
  maxBodyBytes: number;
  /** Maximum number of interim responses (1xx) per request. With more, the client gets 502. */
  maxInterimResponses: number;
  /**
   * Timeout for a new connection, including its TLS handshake, in milliseconds. Within this time, a client must send its first
   * data, and another node's proxy must authenticate. Otherwise the socket is shut down.
   */
  handshakeTimeoutMs: number;
  /**
   * Timeout for receiving a complete request head, counted from the first byte, in milliseconds. On timeout,
   * the client gets 408.
   */
  headTimeoutMs: number;
  /** Idle time after which a client's keep-alive connection is closed, milliseconds. */
  keepAliveTimeoutMs: number;
  /**
   * Idle timeout of request and response bodies, in milliseconds. On timeout, the connection is closed.
   * Routes may override the timeout. Event streams and upgraded connections such as WebSockets may be idle
   * indefinitely.
   */
  idleTimeoutMs: number;
  /** Timeout for connecting to an upstream, in milliseconds. The client then gets 504. */
  connectTimeoutMs: number;
  /**
   * Timeout for the response head, in milliseconds; restarts whenever the request makes progress. When it expires, the client gets
   * 504, or 408 if the request is incomplete. Routes may override the timeout.
   */
  responseTimeoutMs: number;
  /**
   * Idle timeout of a lingering close, in milliseconds. A lingering close discards the rest of a request after an early response,
   * so that the client can read the response before the connection is closed. After the timeout the connection is cut, and a client
   * that is still uploading may get a reset instead.
   */
  lingerTimeoutMs: number;
  /** Maximum duration of a lingering close, milliseconds. The connection is then closed. */
  lingerTotalMs: number;
  /** Maximum amount of request data that is discarded during a lingering close, bytes. The connection is then closed. */
  lingerBytes: number;
  /**
   * Delay before a client's half-close is forwarded to the workload, milliseconds. Restarts whenever the request or response makes
   * progress.
   */
  halfCloseGraceMs: number;
  /** Time until the response begins from which a request is logged as slow, milliseconds. */
  slowRequestMs: number;
  /**
   * Maximum number of connections per upstream and worker. A request gets 503 if it cannot get a connection,
   * or if the connection is evicted.
   */
  maxUpstreamConnections: number;
  /** Maximum number of idle connections per upstream and worker. */
  maxIdleUpstreamConnections: number;
  /** Idle time after which a connection to an upstream is closed, milliseconds. */
  upstreamIdleTimeoutMs: number;
  /**
   * Idle time after which a connection to a workload is no longer reused for requests that cannot be retried,
   * milliseconds. Some servers close idle connections after only two seconds, possibly while a request is being sent.
   */
  upstreamFreshMs: number;
  /**
   * Maximum number of connections from other nodes' proxies across all workers. The same limit applies to the
   * total number of streams on these connections. Further connections are refused.
   */
  maxHopConnections: number;
  /**
   * Maximum number of unauthenticated connections to the hop port (the port for other nodes' proxies) across
   * all workers. At the limit, a new connection evicts an older connection.
   */
  maxHopOpenings: number;
  /**
   * Maximum number of relayed TCP connections across all workers, shared fairly among clients and workloads.
   * UDP clients do not count.
   */
  maxRelays: number;
  /**
   * Maximum number of UDP clients per worker. UDP has a separate pool, because each source port counts as a
   * client until an idle timeout expires.
   */
  maxDatagramClients: number;
  /**
   * Ping timeout of connections to other nodes' proxies, in milliseconds. After the timeout, the node counts
   * as unreachable and the requests in flight to the node fail. After a tenth of the timeout, new requests
   * already use another connection.
   */
  hopSilenceMs: number;
  /**
   * Maximum time that a request waits for a new route after a container has refused the request, in
   * milliseconds. The client then gets 502.
   */
  staleRouteWaitMs: number;
  /**
   * Maximum time that a request waits for a workload that is temporarily unavailable or whose node is
   * unreachable, in milliseconds. One last attempt follows, and if that fails, the client gets 503 or 504.
   */
  switchWaitMs: number;
  /**
   * Maximum total size of the requests that wait for a retry across all workers, in bytes. Each request
   * counts as at least 16 KiB. A request that does not fit, or is evicted, fails immediately.
   */
  maxWaitingBytes: number;
  /** Maximum time that a request waits for a sleeping workload to accept connections, in milliseconds. The client then gets 504. */
  wakeTimeoutMs: number;
  /**
   * Startup period of a workload, in milliseconds. Requests wait until the workload accepts connections, and get 502 after this
   * period.
   */
  startTimeoutMs: number;
  /**
   * Maximum number of requests per worker that wait for sleeping or starting workloads. Further requests wait
   * as they would for a temporarily unavailable workload.
   */
  maxHeldRequests: number;
  /**
   * After a workload has moved, how long a request in flight still waits for the previous node's response, in
   * milliseconds. Applies only to retriable requests, which are then retried on the new node.
   */
  elsewhereGraceMs: number;
  /**
   * Maximum number of concurrent HTTP/2 streams per connection. Further streams get 503, or RST_STREAM if the
   * connection is passed through to a workload that speaks HTTP/2.
   *
   * Deno's HTTP server also has fixed limits: it announces 200 streams, and responds with 431 if the header
   * fields of an HTTP/2 request exceed 16 KiB.
   */
  maxStreams: number;
  /**
   * Maximum number of HTTP/2 streams of all connections across all workers. A connection is closed if one of
   * the streams is evicted or cannot get a pool slot.
   */
  maxOpenStreams: number;
  /**
   * Maximum number of HTTP/2 streams that a client may reset within ten seconds. Beyond it the connection is closed, as a
   * protection against rapid reset attacks.
   */
  maxStreamResets: number;
  /** Time for which a replaced TLS listener stays open, so that TCP handshakes in progress complete, milliseconds. */
  replacedListenerMs: number;
  /**
   * How long a proxy process that is being replaced keeps listeners and idle connections open, in
   * milliseconds.
   */
  handOverMs: number;
  /**
   * How long a draining connection waits for the first request, which may already be in flight, in
   * milliseconds.
   */
  firstRequestGraceMs: number;
  /** Grace period for requests in flight when the proxy shuts down, milliseconds. */
  shutdownGraceMs: number;
}

/** Default limits; `ProxyOptions.limits` overrides them. */
export const DEFAULT_LIMITS: Readonly<ProxyLimits> = {
  maxConnections: 16_384,
  maxTotal: 131_072,
  maxRequestLineBytes: 24 * 1024,
  maxHeadBytes: 32 * 1024,
  maxHeaders: 100,
  maxTrailerBytes: 8 * 1024,
  maxChunkLineBytes: 1024,
  maxBodyBytes: Number.MAX_SAFE_INTEGER,
  maxInterimResponses: 16,
  handshakeTimeoutMs: 10_000,
  headTimeoutMs: 10_000,
  keepAliveTimeoutMs: 75_000,
  idleTimeoutMs: 60_000,
  connectTimeoutMs: 5_000,
  responseTimeoutMs: 60_000,
  lingerTimeoutMs: 2_000,
  lingerTotalMs: 30_000,
  lingerBytes: 1024 ** 3,
  halfCloseGraceMs: 2_000,
  slowRequestMs: 1_000,
  maxUpstreamConnections: 4096,
  maxIdleUpstreamConnections: 256,
  upstreamIdleTimeoutMs: 30_000,
  upstreamFreshMs: 1_500,
  maxHopConnections: 8192,
  maxHopOpenings: 4096,
  maxRelays: 32_768,
  maxDatagramClients: 8192,
  hopSilenceMs: 20_000,
  staleRouteWaitMs: 2_000,
  switchWaitMs: 30_000,
  maxWaitingBytes: 192 * 1024 ** 2,
  wakeTimeoutMs: 60_000,
  startTimeoutMs: 30_000,
  maxHeldRequests: 1024,
  elsewhereGraceMs: 2_000,
  maxStreams: 200,
  maxOpenStreams: 32_768,
  maxStreamResets: 200,
  replacedListenerMs: 1_000,
  handOverMs: 2_000,
  firstRequestGraceMs: 500,
  shutdownGraceMs: 5_000,
};

/**
 * File descriptors to allow per slot of `maxTotal`: two for the two sides of a connection, and a third for
 * the rest of the agent.
 */
const FILES_PER_SLOT = 3;
/**
 * Determines how many unauthenticated connections the port for other nodes' proxies accepts. The maximum is
 * the process's limit on open files, divided by this number.
 */
const FILES_PER_HOP_OPENING = 16;

/**
 * Returns the limits of a single proxy worker, given the number of workers and the process's limit on open
 * files. The connection limits are set so that they are reached before the file descriptors run out. At a
 * connection limit the proxy shares the capacity fairly among clients, which it cannot do once descriptors
 * are exhausted.
 */
export function workerLimits(
  limits: ProxyLimits,
  { workers, openFiles }: { workers: number; openFiles: number },
): ProxyLimits {
  const share = (all: number) => Math.ceil(all / workers);
  return {
    ...limits,
    maxConnections: share(limits.maxConnections),
    maxTotal: share(Math.min(limits.maxTotal, openFiles / FILES_PER_SLOT)),
    maxOpenStreams: share(limits.maxOpenStreams),
    maxHopConnections: share(limits.maxHopConnections),
    maxHopOpenings: share(Math.min(limits.maxHopOpenings, openFiles / FILES_PER_HOP_OPENING)),
    maxRelays: share(limits.maxRelays),
    maxWaitingBytes: share(limits.maxWaitingBytes),
  };
}

/** Standard port of plain HTTP (RFC 9110 §4.2.1), served without TLS even on nodes with a certificate. */
export const PLAIN_HTTP_PORT = 80;
/** Standard port of HTTPS (RFC 9110 §4.2.2), on which the domains of workloads are served with TLS. */
export const HTTPS_PORT = 443;
