import { cannot } from "../../runtime/lib/errors.ts";

/** Wraps a stream to inspect its first message: calls `see` before that message is delivered. */
export function seeFirst<T>(messages: AsyncIterable<T>, see: (message: T) => void): AsyncIterable<T> {
  let isFirst = true;
  return seeEach(messages, (message) => {
    if (isFirst) see(message);
    isFirst = false;
  });
}

/** Wraps a stream to inspect its messages: calls `see` before each is delivered. */
export function seeEach<T>(messages: AsyncIterable<T>, see: (message: T) => void): AsyncIterable<T> {
  return {
    [Symbol.asyncIterator]() {
      const inner = messages[Symbol.asyncIterator]();
      return {
        async next() {
          const result = await inner.next();
          if (!result.done) see(result.value);
          return result;
        },
        return: (value) => inner.return?.(value) ?? Promise.resolve({ done: true, value }),
      };
    },
  };
}

/**
 * Returns the fields of a request. For a client-streaming call, `message` is the first message of the stream, which has the fields
 * in the `start` case of its `request` oneof.
 */
export function fieldsOf(message: unknown): Record<string, unknown> {
  const { request } = message as { request?: { case?: string; value?: unknown } };
  return (request?.case === "start" ? request.value : message) as Record<string, unknown>;
}

/**
 * Reassembles a stream whose first message was already read. Yields `first`, which may have been modified,
 * and then the rest.
 */
export async function* withFirst<T>(first: T, rest: AsyncIterator<T>): AsyncGenerator<T> {
  yield first;
  for (let next = await rest.next(); !next.done; next = await rest.next()) yield next.value;
}

/** Message of a client's stream that begins with the `start` case of its `request` oneof. */
interface StreamRequest {
  request: { case: string | undefined; value?: unknown };
}

/** The value of the `start` case of a stream's messages. */
type Start<R extends StreamRequest> = Extract<R["request"], { case: "start" }>["value"];

/**
 * Reads the first message of a stream. Returns it, the value of its `start` case, and the remaining messages.
 * Throws `invalid` about `action` if the stream begins with another message.
 */
export async function takeStart<R extends StreamRequest>(
  requests: AsyncIterable<R>,
  { action, reason = "the first message must be a start message" }: { action: string; reason?: string },
): Promise<{ first: R; start: Start<R>; rest: AsyncIterator<R> }> {
  const rest = requests[Symbol.asyncIterator]();
  const first = await rest.next();
  if (first.done || first.value.request.case !== "start") throw cannot(action, "invalid", reason);
  return { first: first.value, start: first.value.request.value as Start<R>, rest };
}
