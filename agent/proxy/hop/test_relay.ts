import { writeAll } from "../../../runtime/lib/streams.ts";
import { closeQuietly } from "../io/conn.ts";

const BUFFER_BYTES = 65_536;

/** A TCP relay between two nodes that can stall or close its connections. */
export class TestRelay implements AsyncDisposable {
  readonly port: number;
  /** Number of accepted connections. */
  accepted = 0;
  readonly #listener: Deno.TcpListener;
  readonly #pairs = new Set<Deno.Conn[]>();
  readonly #running = new Set<Promise<void>>();
  #flowing = Promise.withResolvers<void>();

  constructor(private readonly target: { hostname: string; port: number }, hostname = "127.0.0.1") {
    this.#flowing.resolve();
    this.#listener = Deno.listen({ hostname, port: 0 });
    this.port = this.#listener.addr.port;
    this.#running.add(this.#accept());
  }

  /** Number of open connections. */
  get open(): number {
    return this.#pairs.size;
  }

  /** Makes this test relay stop forwarding data, without closing any connection. */
  stall(): void {
    this.#flowing = Promise.withResolvers();
  }

  /** Closes all connections that pass through this test relay. */
  cut(): void {
    for (const pair of this.#pairs) pair.forEach(closeQuietly);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    closeQuietly(this.#listener);
    this.#flowing.resolve();
    this.cut();
    await Promise.all(this.#running);
  }

  async #accept(): Promise<void> {
    try {
      for await (const near of this.#listener) {
        this.accepted++;
        this.#running.add(this.#pass(near));
      }
    } catch (error) {
      if (!(error instanceof Deno.errors.BadResource)) throw error;
    }
  }

  async #pass(near: Deno.Conn): Promise<void> {
    const pair = [near, await Deno.connect(this.target)];
    this.#pairs.add(pair);
    await Promise.all([this.#pump(pair[0], pair[1]), this.#pump(pair[1], pair[0])]);
    pair.forEach(closeQuietly);
    this.#pairs.delete(pair);
  }

  /** Forwards data in one direction until the stream ends, then closes both connections. */
  async #pump(from: Deno.Conn, to: Deno.Conn): Promise<void> {
    const buffer = new Uint8Array(BUFFER_BYTES);
    try {
      for (;;) {
        const count = await from.read(buffer);
        if (count === null) break;
        await this.#flowing.promise;
        await writeAll(to, buffer.subarray(0, count));
      }
    } catch {
      // Ignore the error, which means that a node or the test has closed the connection.
    }
    closeQuietly(from);
    closeQuietly(to);
  }
}
