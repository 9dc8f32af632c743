import { elementAt } from "../../runtime/lib/elements.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { formatHostPort, plainAddress } from "../../runtime/lib/hosts.ts";
import { connectTcp } from "../../runtime/lib/tcp.ts";
import { LIMITS } from "../codec/limits.ts";
import { Endpoint } from "../endpoint.ts";
import type { ByteStream, Transport, TransportHandler } from "./transport.ts";

/** Maximum number of packets in the send queue; further ones are dropped. */
export const MAX_SEND_QUEUE = 8_192;
/** Maximum number of attempts to find a port that is free for both UDP and TCP. */
const BIND_TRIES = 16;

export interface SocketTransportOptions {
  /** IP address to bind; `0.0.0.0` and `::` bind all addresses. */
  host: string;
  /** Port for both UDP and TCP; 0 selects a free one. */
  port: number;
  /**
   * Whether to listen on the TCP port; true by default. False if another listener owns the port and passes streams to
   * {@linkcode SocketTransport.accept}.
   */
  listenStreams?: boolean;
}

/** Transport over UDP and TCP on the same port, with `Deno.listenDatagram` and `Deno.listen`. */
export class SocketTransport implements Transport {
  readonly local: { host: string; port: number };
  readonly #udp: Deno.DatagramConn;
  readonly #tcp: Deno.TcpListener | undefined;
  readonly #isV6: boolean;
  readonly #queue: { to: Endpoint; packet: Uint8Array }[] = [];
  readonly #sources = new KnownSources();
  #handler: TransportHandler | undefined;
  #loops: Promise<void>[] = [];
  #sending = false;
  #closed = false;
  /**
   * Number of packets dropped because the send queue was full or the kernel rejected them, plus the number of errors while
   * receiving packets or accepting streams.
   */
  dropped = 0;

  private constructor(sockets: { udp: Deno.DatagramConn; tcp: Deno.TcpListener | undefined }) {
    this.#udp = sockets.udp;
    this.#tcp = sockets.tcp;
    const { hostname, port } = sockets.udp.addr as Deno.NetAddr;
    this.local = { host: hostname, port };
    this.#isV6 = hostname.includes(":");
  }

  /** Binds the UDP and the TCP port. Throws an Error with the address if this fails, for example because the port is in use. */
  static bind(options: SocketTransportOptions): SocketTransport {
    const { host, port, listenStreams = true } = options;
    for (let tries = 1;; tries++) {
      let udp: Deno.DatagramConn | undefined;
      try {
        udp = Deno.listenDatagram({ transport: "udp", hostname: host, port });
        const { port: bound } = udp.addr as Deno.NetAddr;
        const tcp = listenStreams ? Deno.listen({ hostname: host, port: bound }) : undefined;
        return new SocketTransport({ udp, tcp });
      } catch (cause) {
        udp?.close();
        if (port === 0 && tries < BIND_TRIES && cause instanceof Deno.errors.AddrInUse) continue;
        const reason = reasonOf(cause);
        throw new Error(`Cannot listen for gossip on "${formatHostPort(options)}": ${reason}`, { cause });
      }
    }
  }

  start(handler: TransportHandler): void {
    this.#handler = handler;
    this.#loops = [this.#receiveLoop(), this.#acceptLoop()];
  }

  /**
   * Handles an accepted stream. If another listener owns the TCP port, it must call this method for each memberlist connection.
   * `address`: IP address of the peer.
   */
  accept(stream: ByteStream, address: string): void {
    if (this.#handler === undefined || this.#closed) stream.close();
    else this.#handler.stream(stream, address);
  }

  send(to: Endpoint, packet: Uint8Array): void {
    if (this.#closed || this.#queue.length >= MAX_SEND_QUEUE) {
      this.dropped++;
      return;
    }
    this.#queue.push({ to, packet });
    if (!this.#sending) this.#loops[2] = this.#sendLoop();
  }

  async dial(to: Endpoint, signal: AbortSignal): Promise<ByteStream> {
    const conn = await connectTcp({ hostname: to.host, port: to.port, signal });
    conn.setNoDelay(true);
    return conn;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    this.#udp.close();
    this.#tcp?.close();
    await Promise.all(this.#loops);
  }

  async #sendLoop(): Promise<void> {
    this.#sending = true;
    let next = 0;
    while (next < this.#queue.length && !this.#closed) {
      const { to, packet } = elementAt(this.#queue, next++);
      if (next === MAX_SEND_QUEUE / 2) {
        this.#queue.splice(0, next);
        next = 0;
      }
      try {
        await this.#udp.send(packet, { transport: "udp", hostname: this.#hostFor(to), port: to.port });
      } catch {
        // Only count the failed send. If the peer is unreachable, failure detection will notice.
        this.dropped++;
      }
    }
    this.#queue.length = 0;
    this.#sending = false;
  }

  #hostFor(to: Endpoint): string {
    return this.#isV6 && !to.host.includes(":") ? `::ffff:${to.host}` : to.host;
  }

  async #receiveLoop(): Promise<void> {
    const buffer = new Uint8Array(LIMITS.packetBytes);
    while (!this.#closed) {
      try {
        const [packet, from] = await this.#udp.receive(buffer);
        const { hostname, port } = from as Deno.NetAddr;
        const source = this.#sources.endpoint(hostname, port);
        if (source !== undefined) this.#handler?.packet(source, packet.slice());
      } catch (error) {
        if (this.#closed) return;
        if (error instanceof Deno.errors.BadResource || error instanceof Deno.errors.Interrupted) return;
        // The kernel may report the ICMP error of an earlier packet here; the socket remains usable.
        if (!isSystemError(error)) throw error;
        this.dropped++;
      }
    }
  }

  async #acceptLoop(): Promise<void> {
    if (this.#tcp === undefined) return;
    while (!this.#closed) {
      try {
        const conn = await this.#tcp.accept();
        this.accept(conn, (conn.remoteAddr as Deno.NetAddr).hostname);
      } catch (error) {
        if (this.#closed) return;
        if (error instanceof Deno.errors.BadResource || error instanceof Deno.errors.Interrupted) return;
        if (!isSystemError(error)) throw error;
        this.dropped++;
      }
    }
  }
}

/** Reports whether an error was returned by the operating system. Other errors are bugs of this program. */
function isSystemError(error: unknown): boolean {
  return error instanceof Error && ("code" in error || error.name in Deno.errors);
}

/** Maximum number of cached addresses; the cache is cleared when it is full. */
export const MAX_KNOWN_SOURCES = 8_192;

/**
 * Cache of parsed endpoints by sender address. Deno reports the sender of each packet as text; without the cache, it would be
 * parsed for every packet.
 */
export class KnownSources {
  readonly #known = new Map<string, Endpoint>();

  /** Number of packet source addresses whose parsed form is cached. */
  get size(): number {
    return this.#known.size;
  }

  /** Returns the endpoint for an IP address and port; undefined if the text is not an IP address. */
  endpoint(hostname: string, port: number): Endpoint | undefined {
    const key = `${hostname} ${port}`;
    const known = this.#known.get(key);
    if (known !== undefined) return known;
    const endpoint = Endpoint.parse(plainAddress(hostname), port);
    if (endpoint === undefined) return undefined;
    if (this.#known.size >= MAX_KNOWN_SOURCES) this.#known.clear();
    this.#known.set(key, endpoint);
    return endpoint;
  }
}
