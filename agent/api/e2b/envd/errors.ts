import { Code, ConnectError } from "@connectrpc/connect";
import { RuntimeError } from "../../../../runtime/lib/errors.ts";
import type { Log } from "../../../../runtime/lib/log.ts";
import { StepError } from "../../../../runtime/sandbox/reply.ts";
import { toConnectError } from "../../../rpc/errors.ts";
import { ACCESS_LOST } from "../../guard.ts";
import { HttpError } from "../../http/http_error.ts";

/** The SDKs look for the words "was not found". */
const GONE = "The running sandbox was not found";

/** Throws the error, as a 502 if it says that the sandbox is missing or paused. */
export function unlessGone(error: unknown): never {
  throw isGone(error) ? new HttpError(502, `${GONE}. ${error.message}`) : error;
}

/** Returns the error of a Connect call. `signal` has the call's deadline, and `ended` the loss of the client's access. */
export function connectErrorOf(
  error: unknown,
  { signal, ended, log }: { signal: AbortSignal; ended?: AbortSignal; log: Log },
): ConnectError {
  if (ended?.aborted) return new ConnectError(ACCESS_LOST, Code.Unauthenticated);
  if (signal.reason?.name === "TimeoutError") {
    return new ConnectError("Cannot finish the call: its time is up", Code.DeadlineExceeded);
  }
  if (isGone(error)) {
    return new ConnectError(
      `${GONE}, so the call ended before the stream completed. ${error.message}`,
      Code.Unavailable,
    );
  }
  return error instanceof HttpError
    ? new ConnectError(error.message, Code.InvalidArgument)
    : toConnectError(error, log);
}

function isGone(error: unknown): error is RuntimeError {
  if (!(error instanceof RuntimeError) || error instanceof StepError) return false;
  return error.code === "not-found" || error.code === "precondition";
}
