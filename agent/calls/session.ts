import type { ProcessSession, WindowSize } from "../../runtime/engine.ts";
import { untilAborted } from "../../runtime/lib/async.ts";
import { cannot } from "../../runtime/lib/errors.ts";

/** Message from the client of an exec or attach session. */
export type SessionRequest =
  | { case: "stdin"; value: Uint8Array }
  | { case: "stdinClosed"; value: boolean }
  | { case: "resize"; value: { columns: number; rows: number } }
  | { case: "signal"; value: number }
  | { case: "detach"; value: boolean }
  | { case: "start"; value: unknown }
  | { case: undefined; value?: undefined };

/** Returned by {@linkcode feed} if the client has detached from the session. */
const DETACHED = Symbol("detached");

const MAX_SIGNAL = 64;
const MAX_WINDOW = 10_000;

/**
 * Forwards the client's messages to a process. Yields the process's output, and returns its exit code, or undefined if the
 * client detached. An abort disposes of the session at once. In all cases, the caller must dispose of it too.
 */
export async function* bridge(
  session: ProcessSession,
  requests: AsyncIterable<SessionRequest>,
  signal: AbortSignal,
): AsyncGenerator<{ stream: "stdout" | "stderr"; data: Uint8Array }, number | undefined> {
  // Signal the end of the session with an AbortController instead of a promise. Each `Promise.race` against
  // such a promise would keep a chunk of output in memory until the session ends.
  const over = new AbortController();
  const end = (reason: unknown) => over.abort(reason);
  const leave = () => {
    end(signal.reason);
    // Dispose of the session as soon as the signal aborts. The `finally` block below is not enough: if the
    // client stops reading, this generator stays suspended at `yield` and never reaches it.
    session[Symbol.asyncDispose]().then(undefined, end);
  };
  signal.addEventListener("abort", leave, { once: true });
  const output = session.output[Symbol.asyncIterator]();
  feed(session, requests).then((result) => result === DETACHED && end(result), end);
  try {
    signal.throwIfAborted();
    for (;;) {
      const next = await untilAborted(output.next(), over.signal);
      if (next.done) break;
      yield next.value;
    }
    return await untilAborted(session.exitCode, over.signal);
  } catch (error) {
    if (error === DETACHED) return undefined;
    throw error;
  } finally {
    signal.removeEventListener("abort", leave);
  }
}

/** Validates the size of a terminal. */
export function windowSize(window: { columns: number; rows: number }): WindowSize {
  for (const [field, value] of Object.entries({ columns: window.columns, rows: window.rows })) {
    if (value < 1 || value > MAX_WINDOW) {
      throw cannot(`accept ${field} "${value}"`, "invalid", `it must be 1 to ${MAX_WINDOW}`);
    }
  }
  return { columns: window.columns, rows: window.rows };
}

/** Yields the `request` oneof of each remaining message. */
export async function* requestsOf<T>(iterator: AsyncIterator<{ request: T }>): AsyncGenerator<T> {
  for (let next = await iterator.next(); !next.done; next = await iterator.next()) yield next.value.request;
}

/**
 * Forwards a client's input, such as stdin data and terminal resizes, to a container's process in order.
 * Returns when the input ends or the client detaches.
 */
async function feed(
  session: ProcessSession,
  requests: AsyncIterable<SessionRequest>,
): Promise<typeof DETACHED | undefined> {
  for await (const request of requests) {
    switch (request.case) {
      case "stdin":
        await session.write(request.value);
        break;
      case "stdinClosed":
        if (request.value) await session.closeStdin();
        break;
      case "resize":
        await session.resize(windowSize(request.value));
        break;
      case "signal":
        if (request.value < 1 || request.value > MAX_SIGNAL) {
          throw cannot(`accept signal "${request.value}"`, "invalid", `it must be 1 to ${MAX_SIGNAL}`);
        }
        await session.kill(request.value);
        break;
      case "detach":
        if (request.value) return DETACHED;
        break;
      case "start":
        throw cannot("start the session again", "invalid", "it is already running");
      case undefined:
        throw cannot("accept the message", "invalid", "it is empty");
    }
  }
}
