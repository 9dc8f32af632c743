import type { ClientInfo, WorkerContext } from "../context.ts";
import { hopLine } from "../hop/protocol.ts";
import { latin1Bytes } from "../http1/bytes.ts";
import { ResponseHead } from "../http1/head.ts";
import { HttpError } from "../http_error.ts";
import { type Connection, evict } from "../io/accepting.ts";
import type { NetConn, WriteHalf } from "../io/conn.ts";
import type { Watched } from "../io/deadlines.ts";
import type { Source } from "../io/source.ts";
import { parseAuthority } from "../routing/authority.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import { unavailable, workloadOf } from "../routing/route_table.ts";
import { Wait } from "../routing/waiting.ts";
import { isConcealed } from "../rules/private_names.ts";
import type { Upstream } from "../types.ts";
import { Exchange } from "../upstream/exchange.ts";
import type { UpstreamConnection } from "../upstream/pool.ts";
import { Http2Connection } from "./connection.ts";
import { encodeNumbers, ErrorCode, FrameType, Http2Error } from "./frames.ts";
import type { HeaderField } from "./hpack.ts";
import { readOpening } from "./opening.ts";
import { Http2Passthrough } from "./passthrough.ts";
import { authorityOf, forwardingHeaders, PassthroughRouter } from "./passthrough_router.ts";

/**
 * An HTTP/2 client connection on a port with HTTP/2 workloads. If the first request is for such a workload, the whole connection is
 * passed through to it ({@linkcode Http2Passthrough}). Otherwise the proxy serves the requests individually ({@linkcode Http2Connection}).
 */
export class Http2Front implements Connection, Watched {
  deadlineMs: number;
  readonly #dialer: WorkloadDialer;
  #connection?: Http2Connection | Http2Passthrough;
  #wait?: Wait;
  #isWaiting = true;
  #isDraining = false;
  #isClosed = false;

  constructor(
    private readonly conn: WriteHalf<NetConn>,
    private readonly source: Source,
    private readonly options: { context: WorkerContext; client: ClientInfo },
  ) {
    const { context: { deadlines, limits } } = options;
    this.deadlineMs = deadlines.nowMs + limits.headTimeoutMs;
    this.#dialer = new WorkloadDialer(options);
  }

  get isIdle(): boolean {
    return this.#connection?.isIdle ?? this.#isWaiting;
  }

  /** Serves requests until either side closes the connection. */
  async run(): Promise<void> {
    const { context: { deadlines, limits } } = this.options;
    deadlines.add(this);
    try {
      const fields = await readOpening(this.conn, this.source, limits);
      deadlines.remove(this);
      this.#isWaiting = false;
      if (fields !== undefined) this.#connection = await this.#select(fields);
    } catch (error) {
      if (this.#isClosed) return;
      this.#end(error instanceof Http2Error ? error.code : ErrorCode.None);
      throw error;
    }
    if (this.#isClosed) this.#connection?.close();
    if (!this.#connection || this.#isClosed) return this.#end();
    if (this.#isDraining) this.#connection.drain();
    try {
      await this.#connection.run();
    } finally {
      this.#dialer.close();
    }
  }

  /**
   * Drains the connection, which then closes after the open requests. A new connection stays open for a grace
   * period, because the first request may be in flight.
   */
  drain(): void {
    const { deadlines, limits } = this.options.context;
    this.#isDraining = true;
    this.deadlineMs = Math.min(this.deadlineMs, deadlines.nowMs + limits.firstRequestGraceMs);
    this.#connection?.drain();
  }

  /** Closes the connection immediately. */
  close(): void {
    if (this.#connection) return this.#connection.close();
    this.#dialer.abort();
    this.#wait?.end();
    this.#end();
  }

  cut(): void {
    if (this.#connection) evict(this.#connection);
    else this.close();
  }

  onDeadline(): void {
    this.#end();
  }

  async #select(fields: readonly HeaderField[]): Promise<Http2Connection | Http2Passthrough> {
    const { conn, source, options: { context, client } } = this;
    const attempt = () => this.#passThrough(fields);
    try {
      const passthrough = await attempt().catch((error) => {
        this.#wait = new Wait(context.waiting, {
          client: client.address,
          bytes: source.buffer.length,
          source,
        });
        return this.#wait.repeat(error, attempt);
      });
      return passthrough ?? new Http2Connection(conn, source, { context, client, isGreeted: true });
    } catch (error) {
      if (!(error instanceof HttpError)) throw error;
      // The connection's first request has failed. Give the same error to later requests on this connection
      // that are for HTTP/2 workloads. Status 400 is an exception, because a malformed host name affects only
      // the request that has it.
      const refusal = error.status === 400
        ? undefined
        : new HttpError(error.status, error.message, { retryAfterSeconds: error.retryAfterSeconds });
      return new Http2Connection(conn, source, { context, client, isGreeted: true, refusal });
    }
  }

  /**
   * Connects to the workload of the first request, in order to pass the client's whole HTTP/2 connection
   * through to it. Returns undefined if the workload does not speak HTTP/2. Throws {@linkcode HttpError}.
   */
  async #passThrough(fields: readonly HeaderField[]): Promise<Http2Passthrough | undefined> {
    const { conn, source, options: { context, client } } = this;
    const authority = parseAuthority(authorityOf(fields));
    // A load balancer sends the requests of many visitors on one connection, so the error belongs only to this
    // request, and `routeRequest` responds with it.
    const arrival = { context, client, fields: () => new Map(forwardingHeaders(fields)) };
    if (isConcealed(authority, arrival)) return undefined;
    const outage = context.routes.outage(client.hostPort, authority);
    if (outage?.isHttp2) {
      client.slot?.assign(client.address, outage.id);
      throw unavailable(authority.hostname, outage, Date.now());
    }
    const currentRoute = () => context.routes.lookup(client.hostPort, authority);
    const first = currentRoute();
    if (first) client.slot?.assign(client.address, workloadOf(first));
    if (!first?.isHttp2) return undefined;
    const { connection, upstream, route } = await this.#dialer.dial(first, currentRoute);
    const router = new PassthroughRouter({ context, client, route, upstream });
    return new Http2Passthrough(conn, source, {
      context,
      client,
      upstream: connection,
      router,
      route,
    });
  }

  /** Closes the connection with a GOAWAY frame, which tells the client that no request was processed. */
  #end(code: number = ErrorCode.None): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    const { deadlines, closer } = this.options.context;
    deadlines.remove(this);
    closer.end(this.conn, encodeNumbers(FrameType.GoAway, 0, 0, code));
  }
}

/** A connection to a workload, either direct or through the proxy on the workload's node. */
interface WorkloadConnection {
  connection: UpstreamConnection;
  upstream: Upstream;
  /** The route that was used: the requested route, or the route of another replica of the same service. */
  route: ChosenRoute;
}

/** Opens the tunnel through which one HTTP/2 client connection is passed through to a workload. */
class WorkloadDialer implements Watched {
  deadlineMs = Infinity;
  #exchange?: Exchange;

  constructor(private readonly options: { context: WorkerContext; client: ClientInfo }) {}

  /**
   * Opens a tunnel to the workload of a route, or to another replica of the same service. `currentRoute`
   * returns the latest route, which shows whether the workload has moved. Throws {@linkcode HttpError}.
   */
  async dial(route: ChosenRoute, currentRoute: () => ChosenRoute | undefined): Promise<WorkloadConnection> {
    const { context, client: { address, hostPort, secure } } = this.options;
    const response = new ResponseHead();
    const exchange = this.#exchange = new Exchange({
      context,
      route: { ...route, isTunnel: true },
      client: address,
      currentRoute,
      requestHead: (_upstream, to) => {
        const scheme = secure ? "https" : "http";
        const origin = { hostPort, clientAddress: address, scheme, port: hostPort } as const;
        return latin1Bytes(
          `GET / HTTP/1.1\r\nHost: ${to.id}\r\nConnection: Upgrade\r\nUpgrade: tunnel\r\n` +
            `${hopLine({ ...origin, id: to.id, isTunnel: true })}\r\n`,
        );
      },
      isHead: false,
      isSafe: true,
      upgrade: true,
      owner: this,
      response,
    });
    context.deadlines.add(this);
    try {
      const headEnd = await exchange.respond();
      const { connection } = exchange;
      if (response.status !== 101 || !connection) {
        exchange.drop();
        throw new HttpError(502, "the workload's node does not forward HTTP/2");
      }
      connection.source.start = headEnd;
      return { connection, upstream: exchange.upstream, route: exchange.route };
    } finally {
      context.deadlines.remove(this);
    }
  }

  /** Aborts the current attempt to connect. */
  abort(): void {
    this.#exchange?.abort();
  }

  /** Closes the connection to the workload. */
  close(): void {
    this.#exchange?.drop();
  }

  onDeadline(): void {
    this.deadlineMs = Infinity;
    this.#exchange?.timeOut();
  }
}
