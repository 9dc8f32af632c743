import { Code, ConnectError, type Interceptor } from "@connectrpc/connect";
import { ExecStartFailureSchema } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { ExecStartError } from "../../runtime/io/exec_error.ts";
import {
  cannot,
  diskFull,
  isDiskFull,
  reasonOf,
  RuntimeError,
  type RuntimeErrorCode,
} from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { mapError } from "../../runtime/lib/streams.ts";
import { AGENT_ERROR_HEADER, errorHeaders, tagOf, WHOLE_MESSAGE } from "../../runtime/lib/error_tags.ts";
import { scopeOf } from "./principal.ts";
import { ErrorPartsSchema } from "../../proto/gen/hypercore/v1/error_pb.ts";

/**
 * Longest message that is sent with its parts. The parts more than triple the size of the trailers, which
 * gRPC clients limit.
 */
const MAX_DETAILED_LENGTH = 1_024;

const CODES: Readonly<Record<RuntimeErrorCode, Code>> = {
  invalid: Code.InvalidArgument,
  "not-found": Code.NotFound,
  "already-exists": Code.AlreadyExists,
  conflict: Code.Aborted,
  exhausted: Code.ResourceExhausted,
  precondition: Code.FailedPrecondition,
  denied: Code.PermissionDenied,
  // This error means that an image registry requires credentials. It does not map to `Unauthenticated`, which
  // would tell the API client that its own token was rejected.
  unauthenticated: Code.FailedPrecondition,
  unavailable: Code.Unavailable,
  timeout: Code.DeadlineExceeded,
  canceled: Code.Canceled,
  failed: Code.Unknown,
};

/** Converts an error to a `ConnectError` for the client. Unexpected errors are logged, and sent without details. */
export function toConnectError(error: unknown, log: Log): ConnectError {
  if (error instanceof ConnectError) {
    const form = error.cause instanceof RuntimeError && error.cause.isWhole ? "whole" : "foreign";
    if (!error.metadata.has(AGENT_ERROR_HEADER)) error.metadata.set(AGENT_ERROR_HEADER, form);
    return error;
  }
  if (error instanceof ExecStartError) {
    return new ConnectError(error.message, CODES[error.code], errorHeaders(error), [
      { desc: ExecStartFailureSchema, value: { exitCode: error.exitCode } },
    ]);
  }
  if (error instanceof RuntimeError) {
    const { message, action, reason, field, value } = error;
    const details = action === undefined || message.length > MAX_DETAILED_LENGTH
      ? []
      : [{ desc: ErrorPartsSchema, value: { action, reason, field, value } }];
    return new ConnectError(message, CODES[error.code], errorHeaders(error), details);
  }
  // Match by name, because Node's streams throw an AbortError that is not a DOMException.
  if (error instanceof Error && error.name === "AbortError") {
    return toConnectError(cannot("go on", "canceled", "canceled"), log);
  }
  if (error instanceof DOMException && error.name === "TimeoutError") {
    return toConnectError(cannot("go on", "timeout", "timed out"), log);
  }
  // These codes mean that the caller disconnected while it was still sending, or before the end of a streamed
  // response.
  const { code } = (error ?? {}) as { code?: unknown };
  if (code === "ERR_STREAM_PREMATURE_CLOSE" || code === "ERR_HTTP2_INVALID_STREAM") {
    return toConnectError(cannot("go on", "unavailable", "the connection was closed"), log);
  }
  if (isDiskFull(error)) return toConnectError(diskFull("store the change"), log);
  log.error("a call failed unexpectedly", { error: error instanceof Error ? error.stack : String(error) });
  const message = "Cannot handle the request: internal error, see the agent's log";
  return new ConnectError(message, Code.Internal, WHOLE_MESSAGE);
}

/**
 * Returns an interceptor that applies {@linkcode toConnectError} to the errors of all handlers, including streaming
 * ones.
 */
export function translateErrors(log: Log): Interceptor {
  return (next) => async (request) => {
    const translate = (error: unknown) => {
      const isTenant = scopeOf({ values: request.contextValues }) !== undefined;
      return toConnectError(isTenant ? withoutOffsiteTarget(error, log) : error, log);
    };
    try {
      const response = await next(request);
      if (!response.stream) return response;
      return {
        ...response,
        message: mapError(response.message, translate),
      };
    } catch (error) {
      throw translate(error);
    }
  };
}

/** Replaces an error of the offsite target, whose address only a client without a scope may learn, and logs it. */
function withoutOffsiteTarget(error: unknown, log: Log): unknown {
  if (tagOf(error) !== "offsite-target") return error;
  log.warn("cannot use the offsite target for a token with a scope", { reason: reasonOf(error) });
  const reason = "their storage has reported an error, which is in the agent's log; " +
    "repeat the command, or ask the cluster's administrator";
  return cannot("use the offsite backups", "unavailable", reason);
}

/**
 * Encodes an error message for the `grpc-message` trailer. Percent-encodes only `%` and characters outside printable
 * ASCII, because clients that decode with `decodeURI` leave the encoded forms of `/`, `:` and `,` unchanged.
 *
 * @example
 * ```ts
 * import { encodeGrpcMessage } from "./errors.ts";
 * console.assert(encodeGrpcMessage("Cannot accept id \"../é%\"") === "Cannot accept id \"../%C3%A9%25\"");
 * ```
 */
export function encodeGrpcMessage(text: string): string {
  return text.replace(/[^\x20-\x24\x26-\x7e]+/gu, (part) => {
    return [...new TextEncoder().encode(part)].map((byte) =>
      `%${byte.toString(16).toUpperCase().padStart(2, "0")}`
    )
      .join("");
  });
}
