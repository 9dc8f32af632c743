import type { WorkerContext } from "./context.ts";
import { speaksHttp } from "./first_bytes.ts";
import { type Connection, evict } from "./io/accepting.ts";
import { closeQuietly, type Conn, type WriteHalf } from "./io/conn.ts";
import type { Source } from "./io/source.ts";
import type { Destination, Relays } from "./relay/relays.ts";
import { isWithin } from "./io/deadlines.ts";

/**
 * Timeout for detecting HTTP in a client's first data, milliseconds. If the client pauses for longer, the proxy connects to the
 * workload, because in some protocols the server sends first.
 */
const SILENCE_MS = 20;

export interface OwnPortOptions {
  context: Pick<WorkerContext, "closer">;
  relays: Pick<Relays, "serve">;
  /** Returns the current destination of relayed connections. */
  find: () => Destination;
  /** IP address of the client. */
  client: string;
  /** Creates the HTTP connection that serves the client. */
  http: () => Promise<Connection>;
}

/**
 * A client connection on a host port that belongs to a workload or service. HTTP is served as on other ports; all other protocols
 * use TCP passthrough.
 */
export class OwnPortConnection implements Connection {
  #http?: Connection;
  #isDraining = false;
  #isClosed = false;

  constructor(
    private readonly conn: WriteHalf<Deno.Conn>,
    private readonly source: Source,
    private readonly options: OwnPortOptions,
  ) {}

  get isIdle(): boolean {
    return this.#http?.isIdle ?? false;
  }

  async run(): Promise<void> {
    try {
      if (!await this.#beginsWithHttp() && !await this.#relay()) return this.source.release();
      if (this.#isClosed) return;
      this.#http = await this.options.http();
    } catch (error) {
      this.source.release();
      this.close();
      throw error;
    }
    if (this.#isDraining) this.#http.drain();
    await this.#http.run();
  }

  /** Drains the connection if it serves HTTP; a relayed connection stays open. */
  drain(): void {
    this.#isDraining = true;
    this.#http?.drain();
  }

  close(): void {
    this.#isClosed = true;
    if (this.#http) this.#http.close();
    else this.options.context.closer.cut(this.conn);
  }

  /** Resets a relayed connection, so that the client does not take its data for complete. */
  cut(): void {
    this.#isClosed = true;
    if (this.#http) evict(this.#http);
    else this.options.context.closer.reset(this.conn);
  }

  /**
   * Reports whether the client's first data is an HTTP request line. Stops waiting after a pause of {@linkcode SILENCE_MS}, or when
   * the buffer is full.
   */
  async #beginsWithHttp(): Promise<boolean> {
    const { source } = this;
    while (await isWithin(source.readAhead(), SILENCE_MS) && await source.fill() > 0) {
      const isHttp = speaksHttp(source);
      if (isHttp !== undefined) return isHttp;
    }
    return false;
  }

  /**
   * Relays the connection until it ends, and returns false. If the client sends an HTTP request before any data was relayed, stops
   * relaying and returns true. The connection then stays open, so that it can be served as HTTP.
   */
  async #relay(): Promise<boolean> {
    const client = new RelayedClient(this.conn, this.source);
    const relay = this.options.relays.serve(client, {
      address: this.options.client,
      find: this.options.find,
    });
    return await Promise.race([relay.then(() => false), client.speaksHttp]);
  }
}

/**
 * The client's end of a relayed connection. If the client sends an HTTP request before the workload has sent anything, the relay
 * ends and leaves the connection open.
 */
class RelayedClient implements Conn {
  readonly localAddr: Deno.Addr;
  readonly remoteAddr: Deno.Addr;
  /**
   * Whether the connection is now served as HTTP. The relay must then not close it. The workload may still send data to the relay or
   * end it, until its connection is reset.
   */
  isTaken = false;
  readonly #conn: Conn;
  /** Whether data was relayed in either direction. */
  #hasBegun = false;
  readonly #http = Promise.withResolvers<true>();

  constructor({ localAddr, remoteAddr }: WriteHalf<Deno.Conn>, private readonly source: Source) {
    this.localAddr = localAddr;
    this.remoteAddr = remoteAddr;
    this.#conn = source.handOver();
  }

  /** Resolves if the client sends an HTTP request before any data was relayed. */
  get speaksHttp(): Promise<true> {
    return this.#http.promise;
  }

  read(buffer: Uint8Array): Promise<number | null> {
    return this.#hasBegun ? this.#conn.read(buffer) : this.#readFirst(buffer);
  }

  async #readFirst(buffer: Uint8Array): Promise<number | null> {
    const { source } = this;
    if (source.buffered === 0) await source.fill();
    if (!this.#hasBegun && speaksHttp(source)) {
      this.isTaken = true;
      this.#http.resolve(true);
      throw new Deno.errors.Interrupted("the client speaks HTTP");
    }
    this.#hasBegun = true;
    return await this.#conn.read(buffer);
  }

  write(bytes: Uint8Array): Promise<number> {
    if (this.isTaken) return Promise.reject(new Deno.errors.BrokenPipe("the client speaks HTTP"));
    this.#hasBegun = true;
    return this.#conn.write(bytes);
  }

  closeWrite(): Promise<void> {
    return this.isTaken ? Promise.resolve() : this.#conn.closeWrite();
  }

  close(): void {
    closeQuietly(this.#conn);
  }
}
