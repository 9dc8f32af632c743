/** Kind of a {@linkcode RuntimeError}, which the API maps to a status code. */
export type RuntimeErrorCode =
  | "invalid" // invalid input of the caller
  | "not-found"
  | "already-exists"
  | "conflict" // a concurrent change has outdated what the caller assumed; it can decide anew
  | "exhausted" // a limit of the node is reached, or the disk is full
  | "precondition" // a missing requirement (shim, /dev/kvm, CNI plugin), or a state that forbids the operation
  | "denied" // forbidden by a policy for all callers
  | "unauthenticated" // the registry requires credentials, or rejected them
  | "unavailable" // containerd or a registry is unreachable; the call can be retried
  | "timeout"
  | "canceled"
  | "failed";

/** An operational error of the runtime. Its message reads `Cannot <action> "<x>": <reason>`. */
export class RuntimeError extends Error {
  override readonly name = "RuntimeError";
  constructor(readonly code: RuntimeErrorCode, message: string, options?: ErrorOptions) {
    super(message, options);
  }
}
