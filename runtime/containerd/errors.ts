import type { DescMethod } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { cannot, RuntimeError, type RuntimeErrorCode } from "../lib/errors.ts";

/** Description of a failed call to containerd, for the error message. */
export interface FailedCall {
  /** Verb phrase that completes "Cannot …" in the error message, such as `delete task "web"`; see {@linkcode describeCall}. */
  what: string;
  socket: string;
  /** The caller's signal, to distinguish a cancellation from a connection failure. */
  signal?: AbortSignal;
}

/** Returns a verb phrase that describes a call in error messages, such as `delete task "web"`. */
export function describeCall(method: DescMethod, input: unknown): string {
  const verb = method.name === "Version"
    ? "ask"
    : method.name.replace(/([a-z])([A-Z])/g, "$1 $2").toLowerCase();
  const noun = NOUNS[method.parent.typeName.split(".").at(-1)!] ?? method.parent.name;
  const subject = subjectOf(input);
  return `${verb} ${noun}${subject ? ` "${subject}"` : ""}`;
}

/** Converts an error of Connect, the gRPC library, into a {@linkcode RuntimeError}; returns a RuntimeError unchanged. */
export function runtimeErrorFromConnect(error: unknown, call: FailedCall): RuntimeError {
  if (error instanceof RuntimeError) return error;
  const failure = ConnectError.from(error);
  if (call.signal?.aborted) {
    return cannot(call.what, "canceled", "canceled", { cause: call.signal.reason ?? error });
  }
  if (isConnectionLoss(failure)) {
    const reason = `containerd at ${call.socket} does not respond (${failure.rawMessage})`;
    return cannot(call.what, "unavailable", reason, { cause: error });
  }
  if (failure.code === Code.DeadlineExceeded) {
    return cannot(call.what, "timeout", "containerd did not respond in time", { cause: error });
  }
  return cannot(call.what, codeOf(failure), failure.rawMessage, { cause: error });
}

/** Reports whether the error means that an object does not exist. */
export function isNotFound(error: unknown): boolean {
  return error instanceof RuntimeError && error.code === "not-found";
}

/** Returns the result of a call; undefined if it fails with `not-found`. */
export async function ignoreNotFound<T>(call: Promise<T>): Promise<T | undefined> {
  try {
    return await call;
  } catch (error) {
    if (!isNotFound(error)) throw error;
  }
}

/** Nouns for error messages about failed calls, by gRPC service. */
const NOUNS: Record<string, string> = {
  Containers: "container",
  Content: "content",
  Diff: "layer",
  Events: "to events",
  Images: "image",
  Introspection: "of containerd",
  Leases: "lease",
  Namespaces: "namespace",
  Snapshots: "snapshot",
  Tasks: "task",
  Version: "containerd for its version",
};

/** Request fields that can contain the name or id of the affected object, in order of preference. */
const SUBJECT_FIELDS = ["containerId", "id", "name", "key", "digest", "ref"];
/** Request fields with nested messages. They are searched if the request has none of the {@linkcode SUBJECT_FIELDS}. */
const NESTED_FIELDS = ["container", "image", "info", "diff", "namespace", "lease"];

function subjectOf(input: unknown): string | undefined {
  if (typeof input !== "object" || input === null) return undefined;
  const fields = input as Record<string, unknown>;
  for (const name of SUBJECT_FIELDS) {
    const value = fields[name];
    if (typeof value === "string" && value !== "") return value;
  }
  for (const name of NESTED_FIELDS) {
    const subject = subjectOf(fields[name]);
    if (subject) return subject;
  }
  return undefined;
}

const CODES: Partial<Record<Code, RuntimeErrorCode>> = {
  [Code.InvalidArgument]: "invalid",
  [Code.NotFound]: "not-found",
  [Code.AlreadyExists]: "already-exists",
  [Code.ResourceExhausted]: "exhausted",
  [Code.FailedPrecondition]: "precondition",
  [Code.Unimplemented]: "precondition",
  [Code.Unavailable]: "unavailable",
};

function codeOf(failure: ConnectError): RuntimeErrorCode {
  // containerd reports the kernel's ENOSPC as an unknown error.
  if (/no space left on device|disk quota exceeded/.test(failure.rawMessage)) return "exhausted";
  // The shim died during the call. containerd notices that shortly afterwards, so the caller can retry.
  if (/ttrpc: (closed|client shutting down)/.test(failure.rawMessage)) return "unavailable";
  return CODES[failure.code] ?? "failed";
}

/**
 * Reports whether a call failed because the connection was lost or could not be established. The error code alone does not show
 * this: Connect reports a missing socket (ENOENT) as Internal, and a reset stream as Canceled, Aborted or Internal. The function
 * therefore also checks the message and the cause. Errors that containerd sends have no cause.
 */
function isConnectionLoss(failure: ConnectError): boolean {
  if (failure.code === Code.Unavailable || failure.code === Code.Canceled) return true;
  if (/^http\/2 (stream|connection) closed/.test(failure.rawMessage)) return true;
  // containerd always sends a status, so a missing status means that the response was cut off.
  if (failure.rawMessage === "protocol error: missing status") return true;
  for (let cause = failure.cause; cause instanceof Error; cause = cause.cause) {
    const code = (cause as { code?: unknown }).code;
    if (typeof code === "string" && /^(E[A-Z]+|ERR_(HTTP2|STREAM|SOCKET)_[A-Z_]+)$/.test(code)) return true;
  }
  return false;
}
