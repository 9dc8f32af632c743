import { libc } from "../../runtime/deno/c_library.ts";
import type { TestHost } from "./host.ts";
import { DEADLINE_MS } from "./until.ts";

/** An HTTP request to a port on the loopback address of a host. */
export interface LocalRequest {
  /** Another address to which the host connects instead. */
  address?: string;
  port: number;
  /** `/` by default. */
  path?: string;
  /** POST with a body, and otherwise GET, by default. */
  method?: string;
  /** Headers by their names in lower case. */
  headers?: Readonly<Record<string, string>>;
  body?: string | Uint8Array;
  /** {@linkcode DEADLINE_MS} by default. */
  timeoutMs?: number;
}

/** An HTTP response. If none arrived completely, `status` is 0 and `text` is the reason, such as `ConnectionRefused`. */
export interface LocalResponse {
  status: number;
  text: string;
}

const CLONE_NEWNET = 0x4000_0000;
const O_CLOEXEC = 0x8_0000;

/**
 * Sends an HTTP/1.1 request on a new connection within the network of a host. It is sent by this process, because tests poll with it,
 * and curl takes many times the CPU time of the server only to start.
 */
export async function localRequest(host: TestHost, request: LocalRequest): Promise<LocalResponse> {
  const { address = "127.0.0.1", port, timeoutMs = DEADLINE_MS } = request;
  const timeout = new AbortController();
  const timer = setTimeout(() => timeout.abort(new DOMException("", "TimeoutError")), timeoutMs);
  const { signal } = timeout;
  try {
    // Deno creates the socket before `connect` returns, and a socket stays in the network in which it was created.
    using conn = await inNetwork(host, () => Deno.connect({ hostname: address, port, signal }));
    signal.addEventListener("abort", () => conn.close());
    for (let rest = encode(request); rest.length > 0;) rest = rest.subarray(await conn.write(rest));
    const parts: Uint8Array[] = [];
    for (const buffer = new Uint8Array(16_384);;) {
      const length = await conn.read(buffer);
      if (length === null) return decode(Buffer.concat(parts));
      parts.push(buffer.slice(0, length));
    }
  } catch (error) {
    return { status: 0, text: (signal.aborted ? signal.reason : error).name };
  } finally {
    clearTimeout(timer);
  }
}

/** Calls a function while this thread is in the network of a host, see setns(2). */
export function inNetwork<T>(host: Pick<TestHost, "netnsPath">, call: () => T): T {
  const [own, other] = ["/proc/thread-self/ns/net", host.netnsPath].map((path) =>
    libc.open(Buffer.from(`${path}\0`), O_CLOEXEC)
  );
  try {
    if (own < 0 || libc.setns(other, CLONE_NEWNET) !== 0) throw new Deno.errors.NotFound(host.netnsPath);
    return call();
  } finally {
    libc.setns(own, CLONE_NEWNET);
    for (const fd of [own, other]) libc.close(fd);
  }
}

function encode({ port, path = "/", method, headers, body }: LocalRequest): Uint8Array {
  const bytes = Buffer.from(body ?? "");
  const length = body === undefined ? {} : { "content-length": bytes.length };
  const lines = Object.entries({ host: `127.0.0.1:${port}`, connection: "close", ...length, ...headers })
    .map(([name, value]) => `${name}: ${value}\r\n`);
  const head = `${method ?? (body === undefined ? "GET" : "POST")} ${path} HTTP/1.1\r\n${lines.join("")}\r\n`;
  return Buffer.concat([Buffer.from(head), bytes]);
}

function decode(bytes: Buffer): LocalResponse {
  const truncated = { status: 0, text: "Truncated" };
  const bodyAt = bytes.indexOf("\r\n\r\n") + 4;
  if (bodyAt < 4) return truncated;
  const head = bytes.toString("latin1", 0, bodyAt), rest = bytes.subarray(bodyAt);
  const body = /^transfer-encoding: *chunked/im.test(head) ? joinChunks(rest) : rest;
  const length = Number(/^content-length: *(\d+)/im.exec(head)?.[1] ?? 0);
  if (body === undefined || body.length < length) return truncated;
  return { status: Number(head.split(" ")[1]), text: body.toString() };
}

/** Returns the data of a chunked body (RFC 9112, 7.1); undefined without its last chunk. */
function joinChunks(bytes: Buffer): Buffer | undefined {
  const chunks: Buffer[] = [];
  for (let at = 0, end; (end = bytes.indexOf("\r\n", at)) !== -1;) {
    const size = parseInt(bytes.toString("latin1", at, end), 16);
    if (!(size >= 0)) break;
    if (size === 0) return Buffer.concat(chunks);
    chunks.push(bytes.subarray(end + 2, end + 2 + size));
    at = end + 2 + size + 2;
  }
}
