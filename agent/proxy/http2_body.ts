import type { ContentSink } from "./io/sink.ts";

/** Body of an HTTP/2 response, with backpressure: each write waits for the client's flow-control window. */
export class ResponseBody implements ContentSink {
  readonly stream: ReadableStream<Uint8Array<ArrayBuffer>>;
  #controller!: ReadableStreamDefaultController<Uint8Array<ArrayBuffer>>;
  #wanted = Promise.withResolvers<void>();
  #ended = false;

  /** `onCancel` is called when the client resets the stream or disconnects. */
  constructor(onCancel: () => void) {
    // Avoids an unhandled rejection if the body fails while no write is pending.
    this.#wanted.promise.catch(() => {});
    this.stream = new ReadableStream({
      start: (controller) => {
        this.#controller = controller;
      },
      pull: () => this.#wanted.resolve(),
      cancel: () => {
        this.abandon();
        onCancel();
      },
    }, { highWaterMark: 0 });
  }

  async write(bytes: Uint8Array): Promise<void> {
    await this.#wanted.promise;
    if (this.#ended) throw new DOMException("The client is gone", "AbortError");
    this.#wanted = Promise.withResolvers();
    this.#wanted.promise.catch(() => {});
    // Copied, because the buffer is reused while frames wait for the client's window.
    this.#controller.enqueue(bytes.slice());
  }

  flush(): undefined {}

  /** Completes the body. */
  end(): void {
    if (this.#ended) return;
    this.#end(new Error("the body has ended"));
    this.#controller.close();
  }

  /** Ends the body because the client has disconnected: a pending write rejects, and nothing more is sent. */
  abandon(): void {
    if (!this.#ended) this.#end(new DOMException("The client is gone", "AbortError"));
  }

  /** Resets the stream because the body cannot be completed, so that the client detects the truncation. */
  fail(reason: string): void {
    if (this.#ended) return;
    const error = new BrokenBody(reason);
    this.#end(error);
    this.#controller.error(error);
  }

  #end(error: Error): void {
    this.#ended = true;
    this.#wanted.reject(error);
  }
}

/**
 * Error that truncates a response body. Deno's server prints such errors to standard error; this class limits the output to one
 * line.
 */
class BrokenBody extends Error {
  [Symbol.for("Deno.customInspect")](): string {
    return `proxy: an HTTP/2 response was cut: ${this.message}`;
  }
}

/** Number of event-loop turns that Deno needs to make received data readable from the request body. */
const TURNS_TO_READ = 2;

/** Body of an HTTP/2 request. */
export class RequestBody {
  /** Whether nothing is left to read: the body is complete, or the client has reset the stream or disconnected. */
  ended = false;
  readonly #reader: ReadableStreamDefaultReader<Uint8Array>;
  #first?: Promise<Uint8Array | undefined>;

  constructor(stream: ReadableStream<Uint8Array>) {
    this.#reader = stream.getReader();
  }

  /**
   * Reports whether the body is empty. Waits up to `waitMs` for the first byte or the end of the body. If neither arrives, the body
   * counts as non-empty. Data that arrived while the event loop was blocked is still considered.
   */
  async isEmpty(waitMs: number): Promise<boolean> {
    this.#first = this.#next();
    this.#first.catch(() => {}); // read() reports it
    const waited = Promise.withResolvers<false>();
    let turns = TURNS_TO_READ;
    const next = () => turns-- > 0 ? timer = setTimeout(next, 0) : waited.resolve(false);
    let timer = setTimeout(next, waitMs);
    try {
      return await Promise.race([this.#first.then((chunk) => chunk === undefined), waited.promise]);
    } finally {
      clearTimeout(timer);
    }
  }

  /** Returns the next chunk; undefined at the end. Rejects if the client resets the stream or disconnects. */
  read(): Promise<Uint8Array | undefined> {
    const first = this.#first;
    this.#first = undefined;
    return first ?? this.#next();
  }

  /**
   * Reads and discards the body until it ends or `goesOn` returns false. `goesOn` receives the number of bytes discarded so far.
   */
  async discard(goesOn: (bytes: number) => boolean): Promise<void> {
    let bytes = 0;
    while (!this.ended && goesOn(bytes)) bytes += (await this.read())?.length ?? 0;
  }

  async #next(): Promise<Uint8Array | undefined> {
    try {
      for (;;) {
        const { done, value } = await this.#reader.read();
        if (done) this.ended = true;
        if (done || value.length > 0) return value;
      }
    } catch (error) {
      this.ended = true;
      throw error;
    }
  }
}
