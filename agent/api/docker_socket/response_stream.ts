import type { Context } from "hono";
import { AbortScope } from "../../../runtime/lib/async.ts";
import type { ContainerWatch } from "./events.ts";

/**
 * How long a stream whose source is over must be silent before it ends, in milliseconds. The last lines of a
 * container can arrive after the news of its exit.
 */
export const DRAIN_MS = 1_000;

export interface StreamOptions {
  /** The response's content type; JSON by default. */
  type?: string;
  /** Reports when `isGranted` and `isOver` must be asked again. */
  watch: Pick<ContainerWatch, "listen">;
  isGranted(): boolean;
  /** Whether the source produces nothing new. What it has produced is still sent. */
  isOver?(): boolean;
  read(signal: AbortSignal): AsyncIterable<Uint8Array>;
}

/**
 * Returns a response that calls `read` for the next chunk only when the client has received the previous
 * chunk. The response ends when the client disconnects or loses its grant, or when the source is over.
 */
export function streamResponse(c: Context, options: StreamOptions): Response {
  const body = c.req.method === "HEAD" ? null : ReadableStream.from(chunksOf(options, c.req.raw.signal));
  const { type = "application/json" } = options;
  return c.newResponse(body, 200, { "Content-Type": type, "Transfer-Encoding": "chunked" });
}

async function* chunksOf(
  { watch, isGranted, isOver, read }: StreamOptions,
  disconnected: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const unwanted = new AbortController();
  using scope = new AbortScope([disconnected, unwanted.signal]);
  /** When the client last took a chunk, in monotonic milliseconds. Infinity while a chunk waits for the client. */
  let takenMs = -Infinity;
  let timer: ReturnType<typeof setTimeout> | undefined;
  const endIfDrained = () => {
    if (performance.now() - takenMs >= DRAIN_MS) unwanted.abort();
    else timer = setTimeout(endIfDrained, DRAIN_MS);
  };
  using stack = new DisposableStack();
  stack.defer(() => clearTimeout(timer));
  stack.use(watch.listen(() => {
    if (!isGranted()) unwanted.abort();
    else if (isOver?.()) timer ??= setTimeout(endIfDrained, DRAIN_MS);
    else {
      clearTimeout(timer);
      timer = undefined;
    }
  }));
  // A client that has stopped reading never resumes this generator.
  scope.signal.addEventListener("abort", () => stack.dispose());
  try {
    for await (const chunk of read(scope.signal)) {
      takenMs = Infinity;
      yield chunk;
      takenMs = performance.now();
    }
  } catch (error) {
    if (!scope.signal.aborted) throw error;
  }
}
