import type { ErrorTag, Tagged } from "./error_tags.ts";

/** Kind of a {@linkcode RuntimeError}, which the API maps to a status code. */
export type RuntimeErrorCode =
  | "invalid" // the caller's input is invalid
  | "not-found"
  | "already-exists"
  | "conflict" // a concurrent change invalidated the caller's assumptions; the caller can retry
  | "exhausted" // a limit of the node is reached, or the disk is full
  | "precondition" // a missing requirement (shim, /dev/kvm, CNI plugin), or a state that forbids the operation
  | "denied" // a policy forbids the operation, whoever requests it
  | "unauthenticated" // the registry requires credentials, or rejected them
  | "unavailable" // containerd or a registry is unreachable; the call can be retried
  | "timeout"
  | "canceled"
  | "failed";

/** What an error carries besides its code and its reason. */
export interface RuntimeErrorOptions extends ErrorOptions, Tagged {
  /** What has failed, such as `move workload "web"`. Without an action, the reason is the whole message. */
  readonly action?: string;
  /** Set if the reason itself names the failed action, as a message does that has arrived without its parts. */
  readonly isWhole?: boolean;
  /** The invalid field of a request, such as `health.retries`. */
  readonly field?: string;
  /** The value of that field, as the message quotes it. */
  readonly value?: string;
}

/**
 * An operational error. Create it with {@linkcode cannot}, or with only a reason if a caller adds the action
 * that has failed.
 */
export class RuntimeError extends Error implements RuntimeErrorOptions {
  override readonly name = "RuntimeError";
  declare readonly tag?: ErrorTag;
  declare readonly nodes?: readonly string[];
  declare readonly action?: string;
  declare readonly isWhole?: boolean;
  declare readonly field?: string;
  declare readonly value?: string;

  constructor(readonly code: RuntimeErrorCode, readonly reason: string, options: RuntimeErrorOptions = {}) {
    const { action, field, value, tag, nodes } = options;
    super(action === undefined ? reason : `Cannot ${action}: ${reason}`, options);
    if (action !== undefined) this.action = action;
    if (action !== undefined || options.isWhole) this.isWhole = true;
    if (field !== undefined) Object.assign(this, { field, value });
    if (tag !== undefined) this.tag = tag;
    if (nodes !== undefined) this.nodes = nodes;
  }
}

/** Returns the error `Cannot <action>: <reason>`. */
export function cannot(
  action: string,
  code: RuntimeErrorCode,
  reason: string,
  options?: RuntimeErrorOptions,
): RuntimeError {
  return new RuntimeError(code, reason, { ...options, action });
}

/** Returns an error that is caused by `error`, and has its action and message. A `suffix` continues the message. */
export function wrapError(
  error: unknown,
  code: RuntimeErrorCode,
  { suffix = "", ...options }: RuntimeErrorOptions & { suffix?: string } = {},
): RuntimeError {
  const { action, isWhole }: RuntimeErrorOptions = error instanceof RuntimeError ? error : {};
  return new RuntimeError(code, bareReason(error) + suffix, { action, isWhole, cause: error, ...options });
}

/** Returns the message of an error, or the text of another thrown value. */
export function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/**
 * Returns the reason of an error without the action that has failed. Returns the whole message if the error
 * has no parts, or if `action` is given and another action has failed.
 */
export function bareReason(error: unknown, action?: string): string {
  const isBare = error instanceof RuntimeError && (action === undefined || action === error.action);
  return isBare ? error.reason : reasonOf(error);
}

/** Returns a thrown value as an Error. */
export function asError(error: unknown): Error {
  return error instanceof Error ? error : new Error(String(error));
}

/** Explanation and remedy for the messages of errors that a full disk causes. */
export const DISK_FULL =
  "the node's disk is full; free space with `remove`, `image rm` or `volume remove`, which delete containers, images or the data of a volume";

/** Reports whether an error of a system call, a program or containerd says that a disk has no free blocks or inodes. */
export function isDiskFull(error: unknown): boolean {
  return /no space left on device|quota exceeded/i.test(reasonOf(error));
}

/** Returns the error for an `action`, such as `deploy`, that needs space on a full disk. */
export function diskFull(action: string): RuntimeError {
  return cannot(action, "exhausted", DISK_FULL);
}

/**
 * Reports whether a call got no response, because the peer is unreachable or too slow. The peer may
 * nevertheless have processed the call.
 */
export function isUnreachable(error: unknown): boolean {
  return error instanceof RuntimeError && (error.code === "unavailable" || error.code === "timeout");
}

/**
 * Reports whether the outcome of a failed call is unknown, as opposed to the call having been definitely
 * rejected.
 */
export function isUncertain(error: unknown): boolean {
  return !(error instanceof RuntimeError) || error.code === "canceled" || isUnreachable(error);
}
