import { Code, ConnectError, createContextKey, type Interceptor } from "@connectrpc/connect";
import { ACCESS_LOST } from "./guard.ts";

/** Context key of a signal that aborts when the client of a call has lost its access; see `OpenCalls`. */
export const ACCESS_ENDED = createContextKey<AbortSignal | undefined>(undefined, {
  description: "end of the client's access",
});

/** Returns the error with which a call ends when its client has lost its access. */
export function accessLost(): ConnectError {
  return new ConnectError(ACCESS_LOST, Code.Unauthenticated);
}

/**
 * Returns an interceptor that passes no message in either direction once the client has lost its access. A client can hold its
 * request back until then, and not every method heeds its signal.
 */
export function stopAtLostAccess(): Interceptor {
  return (next) => async (request) => {
    const ended = request.contextValues.get(ACCESS_ENDED);
    const check = () => {
      if (ended?.aborted) throw accessLost();
    };
    check();
    try {
      const response = await next(
        request.stream ? { ...request, message: checkedRequests(request.message, check) } : request,
      );
      return response.stream ? { ...response, message: checkedResponses(response.message, check) } : response;
    } catch (error) {
      check();
      throw error;
    }
  };
}

/** Not a generator, whose `return` would wait for a pending message. */
function checkedRequests<T>(messages: AsyncIterable<T>, check: () => void): AsyncIterable<T> {
  return {
    [Symbol.asyncIterator]() {
      const inner = messages[Symbol.asyncIterator]();
      return {
        next: () => inner.next().finally(check),
        return: (value) => inner.return?.(value) ?? Promise.resolve({ done: true, value }),
      };
    },
  };
}

async function* checkedResponses<T>(messages: AsyncIterable<T>, check: () => void): AsyncGenerator<T> {
  try {
    for await (const message of messages) {
      check();
      yield message;
    }
  } catch (error) {
    check();
    throw error;
  }
  // Streams of events end without an error when their signal aborts.
  check();
}
