import { AbortScope } from "../../../../runtime/lib/async.ts";
import { readMessage, writeMessage } from "./message.ts";

/** Timeout for the response of a name server, in milliseconds. It is shorter than the 5 s after which most clients retry. */
const RESPONSE_MS = 2_000;
/** Maximum size of a UDP response, bytes; clients retry over TCP for longer ones. */
const MAX_UDP_BYTES = 8_192;
const DNS_PORT = 53;
/** Response codes after which the next name server is tried, as C libraries do: SERVFAIL, NOTIMP and REFUSED (RFC 1035 §4.1.1). */
const FAILURES: readonly number[] = [2, 4, 5];

export interface ForwardOptions {
  /** IP addresses of the name servers, which are tried in this order. */
  servers: readonly string[];
  isTcp: boolean;
  signal: AbortSignal;
  /** Port of the servers; 53 by default. */
  port?: number;
}

/**
 * Forwards a DNS query to the name servers in order, until one resolves it. Returns the response, or the first failure if all servers
 * that respond report one; undefined if no server responds.
 */
export async function forward(
  query: Uint8Array<ArrayBuffer>,
  { servers, isTcp, signal, port = DNS_PORT }: ForwardOptions,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  let failure: Uint8Array<ArrayBuffer> | undefined;
  for (const hostname of servers) {
    using scope = new AbortScope([signal], { timeoutMs: RESPONSE_MS });
    try {
      const response = await (isTcp ? askByTcp : askByUdp)(query, { hostname, port, signal: scope.signal });
      if (!FAILURES.includes(response[3] & 15)) return response;
      failure ??= response;
    } catch {
      // The server is unreachable or timed out.
      if (signal.aborted) return undefined;
    }
  }
  return failure;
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
    for (;;) {
      const [response, from] = await socket.receive(new Uint8Array(MAX_UDP_BYTES));
      const sender = from as Deno.NetAddr;
      const isOwn = response[0] === sent[0] && response[1] === sent[1];
      if (isOwn && canonical(sender.hostname) === canonical(hostname) && sender.port === port) {
        return withId(response.slice(), query);
      }
    }
  } finally {
    signal.removeEventListener("abort", close);
    if (!signal.aborted) close();
  }
}

async function askByTcp(
  query: Uint8Array<ArrayBuffer>,
  { hostname, port, signal }: Server,
): Promise<Uint8Array<ArrayBuffer>> {
  const connection = await Deno.connect({ hostname, port, signal });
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
 * Returns an IP address in the form in which equal addresses are equal texts. Omits the zone of a link-local IPv6 address, such as
 * `fe80::1%eth0`, because senders are reported without it.
 */
function canonical(address: string): string {
  return address.includes(":") ? new URL(`http://[${address.replace(/%.*/, "")}]`).hostname : address;
}

function withId(response: Uint8Array<ArrayBuffer>, query: Uint8Array): Uint8Array<ArrayBuffer> {
  response.set(query.subarray(0, 2));
  return response;
}
