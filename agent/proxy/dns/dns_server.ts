import { setOptionsOnListeners, shareUdpPort, type SocketOption } from "../../../runtime/deno/listeners.ts";
import { nextTurn, sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { accept } from "../io/accepting.ts";
import { closeQuietly } from "../io/conn.ts";
import { Forwarder, RESPONSE_MS } from "./forwarder.ts";
import {
  addressRecords,
  type DnsQuery,
  failureResponse,
  type NameRecords,
  parseQuery,
  readMessage,
  recordsResponse,
  unknownResponse,
  writeMessage,
} from "./message.ts";
import { withoutPrivateAddresses } from "./public_names.ts";
import { QueryPacer } from "./query_pacer.ts";

/**
 * Maximum number of concurrent DNS queries per container. Further queries are dropped. Forwarded queries are
 * counted separately, so that workload names still resolve while the upstream name servers are down.
 */
export const MAX_CONTAINER_QUERIES = 128;
/**
 * Maximum number of concurrent TCP connections from one container to the DNS server. Further connections are
 * closed.
 */
export const MAX_CONTAINER_DNS_CONNECTIONS = 8;
/** Idle timeout of a DNS connection, milliseconds. */
const IDLE_MS = 10_000;
/** Delay before the DNS server tries again to open its port, in milliseconds. */
const RETRY_MS = 1_000;
/**
 * How often a DNS server that is being replaced checks whether all pending queries are answered, in
 * milliseconds.
 */
const RETIRE_POLL_MS = 50;
const MAX_QUERY_BYTES = 4_096;
/**
 * What a DNS query costs in a container's rate limit, by protocol, and the extra cost if it is forwarded to a
 * name server. The unit is one UDP query that is answered locally. The TCP cost includes the packets of a
 * whole connection.
 */
const COSTS = { udp: 1, tcp: 8, forwarding: 3 };
/**
 * For rate limiting, this many bytes of a query or forwarded response cost as much as one additional query.
 */
const BYTES_PER_COST = 256;
/**
 * Number of datagrams after which the receive loop yields to the event loop. Otherwise a socket that is never
 * empty would starve all other work.
 */
const MAX_QUERIES_PER_TURN = 32;
/** Minimum interval between two warnings about delayed queries, in milliseconds. */
const WARN_MS = 60_000;
/**
 * Socket options of the DNS server's UDP port.
 * - UDP_GRO delivers a batch of datagrams as one packet. The firewall's rate limit counts such a batch only
 *   once, so it must not turn into many queries.
 * - SO_RCVBUF enlarges the receive buffer, so that one container's burst leaves space for the queries of
 *   other containers. `net.core.rmem_max` caps the buffer size.
 */
const UDP_OPTIONS: readonly SocketOption[] = [[17, 104, 1], [1, 8, 8 << 20]];

/**
 * Result of resolving a name for a container: the name's records, "unknown" if the name does not exist, or
 * the name servers to forward the query to, in order of preference. Undefined if the client is not a
 * container of this node.
 */
export type Resolution =
  | NameRecords
  | { type: "unknown" }
  | {
    type: "forward";
    servers: readonly string[];
    /**
     * The name's IPv4 and IPv6 addresses, if they are known locally. Queries for addresses are then answered
     * from this list, and only other queries are forwarded.
     */
    addresses?: readonly string[];
    /**
     * Whether the container may resolve only public names. Answers with private IP addresses are then hidden
     * from it.
     */
    isPublicOnly?: boolean;
  }
  | undefined;

export interface DnsServerOptions {
  hostname: string;
  port: number;
  /**
   * Resolves a lower-case name for the container with the IP address `container`, synchronously if a workload has the name.
   * Returns undefined if there is no such container.
   */
  resolve: (container: string, name: string) => Resolution | Promise<Resolution>;
  /** Port of the upstream name servers; 53 by default. */
  upstreamPort?: number;
  log: Log;
}

/** DNS server for this node's containers, over UDP and TCP: resolves names of workloads, and forwards other queries. */
export class DnsServer implements AsyncDisposable {
  readonly #options: DnsServerOptions;
  readonly #closing = new AbortController();
  readonly #queries = new Counts(MAX_CONTAINER_QUERIES);
  readonly #forwarded = new Counts(MAX_CONTAINER_QUERIES);
  readonly #forwarder: Forwarder;
  readonly #connections = new Counts(MAX_CONTAINER_DNS_CONNECTIONS);
  readonly #pacer = new QueryPacer();
  #warnedMs = -Infinity;
  readonly #open = new Set<Deno.Conn>();
  #udp?: Deno.DatagramConn;
  #tcp?: Deno.TcpListener;
  readonly #loops: Promise<void>[] = [];
  #retry?: ReturnType<typeof setTimeout>;
  #problem = "";

  constructor(options: DnsServerOptions) {
    this.#options = options;
    this.#forwarder = new Forwarder({ signal: this.#closing.signal, port: options.upstreamPort });
  }

  /**
   * Opens the UDP and TCP ports. If that fails, logs the reason and retries until disposal. If another DNS
   * server listens on all addresses, only the UDP port can be opened.
   */
  start(): void {
    const { hostname, port, log } = this.#options;
    try {
      if (this.#udp === undefined) {
        this.#udp = listenByUdp({ hostname, port });
        this.#setUdpOptions();
        this.#loops.push(this.#receive(this.#udp));
      }
      this.#tcp = Deno.listen({ hostname, port, reusePort: true });
      this.#loops.push(accept(this.#tcp, (connection) => void this.#serve(connection)).ended);
      if (this.#problem !== "") {
        log.info("the name server for workloads is running now", { address: hostname });
      }
    } catch (error) {
      const reason = reasonOf(error);
      if (reason !== this.#problem) {
        const fields = { address: `${hostname}:${port}`, reason };
        if (this.#udp === undefined) {
          log.error("names of workloads do not resolve: the name server's port cannot be opened", fields);
        } else {
          log.warn(
            "the name server for workloads responds only over UDP: its TCP port cannot be opened",
            fields,
          );
        }
      }
      this.#problem = reason;
      this.#retry = setTimeout(() => this.start(), RETRY_MS);
    }
  }

  get isBusy(): boolean {
    return [this.#queries, this.#forwarded, this.#connections].some((counts) => !counts.isEmpty);
  }

  /**
   * Sets whether the DNS UDP port is shared, so that a replacement proxy process can bind it and take over
   * all further queries. If another DNS server listens on all addresses, the port always stays shared.
   */
  share(isShared: boolean): void {
    if (this.#udp !== undefined && (isShared || this.#tcp !== undefined)) {
      shareUdpPort(this.#options, isShared);
    }
  }

  /**
   * Answers the queries that have already arrived, then closes the ports so that a successor process takes
   * over.
   */
  async retire(): Promise<void> {
    if (this.#tcp) closeQuietly(this.#tcp);
    for (let ms = 0; this.isBusy && ms < RESPONSE_MS; ms += RETIRE_POLL_MS) await sleep(RETIRE_POLL_MS);
    await this[Symbol.asyncDispose]();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    clearTimeout(this.#retry);
    for (const socket of [this.#udp, this.#tcp, ...this.#open]) if (socket) closeQuietly(socket);
    await Promise.all(this.#loops);
  }

  #setUdpOptions(): void {
    try {
      setOptionsOnListeners(this.#options, UDP_OPTIONS, "udp");
    } catch (error) {
      this.#options.log.debug("cannot set an option of the name server's socket", {
        reason: reasonOf(error),
      });
    }
  }

  async #receive(udp: Deno.DatagramConn): Promise<void> {
    const buffer = new Uint8Array(MAX_QUERY_BYTES);
    for (let count = 1; !this.#closing.signal.aborted; count++) {
      if (count % MAX_QUERIES_PER_TURN === 0) await nextTurn();
      try {
        const [bytes, from] = await udp.receive(buffer);
        const response = this.#answerInTurn(bytes, (from as Deno.NetAddr).hostname, false);
        const sent = response instanceof Promise
          ? response.then((late) => late && udp.send(late, from))
          : response && udp.send(response, from);
        sent?.catch(() => {}); // Ignore send errors, which mean that the container has exited or this server has closed.
      } catch (error) {
        if (!this.#closing.signal.aborted) {
          this.#options.log.debug("DNS query lost", { error: String(error) });
        }
      }
    }
  }

  async #serve(connection: Deno.TcpConn): Promise<void> {
    const container = connection.remoteAddr.hostname;
    if (this.#connections.isFull(container)) return connection.close();
    this.#connections.add(container);
    this.#open.add(connection);
    let timer: ReturnType<typeof setTimeout> | undefined;
    try {
      for (;;) {
        timer = setTimeout(() => closeQuietly(connection), IDLE_MS);
        const query = await readMessage(connection);
        clearTimeout(timer);
        const response = query && await this.#answerInTurn(query, container, true);
        if (response === undefined) break;
        await writeMessage(connection, response);
        await nextTurn();
      }
    } catch {
      // The container closed the connection, or the idle timeout expired.
    } finally {
      clearTimeout(timer);
      this.#connections.remove(container);
      if (this.#open.delete(connection)) closeQuietly(connection);
    }
  }

  /**
   * Answers a container's DNS query, after delaying it as the container's rate limit requires. Returns
   * undefined, which drops the query, if the delay would be too long.
   */
  #answerInTurn(bytes: Uint8Array, container: string, isTcp: boolean): DnsResponse | Promise<DnsResponse> {
    if (bytes.length > MAX_QUERY_BYTES) return undefined;
    const nowMs = performance.now();
    const cost = (isTcp ? COSTS.tcp : COSTS.udp) + lengthCost(bytes);
    const waitMs = this.#pacer.admit(container, { cost, nowMs });
    if (waitMs === 0) return this.#answer(bytes, container, isTcp);
    if (nowMs - this.#warnedMs >= WARN_MS) {
      this.#warnedMs = nowMs;
      this.#options.log.warn("a workload sends so many name queries that they are delayed or dropped", {
        address: container,
      });
    }
    if (waitMs === undefined) return undefined;
    const kept = bytes.slice();
    return sleep(waitMs).then(() =>
      this.#closing.signal.aborted ? undefined : this.#answer(kept, container, isTcp)
    );
  }

  /**
   * Returns the response to a query, synchronously if a workload has the name. Returns undefined if the query is malformed,
   * the client has too many concurrent queries, or the client is not a container of this node.
   */
  #answer(bytes: Uint8Array, container: string, isTcp: boolean): DnsResponse | Promise<DnsResponse> {
    const query = parseQuery(bytes);
    if (query === undefined || this.#queries.isFull(container)) return undefined;
    const resolution = this.#options.resolve(container, query.name);
    if (!(resolution instanceof Promise) && resolution?.type === "A") {
      return recordsResponse(query, { ...ordered(resolution, container), isTcp });
    }
    return this.#answerLater(query, resolution, { bytes: bytes.slice(), container, isTcp });
  }

  async #answerLater(
    query: DnsQuery,
    resolution: Resolution | Promise<Resolution>,
    { bytes, container, isTcp }: { bytes: Uint8Array<ArrayBuffer>; container: string; isTcp: boolean },
  ): Promise<DnsResponse> {
    try {
      const known = await this.#queries.during(container, () => resolution);
      if (known === undefined) return undefined;
      if (known.type === "unknown") return unknownResponse(query);
      if (known.type !== "forward") return recordsResponse(query, { ...ordered(known, container), isTcp });
      const { servers, addresses } = known;
      const records = addresses && addressRecords(query, addresses);
      if (records !== undefined) return recordsResponse(query, { ...records, isTcp });
      if (this.#forwarded.isFull(container)) return undefined;
      const forward = () => this.#forwarder.forward(bytes, { servers, isTcp });
      const response = await this.#forwarded.during(container, forward);
      this.#pacer.charge(container, {
        cost: COSTS.forwarding + lengthCost(response),
        nowMs: performance.now(),
      });
      if (response === undefined) return failureResponse(query);
      return known.isPublicOnly ? withoutPrivateAddresses(query, response) : response;
    } catch (error) {
      this.#options.log.debug("cannot answer a DNS query", { error: reasonOf(error) });
      return failureResponse(query);
    }
  }
}

function lengthCost(message: Uint8Array | undefined): number {
  return Math.floor((message?.length ?? 0) / BYTES_PER_COST);
}

/**
 * Shuffles the addresses, because most clients use the first address. The client's own address is always
 * first, so that a server can resolve its own name and listen on the result.
 */
function ordered({ type, data }: NameRecords, client: string): NameRecords {
  if (type !== "A") return { type, data };
  const drawn = data.map((address) => ({ address, lot: address === client ? -1 : Math.random() }));
  return { type, data: drawn.sort((a, b) => a.lot - b.lot).map(({ address }) => address) };
}

/** Encoded response to a query; undefined if the query is dropped. */
type DnsResponse = Uint8Array | undefined;

/** Counts the concurrent queries or connections of each container, up to a limit. */
class Counts {
  readonly #counts = new Map<string, number>();

  constructor(readonly max: number) {}

  get isEmpty(): boolean {
    return this.#counts.size === 0;
  }

  /** Reports whether the container `key` has reached its limit on concurrent operations in the DNS server. */
  isFull(key: string): boolean {
    return (this.#counts.get(key) ?? 0) >= this.max;
  }

  /**
   * Runs `work`, and meanwhile counts it against the limit on concurrent DNS operations of the container
   * `key`.
   */
  async during<T>(key: string, work: () => T | Promise<T>): Promise<T> {
    this.add(key);
    try {
      return await work();
    } finally {
      this.remove(key);
    }
  }

  add(key: string): void {
    this.#counts.set(key, (this.#counts.get(key) ?? 0) + 1);
  }

  remove(key: string): void {
    const count = this.#counts.get(key)! - 1;
    if (count > 0) this.#counts.set(key, count);
    else this.#counts.delete(key);
  }
}

/**
 * Opens the UDP port. Address reuse is enabled only if another server already has the port, because any
 * process that can bind a shared port can steal the queries.
 */
function listenByUdp(address: { hostname: string; port: number }): Deno.DatagramConn {
  try {
    return Deno.listenDatagram({ transport: "udp", ...address });
  } catch (error) {
    if (!(error instanceof Deno.errors.AddrInUse)) throw error;
    return Deno.listenDatagram({ transport: "udp", ...address, reuseAddress: true });
  }
}
