import type { Duplex } from "node:stream";
import type { SecureContext, TLSSocket } from "node:tls";
import { reasonOf } from "../lib/errors.ts";
import { writeAll } from "../lib/streams.ts";
import { readClientHello } from "./client_hello.ts";
import type { KeyPair } from "./listeners.ts";
import { nodeModule } from "./modules.ts";

/**
 * Maximum size of one read from the TCP connection, in bytes. An idle connection keeps a buffer of this size.
 */
const READ_BYTES = 16 * 1024;
/**
 * Maximum size of one write, in bytes. Three TLS records fit into the 64 KiB that Rustls encrypts at once.
 */
const WRITE_BYTES = 48 * 1024;
/** A TLS record with the fatal alert `unrecognized_name` (RFC 6066 §3). */
const UNRECOGNIZED_NAME = new Uint8Array([21, 3, 3, 0, 2, 2, 112]);

const contexts = new WeakMap<KeyPair, SecureContext>();

export interface TlsByNameOptions {
  /**
   * Returns the certificate for the client's server name (SNI). The name is empty if the client sent none. If
   * this function throws, the handshake fails.
   */
  select(serverName: string): KeyPair;
  alpnProtocols: string[];
}

/**
 * The server side of TLS on an accepted TCP connection, with a certificate that is selected by server name
 * (SNI). Has the same methods as `Deno.TlsConn`. They reject with the TCP connection's error, with
 * `Deno.errors.InvalidData` for a TLS error, and with `Deno.errors.BadResource` after {@linkcode
 * TlsByName.close}.
 *
 * `Deno.listenTls` has an internal option for SNI, and needs less CPU time. But in Deno 2.9.11, the handshake
 * then fails if the ClientHello arrives in parts, as the large ones of browsers do on slow links
 * (tools/upstream-bugs/deno-sni-needs-whole-hello.sh). `node:tls` has no backpressure, so this class reads from TCP only
 * while a caller waits, and completes a write only when TCP has accepted the data.
 *
 * Remove when `Deno.listenTls` has a public option that works.
 */
export class TlsByName {
  readonly localAddr: Deno.NetAddr;
  readonly remoteAddr: Deno.NetAddr;
  readonly #tcp: Deno.TcpConn;
  readonly #options: TlsByNameOptions;
  #handshake?: Promise<Deno.TlsHandshakeInfo>;
  #ending?: Promise<void>;
  /** The TLS session, set once the certificate is selected. `wire` is the encrypted side of `socket`. */
  #tls?: { wire: Duplex; socket: TLSSocket; buffer: Uint8Array };
  /** Decrypted bytes that nobody has read yet. */
  readonly #received: Uint8Array[] = [];
  #change = Promise.withResolvers<void>();
  #tcpState: "idle" | "reading" | "ended" = "idle";
  #isSecure = false;
  #hasEnded = false;
  #failure?: Error;

  constructor(tcp: Deno.TcpConn, options: TlsByNameOptions) {
    this.#tcp = tcp;
    this.#options = options;
    this.localAddr = tcp.localAddr;
    this.remoteAddr = tcp.remoteAddr;
  }

  handshake(): Promise<Deno.TlsHandshakeInfo> {
    return this.#handshake ??= this.#shakeHands();
  }

  async read(buffer: Uint8Array): Promise<number | null> {
    if (!this.#isSecure) await this.handshake();
    await this.#receiveUntil(() => this.#received.length > 0);
    const bytes = this.#received.shift();
    if (bytes === undefined) return null;
    if (bytes.length > buffer.length) this.#received.unshift(bytes.subarray(buffer.length));
    buffer.set(bytes.subarray(0, buffer.length));
    return Math.min(bytes.length, buffer.length);
  }

  async write(bytes: Uint8Array): Promise<number> {
    if (!this.#isSecure) await this.handshake();
    const part = bytes.subarray(0, WRITE_BYTES);
    await this.#send((socket, done) => socket.write(part, done));
    return part.length;
  }

  closeWrite(): Promise<void> {
    return this.#ending ??= this.#isSecure
      ? this.#send((socket, done) => socket.end(done))
      : this.#tcp.closeWrite();
  }

  close(): void {
    this.#received.length = 0;
    this.#fail(new Deno.errors.BadResource("the connection is closed"));
    this.#tls?.socket.destroy();
    this.#tls?.wire.destroy();
    this.#tcp.close();
  }

  async #shakeHands(): Promise<Deno.TlsHandshakeInfo> {
    const { serverName, records } = await readClientHello(this.#tcp);
    const secureContext = await this.#contextFor(serverName);
    if (this.#failure) throw this.#failure;
    const { wire, socket } = this.#tls = this.#start(secureContext);
    // Wait one tick before feeding in data. The TLS socket only starts in the next tick, and would not handle
    // errors in earlier input.
    await new Promise((resolve) => globalThis.process.nextTick(resolve));
    wire.push(records);
    await this.#receiveUntil(() => this.#isSecure);
    if (!this.#isSecure) {
      throw new Deno.errors.UnexpectedEof("the client disconnected during the TLS handshake");
    }
    return { alpnProtocol: socket.alpnProtocol || null };
  }

  async #contextFor(serverName: string): Promise<SecureContext> {
    try {
      const pair = this.#options.select(serverName);
      const { cert, key } = pair;
      return contexts.getOrInsertComputed(
        pair,
        () => nodeModule("node:tls").createSecureContext({ cert, key }),
      );
    } catch (cause) {
      await writeAll(this.#tcp, UNRECOGNIZED_NAME);
      throw new Deno.errors.InvalidData(reasonOf(cause), { cause });
    }
  }

  #start(secureContext: SecureContext) {
    const report = (operation: Promise<void>, done: () => void) =>
      operation.catch((error) => this.#fail(error)).then(() => {
        done();
        this.#notify();
      });
    const wire = new (nodeModule("node:stream").Duplex)({
      read() {},
      write: (bytes, _encoding, done) => report(writeAll(this.#tcp, bytes), done),
      final: (done) => report(this.#tcp.closeWrite(), done),
    });
    const options = { isServer: true, secureContext, ALPNProtocols: this.#options.alpnProtocols };
    const socket = new (nodeModule("node:tls").TLSSocket)(wire, options);
    const on = (event: string, note: (bytes: Uint8Array) => void) =>
      socket.on(event, (bytes) => {
        note(bytes);
        this.#notify();
      });
    on("secure", () => this.#isSecure = true);
    on("data", (bytes) => this.#received.push(bytes));
    on("end", () => this.#hasEnded = true);
    on("close", () => this.#hasEnded = true);
    const onError = (cause: Error) => this.#fail(new Deno.errors.InvalidData(cause.message, { cause }));
    // A TLS socket without a `tls.Server` reports errors after the handshake only as the event "_tlsError".
    socket.on("error", onError).on("_tlsError", onError);
    wire.on("error", onError);
    return { wire, socket, buffer: new Uint8Array(READ_BYTES) };
  }

  /**
   * Feeds bytes from the TCP connection into TLS until `isDone` returns true, or the client closes the
   * connection.
   */
  async #receiveUntil(isDone: () => boolean): Promise<void> {
    while (!isDone()) {
      if (this.#failure) throw this.#failure;
      if (this.#hasEnded) return;
      const changed = this.#change.promise;
      if (this.#tcpState === "idle") this.#receive().catch((error) => this.#fail(error));
      await changed;
    }
  }

  async #receive(): Promise<void> {
    const { wire, buffer } = this.#tls!;
    this.#tcpState = "reading";
    const count = await this.#tcp.read(buffer);
    this.#tcpState = count === null ? "ended" : "idle";
    wire.push(count === null ? null : buffer.slice(0, count));
    this.#notify();
  }

  /**
   * Starts a TLS operation that sends data, and waits until the TCP connection has accepted the encrypted
   * bytes.
   */
  async #send(start: (socket: TLSSocket, done: (error?: Error | null) => void) => void): Promise<void> {
    const { wire, socket } = this.#tls!;
    let isEncrypted = false;
    start(socket, (cause) => {
      if (cause) this.#fail(new Deno.errors.BrokenPipe(cause.message, { cause }));
      isEncrypted = true;
      this.#notify();
    });
    while (!this.#failure && !(isEncrypted && wire.writableLength === 0)) await this.#change.promise;
    if (this.#failure) throw this.#failure;
  }

  #fail(error: Error): void {
    this.#failure ??= error;
    this.#notify();
  }

  #notify(): void {
    this.#change.resolve();
    this.#change = Promise.withResolvers();
  }
}
