import type { DescMethod } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { ExecStartFailureSchema } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { cannot, RuntimeError, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import { formOf } from "../../../runtime/lib/error_tags.ts";
import { ExecStartError } from "../../../runtime/io/exec_error.ts";
import { HandshakeError } from "./handshake/messages.ts";
import { ErrorPartsSchema } from "../../../proto/gen/hypercore/v1/error_pb.ts";

/** Context of a failed call, for its error message. */
export interface FailedCall {
  /** Name of the called node, for the error message. */
  node: string;
  method: DescMethod;
  /** The caller's signal, to distinguish a cancellation from a connection failure. */
  signal?: AbortSignal;
}

/** Creates the error for an unreachable node. */
export function unreachable(node: string, reason: string, options?: ErrorOptions): RuntimeError {
  return cannot(`reach node "${node}"`, "unavailable", reason, { ...options, nodes: [node] });
}

/**
 * Converts an error of a call to another node into the error that a local call would have thrown. A
 * connection failure becomes `unavailable` with `Cannot reach node "x": reason`.
 */
export function errorOfCall(error: unknown, { node, method, signal }: FailedCall): RuntimeError {
  if (error instanceof RuntimeError) return error;
  const failure = ConnectError.from(error);
  for (let cause: unknown = failure; cause instanceof Error; cause = cause.cause) {
    if (cause instanceof RuntimeError) return cause;
  }
  const verb = ACTIONS[`${method.parent.name}.${method.name}`] ??
    method.name.replace(/([a-z])([A-Z])/g, "$1 $2").toLowerCase();
  if (signal?.aborted) {
    const cause = signal.reason ?? error;
    return cannot(`${verb} on node "${node}"`, "canceled", "canceled", { cause });
  }
  const form = formOf(failure);
  // Whether the other node's agent produced this error, as opposed to the connection.
  const isTheirs = form !== "foreign";
  if (isConnectionLoss(failure) || failure.code === Code.Unavailable && !isTheirs) {
    return unreachable(node, connectionReason(failure), { cause: error });
  }
  if (failure.code === Code.DeadlineExceeded && !isTheirs) {
    const reason = "it did not respond in time";
    return cannot(`${verb} on node "${node}"`, "timeout", reason, { cause: error, nodes: [node] });
  }
  const [parts] = failure.findDetails(ErrorPartsSchema);
  const { reason = failure.rawMessage, field, value } = parts ?? {};
  const action = form === "whole" ? parts?.action : `${verb} on node "${node}"`;
  const options = { action, field, value, isWhole: true, cause: error };
  const [start] = failure.findDetails(ExecStartFailureSchema);
  if (start?.exitCode === 126 || start?.exitCode === 127) {
    return new ExecStartError(reason, start.exitCode, options);
  }
  return new RuntimeError(CODES[failure.code] ?? "failed", reason, { ...options, nodes: [node] });
}

/** Returns the reason of a connection failure for error messages, such as "connection refused". */
export function connectionReason(error: unknown): string {
  if (error instanceof HandshakeError) return error.message;
  if (!(error instanceof Error)) return String(error);
  for (let cause: unknown = error; cause instanceof Error; cause = cause.cause) {
    const reason = REASONS[(cause as { code?: unknown }).code as string];
    if (reason !== undefined) return reason;
  }
  if (error instanceof ConnectError) {
    if (error.rawMessage === "HTTP 503") return "it is shutting down";
    if (isCutOff(error)) return "the connection was closed";
    return error.code === Code.Canceled ? "it aborted the call" : error.rawMessage;
  }
  return error.message;
}

/**
 * The action to put after "Cannot" in an error message, for RPC methods whose names do not describe the
 * action well.
 */
const ACTIONS: Readonly<Record<string, string>> = {
  "BackupService.Create": "back up the volume",
  "BackupService.RemoveAll": "delete the backups",
  "CopyService.Checksums": "compare the copy",
  "CopyService.Create": "create a copy",
  "CopyService.Inspect": "inspect the copy",
  "CopyService.Track": "track the writes to the copy",
  "CopyService.ListData": "list the data of the copy",
  "CopyService.Open": "open the copy",
  "CopyService.Prepare": "synchronize the volumes",
  "CopyService.Probe": "check the space for a copy",
  "CopyService.Release": "unmount the volumes",
  "JointService.Recreate": "restore the deleted volume",
  "JointService.TakePart": "back up or restore volumes",
  "LossPeerService.FitDefaults": "adapt the minimums of volumes",
  "MirrorService.Set": "change the volume",
  "RepositoryService.Mirror": "store a copy of the backups",
  "SingleFileService.Get": "read the file",
  "SingleFileService.Put": "write the file",
  "TransferService.Accept": "complete the move",
  "TransferService.Describe": "list the volumes to move",
  "TransferService.Give": "complete the move",
  "TransferService.Hold": "stop the workload for its move",
  "TransferService.Renew": "keep the workload stopped for its move",
  "WorkloadService.ExecSync": "run the command",
};

const REASONS: Readonly<Record<string, string>> = {
  ECONNREFUSED: "connection refused",
  ECONNRESET: "the connection was reset",
  EPIPE: "the connection was closed",
  EHOSTUNREACH: "no route to host",
  ENETUNREACH: "network unreachable",
  ETIMEDOUT: "connection timed out",
  ERR_HTTP2_SESSION_ERROR: "the connection broke",
  ERR_HTTP2_STREAM_CANCEL: "the connection was closed",
  ERR_HTTP2_GOAWAY_SESSION: "it is shutting down",
  ERR_HTTP2_INVALID_SESSION: "the connection was closed",
  ERR_STREAM_PREMATURE_CLOSE: "the connection was closed",
};

const CODES: Partial<Record<Code, RuntimeErrorCode>> = {
  [Code.InvalidArgument]: "invalid",
  [Code.NotFound]: "not-found",
  [Code.AlreadyExists]: "already-exists",
  [Code.Aborted]: "conflict",
  [Code.ResourceExhausted]: "exhausted",
  [Code.FailedPrecondition]: "precondition",
  [Code.PermissionDenied]: "denied",
  [Code.Unauthenticated]: "unauthenticated",
  [Code.Unavailable]: "unavailable",
  [Code.DeadlineExceeded]: "timeout",
  // The other node does not implement the method.
  [Code.Unimplemented]: "precondition",
};

/**
 * Reports whether a response was truncated because the connection was lost. Deno has no error code for this, so it is inferred from
 * the error message.
 */
function isCutOff({ code, rawMessage }: ConnectError): boolean {
  return /^protocol error: (missing status|incomplete envelope|promised \d+ bytes)/.test(rawMessage) ||
    code === Code.Unknown && rawMessage.startsWith("protocol error: missing output message");
}

/**
 * Reports whether a call failed because the connection was lost. This includes `Canceled`: local cancellations are handled before
 * this function is called, so the peer must have ended the call.
 */
function isConnectionLoss(failure: ConnectError): boolean {
  if (failure.code === Code.Canceled || isCutOff(failure)) return true;
  if (/^http\/2 (stream|connection) closed/i.test(failure.rawMessage)) return true;
  for (let cause: unknown = failure.cause; cause instanceof Error; cause = cause.cause) {
    const { code } = cause as { code?: unknown };
    if (cause instanceof HandshakeError) return true;
    if (typeof code === "string" && /^(E[A-Z]+|ERR_(HTTP2|STREAM|SOCKET)_[A-Z_]+)$/.test(code)) return true;
  }
  return false;
}
