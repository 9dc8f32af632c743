import { NotTlsError } from "../../runtime/deno/client_hello.ts";
import { listenPlain, listenTls } from "../../runtime/deno/listeners.ts";
import { TlsByName } from "../../runtime/deno/tls_by_name.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { formatHostPort } from "../../runtime/lib/hosts.ts";
import { AcceptedClient, type ClientInfo, type WorkerContext } from "./context.ts";
import { classifyFirstBytes } from "./first_bytes.ts";
import { Http1Connection } from "./http1/connection.ts";
import { Http2Connection, isHttp2Preface } from "./http2/connection.ts";
import { Http2Front } from "./http2/front.ts";
import {
  accept,
  type Accepting,
  closeAll,
  type Connection,
  isPeerFailure,
  Opening,
  PooledConnection,
  stopAccepting,
  whenFree,
} from "./io/accepting.ts";
import { addressOf, closeQuietly, isSecure, type NetConn, type WriteHalf } from "./io/conn.ts";
import { preferNewest } from "./io/prefer_newest.ts";
import { Source } from "./io/source.ts";
import { FairPool, type PoolSlot } from "./io/fair_pool.ts";
import type { Sites } from "./tls/sites.ts";
import type { PortFailure } from "./types.ts";

export interface ListenersOptions {
  context: WorkerContext;
  bindHosts: readonly string[];
  /** Number of workers that share the ports. */
  workers: number;
  /** Maximum number of client connections in this worker. */
  maxConnections: number;
}

const TOO_MANY = new TextEncoder().encode(
  "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close\r\nRetry-After: 1\r\n\r\n" +
    '{"error":"the proxy has reached its connection limit","status":503,"title":"Service Unavailable"}\n',
);

/** The listeners of a host port. */
interface OpenPort {
  accepting: Accepting[];
  /** Replaced listeners, which get no new connections and are still open for TCP handshakes in progress. */
  replaced: Accepting[];
  /** Version of the set of TLS certificates with which these listeners were opened. Undefined without TLS. */
  version: number | undefined;
}

/**
 * The listeners of one worker, one per host port and bind address, and the connections that they have
 * accepted.
 */
export class Listeners {
  readonly #open = new Map<number, OpenPort>();
  readonly #connections = new Map<Connection, number>();
  readonly #slots: FairPool;
  #ports: readonly number[] = [];
  /** Current version of the certificates, see `TlsCertificates` in `agent/proxy/tls/sites.ts`. */
  #version = 0;

  constructor(private readonly options: ListenersOptions) {
    this.#slots = new FairPool(options.maxConnections, options.context.total);
  }

  /** Opens and closes listeners, so that exactly `ports` are open. Returns the ports that could not be opened. */
  async apply(ports: readonly number[]): Promise<PortFailure[]> {
    this.#ports = ports;
    return await this.#update({ closesReplaced: true });
  }

  /**
   * Replaces the TLS listeners after a change of the certificates, and all listeners that must start or stop
   * using TLS. The replaced listeners stay open until {@linkcode closeReplaced}. Returns the ports that could
   * not be opened.
   */
  async renew(version: number): Promise<PortFailure[]> {
    this.#version = version;
    return await this.#update({ closesReplaced: false });
  }

  async #update({ closesReplaced }: { closesReplaced: boolean }): Promise<PortFailure[]> {
    const failures: PortFailure[] = [];
    const wanted = new Set(this.#ports);
    await Promise.all(
      [...this.#open.keys()].filter((port) => !wanted.has(port)).map((port) => this.#closePort(port)),
    );
    for (const hostPort of wanted) {
      const old = this.#open.get(hostPort);
      const version = this.#tlsOf(hostPort) ? this.#version : undefined;
      if (old && old.version === version) continue;
      try {
        const accepting = await this.#listen(hostPort);
        const { accepting: replaced = [], replaced: earlier = [] } = old ?? {};
        this.#open.set(hostPort, {
          accepting,
          version,
          replaced: closesReplaced ? earlier : [...earlier, ...replaced],
        });
        if (closesReplaced) await stopAccepting(replaced);
      } catch (error) {
        failures.push({ hostPort, reason: reasonOf(error) });
      }
    }
    return failures;
  }

  /** Closes the listeners that {@linkcode renew} has replaced. */
  async closeReplaced(): Promise<void> {
    await Promise.all([...this.#open.values()].map((port) => stopAccepting(port.replaced.splice(0))));
  }

  /** Closes the listeners, waits up to `graceMs` for requests in flight, then closes all connections. */
  async stop(graceMs: number): Promise<void> {
    await Promise.all([...this.#open.keys()].map((port) => this.#closePort(port)));
    await closeAll(this.#connections, graceMs);
  }

  async #closePort(port: number): Promise<void> {
    const { accepting = [], replaced = [] } = this.#open.get(port) ?? {};
    this.#open.delete(port);
    for (const [connection, of] of this.#connections) {
      if (of === port) connection.drain();
    }
    await stopAccepting([...accepting, ...replaced]);
  }

  /**
   * Returns the certificates for a host port. Returns undefined if a single workload or service owns the
   * whole port, which is then served without TLS.
   */
  #tlsOf(port: number): ReturnType<Sites["tlsOf"]> {
    const { sites, routes } = this.options.context;
    return routes.isOwned(port) ? undefined : sites.tlsOf(port);
  }

  async #listen(port: number): Promise<Accepting[]> {
    const listeners: Deno.Listener[] = [];
    const { bindHosts, workers, context: { sites } } = this.options;
    const tls = this.#tlsOf(port);
    const options = [preferNewest(workers)];
    const alpnProtocols = ["h2", "http/1.1"];
    try {
      for (const hostname of bindHosts) {
        const address = { hostname, port, reusePort: true };
        const listener = await whenFree(() =>
          typeof tls === "object"
            ? listenTls({ ...address, ...tls, alpnProtocols }, options)
            : listenPlain({ ...address, tcpBacklog: 4096 }, options)
        );
        listeners.push(listener);
      }
    } catch (error) {
      for (const listener of listeners) closeQuietly(listener);
      throw error;
    }
    const byName = { select: (name: string) => sites.select(name), alpnProtocols };
    const serve = (conn: Deno.Conn) =>
      this.#serve(tls === "names" ? new TlsByName(conn as Deno.TcpConn, byName) : conn, port);
    return listeners.map((listener) => accept(listener, serve));
  }

  async #serve(conn: NetConn, hostPort: number): Promise<void> {
    const { context } = this.options;
    const poolUser = { client: addressOf(conn.remoteAddr), workload: context.routes.ownerOf(hostPort) ?? "" };
    const occupant = new PooledConnection(context.counters);
    const slot = occupant.slot = this.#slots.take(poolUser, occupant);
    if (slot === undefined) {
      context.counters.refused++;
      context.closer.end(conn, TOO_MANY);
      return;
    }
    context.counters.openConnections++;
    let connection: Connection | undefined;
    const opening = occupant.connection = new Opening(conn, context);
    this.#connections.set(opening, hostPort);
    try {
      connection = occupant.connection = await this.#detect(conn, { hostPort, opening, slot });
      this.#connections.delete(opening);
      this.#connections.set(connection, hostPort);
      opening.done();
      if (!this.#open.has(hostPort)) connection.drain();
      await connection.run();
    } catch (error) {
      if (!isPeerFailure(error)) context.notices.fault(error);
    } finally {
      slot.release();
      opening.done();
      this.#connections.delete(opening);
      if (connection) this.#connections.delete(connection);
      else if (!opening.isClosed) context.closer.end(conn);
      context.counters.openConnections--;
    }
  }

  /** Detects the protocol of an accepted connection, and returns the object that serves it. */
  async #detect(
    conn: NetConn,
    { hostPort, opening, slot }: { hostPort: number; opening: Opening; slot: PoolSlot },
  ): Promise<Connection> {
    const { context } = this.options;
    const secure = isSecure(conn);
    const host = formatHostPort({ host: addressOf(conn.localAddr), port: hostPort });
    const client = new AcceptedClient({ hostPort, host, secure, slot }, context);
    const source = new Source(conn, context.buffers);
    if (!secure) (conn as Deno.TcpConn).setNoDelay(true);
    try {
      const isAgreed = secure &&
        (await this.#handshake(conn as Deno.TlsConn, hostPort)).alpnProtocol === "h2";
      const connection = await this.#http(conn, source, { client, isAgreed });
      if (opening.isClosed) {
        throw new Deno.errors.Interrupted("the client did not send its first bytes in time");
      }
      return connection;
    } catch (error) {
      source.release();
      throw error;
    }
  }

  /**
   * Creates the HTTP connection for a client: HTTP/2 if negotiated by ALPN (`isAgreed`), or by prior knowledge (RFC 9113 §3.3) on a
   * plain connection; otherwise HTTP/1.1.
   */
  async #http(
    conn: WriteHalf<NetConn>,
    source: Source,
    { client, isAgreed }: { client: ClientInfo; isAgreed: boolean },
  ): Promise<Connection> {
    const { context } = this.options;
    const { hostPort, secure } = client;
    const mayBeHttp2 = isAgreed || !secure;
    const detect = () => source.buffered === 0 ? undefined : mayBeHttp2 && isHttp2Preface(source);
    let isHttp2 = detect();
    while (isHttp2 === undefined && await source.fill() > 0) isHttp2 = detect();
    if (isAgreed && !isHttp2) {
      throw new Deno.errors.InvalidData("the client negotiated HTTP/2 but does not speak it");
    }
    if (!isHttp2 && source.buffered > 0) this.#checkProtocol(source, hostPort);
    if (!isHttp2) return new Http1Connection(conn, source, { context, client });
    if (context.routes.hasHttp2(hostPort)) return new Http2Front(conn, source, { context, client });
    return new Http2Connection(conn, source, { context, client });
  }

  async #handshake(conn: Deno.TlsConn, hostPort: number): Promise<Deno.TlsHandshakeInfo> {
    try {
      return await conn.handshake();
    } catch (error) {
      // If the client does not speak TLS, log that but send no error response. The TLS library (Rustls) may
      // already have sent a TLS alert, so a plain-text response would come too late.
      if (error instanceof NotTlsError || reasonOf(error).includes("InvalidContentType")) {
        this.#unrecognized(hostPort, "the port serves HTTPS, and a client does not speak TLS");
      }
      throw error;
    }
  }

  /** Logs a client that does not speak HTTP. Throws for binary protocols; clients of text protocols get a 400 response instead. */
  #checkProtocol(source: Source, hostPort: number): void {
    const protocol = classifyFirstBytes(source);
    if (protocol === "http") return;
    const reason = protocol === "tls"
      ? "the port serves plain HTTP, and a client speaks TLS"
      : "ports opened by --ports serve HTTP only, and a client speaks another protocol: " +
        "--publish opens ports for any protocol";
    this.#unrecognized(hostPort, reason);
    if (protocol !== "text") throw new Deno.errors.InvalidData("the client does not speak HTTP");
  }

  #unrecognized(hostPort: number, reason: string): void {
    const { counters, notices } = this.options.context;
    counters.unrecognized++;
    notices.warn(`${hostPort} ${reason}`, "the proxy does not recognize a client's protocol", {
      hostPort,
      reason,
    });
  }
}
