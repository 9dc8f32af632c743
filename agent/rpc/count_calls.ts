import { Code, ConnectError, type Interceptor } from "@connectrpc/connect";
import { callName } from "./access.ts";

/** Outcome of an RPC, for metrics. */
export interface CallOutcome {
  /** Service and method, such as `BlobService/Find`; `-` for a request that was refused before its method was known. */
  method: string;
  /** `ok`, or the Connect error code, such as `resource_exhausted`. */
  code: string;
}

/**
 * Returns an interceptor that reports the outcome of every call. A stream is reported when it ends or the client
 * disconnects.
 */
export function countCalls(count: (outcome: CallOutcome) => void): Interceptor {
  return (next) => async (request) => {
    const method = callName(request.method);
    const ended = (code: string) => count({ method, code });
    try {
      const response = await next(request);
      if (response.stream) return { ...response, message: watched(response.message, ended) };
      ended("ok");
      return response;
    } catch (error) {
      ended(codeName(ConnectError.from(error).code));
      throw error;
    }
  };
}

/** Returns the name of an error code in Connect's protocol, such as `resource_exhausted`. */
export function codeName(code: Code): string {
  return Code[code].replace(/(?!^)[A-Z]/g, "_$&").toLowerCase();
}

async function* watched<T>(messages: AsyncIterable<T>, ended: (code: string) => void): AsyncGenerator<T> {
  let code = codeName(Code.Canceled);
  try {
    yield* messages;
    code = "ok";
  } catch (error) {
    code = codeName(ConnectError.from(error).code);
    throw error;
  } finally {
    ended(code);
  }
}
