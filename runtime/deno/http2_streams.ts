import type http2 from "node:http2";
import type { Http2ServerResponse, Http2Session } from "node:http2";
import "./http2.ts";

/**
 * Replaces the async iterator of an HTTP/2 stream, so that a slow consumer receives all data. In Deno 2.9, the built-in iterator
 * fails with a premature close if the stream ends and closes while its consumer is busy.
 *
 * Remove when the test of this file passes with the built-in iterator.
 */
export function readWhole<S extends http2.ClientHttp2Stream>(stream: S): S {
  stream[Symbol.asyncIterator] = () => chunksOf(stream);
  return stream;
}

function chunksOf(stream: http2.ClientHttp2Stream): NodeJS.AsyncIterator<unknown> {
  let [isEnded, isClosed] = [stream.readableEnded, stream.closed && stream.destroyed];
  let error: Error | undefined;
  let wake = () => {};
  stream.on("readable", () => wake());
  stream.once("end", () => {
    isEnded = true;
    wake();
  });
  stream.once("error", (reason: Error) => {
    error = reason;
    wake();
  });
  stream.once("close", () => {
    isClosed = true;
    wake();
  });
  const done = { value: undefined, done: true } as const;
  return {
    async next() {
      for (;;) {
        const chunk: unknown = isEnded ? null : stream.read();
        if (chunk !== null) return { value: chunk, done: false };
        if (error !== undefined) throw error;
        if (isEnded) return done;
        if (isClosed) {
          throw Object.assign(new Error("Premature close"), { code: "ERR_STREAM_PREMATURE_CLOSE" });
        }
        await new Promise<void>((resolve) => wake = resolve);
      }
    },
    return() {
      stream.destroy();
      return Promise.resolve(done);
    },
    [Symbol.asyncIterator]() {
      return this;
    },
    [Symbol.asyncDispose]: () => Promise.resolve(void stream.destroy()),
  };
}

/**
 * Makes an HTTP/2 client stream emit an error if it closes without a response. Deno 2.9 closes the streams of a lost connection as
 * if they had ended normally.
 *
 * Remove when such a stream emits an error, as in Node.
 */
export function failOnConnectionLoss(stream: http2.ClientHttp2Stream): http2.ClientHttp2Stream {
  let isAnswered = false;
  stream.once("response", () => isAnswered = true);
  stream.once("close", () => {
    if (isAnswered || stream.rstCode !== 0 || stream.errored) return;
    const code = "ERR_HTTP2_STREAM_CANCEL";
    stream.emit("error", Object.assign(new Error("the connection was closed"), { code }));
  });
  return stream;
}

/**
 * Makes an HTTP/2 client stream drop what is written after the server has closed it, without calling the write's callback. Such a
 * write would destroy the stream, and its error would take the place of the response's unread end.
 */
export function dropLateWrites(stream: http2.ClientHttp2Stream): http2.ClientHttp2Stream {
  const { write } = stream;
  stream.write = (...args: unknown[]) => !stream.writableEnded && Reflect.apply(write, stream, args);
  return stream;
}

/**
 * Adds backpressure to HTTP/2 responses: the sender waits while the connection's send buffer is full. Without this, Deno 2.9
 * buffers as much of a stream as the client's window permits, up to 2 GiB, even if the client does not read.
 *
 * Remove when Deno emits the `drain` event of an HTTP/2 response only after the connection's socket has drained.
 */
export class ConnectionCapacity {
  /**
   * Promises that resolve when a connection's socket has drained. The streams of a connection share one promise, so that the socket
   * has a single listener.
   */
  readonly #drained = new WeakMap<Http2Session, Promise<void>>();

  /** Resolves when the connection can accept another chunk, or has closed. */
  async wait({ stream }: Pick<Http2ServerResponse, "stream">): Promise<void> {
    const session = stream?.session;
    while (session !== undefined && !session.destroyed && session.socket.writableNeedDrain) {
      let drained = this.#drained.get(session);
      if (drained === undefined) this.#drained.set(session, drained = this.#next(session));
      await drained;
    }
  }

  async #next(session: Http2Session): Promise<void> {
    const { socket } = session;
    await new Promise<void>((resolve) => {
      // Listen for `close` on the session, because the socket is no longer accessible once the session has
      // closed.
      session.once("close", resolve);
      socket.once("drain", () => {
        session.off("close", resolve);
        resolve();
      });
    });
    this.#drained.delete(session);
  }
}
