import { randomBytes } from "node:crypto";
import type { TLSSocket } from "node:tls";
import { SpentBuffers } from "../../../runtime/deno/spent_buffers.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { connectTcp } from "../../../runtime/lib/tcp.ts";
import { type PeerCertificate, SERVER_NAME } from "./certificate.ts";
import { connectionReason, unreachable } from "./errors.ts";
import { DIAL_TIMEOUT_MS, type PeerAddress, PROTOCOL } from "./handshake/dial.ts";

/** Length of the ticket in {@linkcode StreamTicket}, in bytes. */
const TICKET_BYTES = 32;

export interface ByteStreamsOptions {
  /** This node's certificate. */
  certificate: Pick<PeerCertificate, "certPem">;
  /** Returns the current address of a node; undefined if it is not a member. */
  resolve: (nodeId: string) => Omit<PeerAddress, "nodeId"> | undefined;
}

/** Credentials for opening a stream. The ticket is a one-time secret that authenticates the node that opens the stream. */
export interface StreamTicket {
  ticket: Uint8Array;
  /** Certificate of the node that expects the stream, in PEM format. */
  certificate: string;
}

/** A stream that another node is expected to open. Disposal closes the stream, or stops waiting for it. */
export interface ExpectedStream extends StreamTicket, Disposable {
  ticket: Uint8Array<ArrayBuffer>;
  /**
   * Resolves once the other node has opened the stream. Rejects if the signal of the gRPC call aborts before that. If the signal
   * aborts afterwards, the stream is closed.
   */
  opened: Promise<ByteStream & { end(): Promise<void> }>;
}

/** Bidirectional byte stream over a connection between nodes. Disposal closes it. */
export interface ByteStream extends Disposable {
  /**
   * Yields the received data. If the connection is lost, ends without an error, because the gRPC call that belongs to the stream
   * reports the failure.
   */
  data(): AsyncIterable<Uint8Array>;
  /** Sends all of `data`. Stops early, without an error, if the connection is closed. */
  send(data: AsyncIterable<Uint8Array>): Promise<void>;
}

/**
 * Streams for the bulk data of gRPC calls between nodes. Each stream has its own TLS connection and does not
 * use HTTP/2, which takes several times as much CPU time per byte. The stream's ticket, errors and
 * cancellation are transmitted by the gRPC call.
 */
export class ByteStreams {
  readonly #options: ByteStreamsOptions;
  /** Streams that other nodes are expected to open: maps each ticket to the callback that receives the connection. */
  readonly #expected = new Map<string, (socket: TLSSocket) => void>();

  constructor(options: ByteStreamsOptions) {
    this.#options = options;
  }

  /** Creates a ticket with which the caller of the current gRPC call can open a stream. `signal` is the signal of that call. */
  expect(signal: AbortSignal): ExpectedStream {
    const ticket = new Uint8Array(randomBytes(TICKET_BYTES));
    const { promise: opened, resolve, reject } = Promise.withResolvers<AcceptedStream>();
    opened.catch(() => {}); // Avoid an unhandled rejection, because the gRPC call may end before it awaits this promise.
    let stream: AcceptedStream | undefined;
    const end = () => {
      signal.removeEventListener("abort", end);
      this.#expected.delete(ticket.toHex());
      stream?.[Symbol.dispose]();
      reject(signal.reason);
    };
    signal.addEventListener("abort", end);
    this.#expected.set(ticket.toHex(), (socket) => {
      this.#expected.delete(ticket.toHex());
      stream = new AcceptedStream(socket);
      resolve(stream);
    });
    if (signal.aborted) end();
    return { ticket, certificate: this.#options.certificate.certPem, opened, [Symbol.dispose]: end };
  }

  /**
   * Authenticates an incoming connection by its ticket and takes ownership of it. Closes the connection if no valid ticket arrives
   * before `signal` aborts. Resolves once the connection is authenticated or closed.
   */
  take(socket: TLSSocket, { signal }: { signal: AbortSignal }): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const late = () => socket.destroy();
    const read = () => {
      const ticket: Uint8Array | null = socket.read(TICKET_BYTES);
      if (ticket === null) return;
      const receive = this.#expected.get(ticket.toHex());
      if (receive === undefined) return void socket.destroy();
      socket.off("readable", read);
      signal.removeEventListener("abort", late);
      receive(socket);
      resolve();
    };
    signal.addEventListener("abort", late, { once: true });
    socket.once("close", resolve);
    socket.on("readable", read);
    read();
    return promise;
  }

  /**
   * Opens a byte stream to another node, using the ticket that this node has received from it. Throws
   * `unavailable` if the node cannot be reached.
   */
  async open(
    nodeId: string,
    { ticket, certificate }: StreamTicket,
    signal: AbortSignal,
  ): Promise<ByteStream> {
    const peer = this.#options.resolve(nodeId);
    if (peer === undefined) throw unreachable(nodeId, "it is not a member of this cluster");
    using dial = new AbortScope([signal], { timeoutMs: DIAL_TIMEOUT_MS });
    using opening = new DisposableStack();
    try {
      const tcp = await connectTcp({ hostname: peer.host, port: peer.port, signal: dial.signal });
      tcp.setNoDelay(true);
      const tls = await Deno.startTls(tcp, {
        hostname: SERVER_NAME,
        caCerts: [certificate],
        alpnProtocols: [PROTOCOL.bytes],
      });
      const stream = opening.use(new OpenedStream(tls, signal));
      dial.signal.addEventListener("abort", () => stream[Symbol.dispose]());
      await stream.write(ticket); // The first write also waits for the TLS handshake.
      opening.move();
      return stream;
    } catch (error) {
      signal.throwIfAborted();
      const reason = dial.signal.aborted ? "connection timed out" : connectionReason(error);
      throw unreachable(peer.name ?? nodeId, reason, { cause: error });
    }
  }
}

/**
 * Stream on the node that opens it. Uses `Deno.TlsConn`, because `node:tls` has no backpressure: it buffers without limit if the
 * reader is slow (Deno 2.9).
 */
class OpenedStream implements ByteStream {
  readonly #conn: Deno.TlsConn;
  readonly #signal: AbortSignal;
  #isOpen = true;

  constructor(conn: Deno.TlsConn, signal: AbortSignal) {
    this.#conn = conn;
    this.#signal = signal;
    signal.addEventListener("abort", this.#close);
    if (signal.aborted) this.#close();
  }

  data(): AsyncGenerator<Uint8Array> {
    return readAhead(this.#conn);
  }

  async send(data: AsyncIterable<Uint8Array>): Promise<void> {
    for await (const part of data) {
      try {
        await this.write(part);
      } catch {
        return; // Stop sending, because the connection was lost.
      }
    }
  }

  write(part: Uint8Array): Promise<void> {
    return writeAll(this.#conn, part);
  }

  [Symbol.dispose](): void {
    this.#close();
  }

  readonly #close = () => {
    this.#signal.removeEventListener("abort", this.#close);
    if (this.#isOpen) this.#conn.close();
    this.#isOpen = false;
  };
}

/** A byte stream between two nodes, as seen by the node that accepted the connection. */
class AcceptedStream implements ByteStream {
  readonly #socket: TLSSocket;

  constructor(socket: TLSSocket) {
    this.#socket = socket;
  }

  async *data(): AsyncGenerator<Uint8Array> {
    try {
      yield* this.#socket.iterator({ destroyOnReturn: false });
    } catch {
      // Ignore the error. It means that the connection was lost, which ends the data.
    }
  }

  async send(data: AsyncIterable<Uint8Array>): Promise<void> {
    const socket = this.#socket;
    const spent = new SpentBuffers();
    for await (const part of data) {
      if (socket.destroyed) return;
      spent.add(part.length);
      if (!socket.write(part)) await drained(socket);
    }
  }

  /**
   * Closes the sending side of the stream (half-close). Resolves once the other node has received all data and closed the
   * connection.
   */
  end(): Promise<void> {
    const socket = this.#socket;
    return new Promise((resolve) => {
      if (socket.destroyed) return resolve();
      socket.once("close", () => resolve());
      socket.end();
    });
  }

  [Symbol.dispose](): void {
    this.#socket.destroy();
  }
}

/** Resolves once a socket accepts more data, or is closed. */
function drained(socket: TLSSocket): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      socket.off("drain", done);
      socket.off("close", done);
      resolve();
    };
    socket.on("drain", done);
    socket.on("close", done);
  });
}

/** Size of the read-ahead buffer, in bytes. */
const BUFFER_BYTES = 512 << 10;

/**
 * Yields the data of a connection until it ends or is lost. Reads ahead while the consumer is busy. TLS connections return at most
 * 16 KiB per read, so the data is coalesced into large chunks to reduce the overhead.
 */
export async function* readAhead(conn: Pick<Deno.Conn, "read">): AsyncGenerator<Uint8Array> {
  let buffer = new Uint8Array(BUFFER_BYTES);
  let [start, end] = [0, 0];
  let isDone = false;
  const spent = new SpentBuffers();
  let changed = Promise.withResolvers<void>();
  const change = () => {
    changed.resolve();
    changed = Promise.withResolvers();
  };
  void (async () => {
    while (!isDone) {
      if (end === buffer.length) {
        if (start < end) {
          await changed.promise;
          continue;
        }
        // Allocate a new buffer, because the consumer may still be using the old one.
        buffer = new Uint8Array(BUFFER_BYTES);
        spent.add(BUFFER_BYTES);
        [start, end] = [0, 0];
      }
      const count = await conn.read(buffer.subarray(end)).catch(() => null); // A read error means that the connection was lost. Treat it as the end of the stream.
      if (count === null) isDone = true;
      else end += count;
      change();
    }
  })();
  try {
    while (start < end || !isDone) {
      if (start === end) {
        await changed.promise;
        continue;
      }
      const piece = buffer.subarray(start, end);
      start = end;
      change();
      yield piece;
    }
  } finally {
    isDone = true;
    change();
  }
}
