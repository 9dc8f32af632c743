import { AbortScope } from "../../../runtime/lib/async.ts";
import { connectTcp } from "../../../runtime/lib/tcp.ts";
import { type Attempt, isFailure, NEXT_SERVER_MS, nextStep } from "./attempts.ts";
import { readMessage, writeMessage } from "./message.ts";

/**
 * Timeout for the response of a name server, in milliseconds. This matches glibc, which tries twice for 5 s.
 */
export const RESPONSE_MS = 10_000;
/**
 * Maximum number of unresponsive name servers that are tracked. Beyond the limit, the oldest entry is
 * dropped.
 */
export const MAX_SILENT_SERVERS = 256;
/** Maximum size of a UDP response, in bytes. Clients retry over TCP for longer responses. */
const MAX_UDP_BYTES = 8_192;
/**
 * Number of unrelated datagrams after which a query to a name server fails. The limit is needed because a
 * workload can choose arbitrary name servers.
 */
const MAX_STRAY_DATAGRAMS = 8;
const DNS_PORT = 53;

export interface ForwardOptions {
  /**
   * IP addresses of the name servers, in order of preference. A link-local address includes a zone, as in
   * `fe80::1%eth0`.
   */
  servers: readonly string[];
  isTcp: boolean;
}

/** An attempt to query one name server, with a function that closes the socket. */
interface Exchange extends Attempt {
  /** Identifies the name server by address and protocol. */
  key: string;
  cancel(): void;
}

/**
 * Forwards DNS queries to name servers. Each query goes to the preferred server first, and to the next server
 * if the previous server fails or does not respond (attempts.ts). So a server that is down delays only the
 * first queries, and a server that has recovered is used again immediately.
 *
 * A query uses at most one socket per server. After a query has finished, one socket per server stays open
 * briefly, to notice a late response.
 */
export class Forwarder {
  readonly #signal: AbortSignal;
  readonly #port: number;
  /**
   * For each unresponsive name server, the time since which it has not responded. Keyed by {@linkcode
   * Exchange.key}.
   */
  readonly #silent = new Map<string, number>();
  /**
   * DNS requests whose sockets stay open after the query has finished, in order to notice a late response.
   * There is at most one per name server, stored with the timer that closes its socket.
   */
  readonly #lingering = new Map<string, { exchange: Exchange; timer: ReturnType<typeof setTimeout> }>();

  /** `signal` aborts all queries. `port` is the port of the upstream name servers. */
  constructor({ signal, port = DNS_PORT }: { signal: AbortSignal; port?: number }) {
    this.#signal = signal;
    this.#port = port;
  }

  /**
   * Forwards a query and returns the response. If no server resolves the name, returns the first server's
   * error response. Returns undefined if no server responds.
   */
  async forward(
    query: Uint8Array<ArrayBuffer>,
    { servers, isTcp }: ForwardOptions,
  ): Promise<Uint8Array<ArrayBuffer> | undefined> {
    const exchanges: Exchange[] = [];
    let wake = () => {};
    while (!this.#signal.aborted) {
      const nowMs = performance.now();
      const step = nextStep(exchanges, { servers: servers.length, nowMs });
      if (step.type === "end") {
        for (const exchange of exchanges) if (exchange.isPending) this.#release(exchange);
        return step.response;
      }
      if (step.type === "ask") {
        exchanges.push(this.#ask(query, { hostname: servers[exchanges.length], isTcp, onEnd: () => wake() }));
        continue;
      }
      const timer = step.untilMs < Infinity ? setTimeout(() => wake(), step.untilMs - nowMs) : undefined;
      await new Promise<void>((resolve) => wake = resolve);
      clearTimeout(timer);
    }
  }

  #ask(
    query: Uint8Array<ArrayBuffer>,
    { hostname, isTcp, onEnd }: { hostname: string; isTcp: boolean; onEnd: () => void },
  ): Exchange {
    const key = `${hostname} ${isTcp ? "tcp" : "udp"}`;
    const askedMs = performance.now();
    const canceled = new AbortController();
    const cancel = () => canceled.abort();
    const silentSinceMs = this.#silent.getOrInsert(key, askedMs);
    const exchange: Exchange = { key, askedMs, silentSinceMs, isPending: true, cancel };
    if (this.#silent.size > MAX_SILENT_SERVERS) this.#silent.delete(this.#silent.keys().next().value!);
    const run = async () => {
      using scope = new AbortScope([this.#signal, canceled.signal], { timeoutMs: RESPONSE_MS });
      const server = { hostname, port: this.#port, signal: scope.signal };
      // If the name server is unreachable or times out, leave the response undefined.
      exchange.response = await (isTcp ? askByTcp : askByUdp)(query, server).catch(() => undefined);
      this.#ended(exchange);
      onEnd();
    };
    void run();
    return exchange;
  }

  #ended(exchange: Exchange): void {
    const { key, response, askedMs } = exchange;
    const lingering = this.#lingering.get(key);
    exchange.isPending = false;
    // Count the name server as responsive again, unless it has sent an error response slowly. Such a response
    // delays queries just like no response.
    if (response !== undefined && (!isFailure(response) || performance.now() - askedMs < NEXT_SERVER_MS)) {
      this.#silent.delete(key);
    }
    if (lingering?.exchange !== exchange) return;
    clearTimeout(lingering.timer);
    this.#lingering.delete(key);
  }

  /**
   * Ends a DNS request to an upstream name server after another server has already answered the query. One
   * such request per server stays open a little longer. Otherwise a slow server's response would never be
   * seen, and the server would count as down forever.
   */
  #release(exchange: Exchange): void {
    if (this.#lingering.has(exchange.key)) return exchange.cancel();
    this.#lingering.set(exchange.key, { exchange, timer: setTimeout(exchange.cancel, NEXT_SERVER_MS) });
  }
}

interface Server {
  hostname: string;
  port: number;
  signal: AbortSignal;
}

/**
 * Sends a DNS query by UDP and returns the response. Each query has a random source port and id, which prevents spoofed responses.
 */
async function askByUdp(
  query: Uint8Array<ArrayBuffer>,
  { hostname, port, signal }: Server,
): Promise<Uint8Array<ArrayBuffer>> {
  const isV6 = hostname.includes(":");
  const socket = Deno.listenDatagram({ transport: "udp", hostname: isV6 ? "::" : "0.0.0.0", port: 0 });
  const close = () => socket.close();
  signal.addEventListener("abort", close, { once: true });
  try {
    const sent = query.slice();
    crypto.getRandomValues(sent.subarray(0, 2));
    await socket.send(sent, { transport: "udp", hostname, port });
    for (let strays = 0; strays < MAX_STRAY_DATAGRAMS; strays++) {
      const [response, from] = await socket.receive(new Uint8Array(MAX_UDP_BYTES));
      const sender = from as Deno.NetAddr;
      const isOwn = response[0] === sent[0] && response[1] === sent[1];
      if (isOwn && canonical(sender.hostname) === canonical(hostname) && sender.port === port) {
        return withId(response.slice(), query);
      }
    }
    throw new Error("too many other datagrams have arrived");
  } finally {
    signal.removeEventListener("abort", close);
    if (!signal.aborted) close();
  }
}

async function askByTcp(
  query: Uint8Array<ArrayBuffer>,
  { hostname, port, signal }: Server,
): Promise<Uint8Array<ArrayBuffer>> {
  const connection = await connectTcp({ hostname, port, signal });
  const close = () => connection.close();
  signal.addEventListener("abort", close, { once: true });
  try {
    await writeMessage(connection, query);
    const response = await readMessage(connection);
    if (response === undefined) throw new Error("the server closed the connection");
    return response;
  } finally {
    signal.removeEventListener("abort", close);
    if (!signal.aborted) close();
  }
}

/**
 * Returns an IP address in canonical form, so that addresses can be compared as strings. Omits the zone of a
 * link-local IPv6 address, such as `fe80::1%eth0`, because senders are reported without a zone.
 */
function canonical(address: string): string {
  return address.includes(":") ? new URL(`http://[${address.replace(/%.*/, "")}]`).hostname : address;
}

function withId(response: Uint8Array<ArrayBuffer>, query: Uint8Array): Uint8Array<ArrayBuffer> {
  response.set(query.subarray(0, 2));
  return response;
}
