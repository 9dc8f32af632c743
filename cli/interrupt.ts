import { CommandError, exitCode } from "./exit.ts";
import type { Io } from "./io.ts";

/** Listener for SIGINT and SIGTERM, active until disposed of. */
export interface Interrupt extends Disposable {
  /** Aborted by the first SIGINT or SIGTERM. */
  readonly signal: AbortSignal;
  /** Options for an API call that has no timeout, and is canceled by SIGINT or SIGTERM. */
  readonly callOptions: { signal: AbortSignal; timeoutMs: 0 };
  /**
   * Returns the error to throw for a failed action. After SIGINT or SIGTERM, its reason is "interrupted". In all other cases, the
   * callback `otherwise` creates the error.
   */
  error(action: string, otherwise: () => CommandError): CommandError;
}

/** Starts listening for SIGINT and SIGTERM. */
export function untilInterrupted(io: Io): Interrupt {
  const controller = new AbortController();
  const { signal } = controller;
  const stops = (["SIGINT", "SIGTERM"] as const).map((name) => io.onSignal(name, () => controller.abort()));
  return {
    signal,
    callOptions: { signal, timeoutMs: 0 },
    error: (action, otherwise) =>
      signal.aborted ? new CommandError(`${action}: interrupted`, exitCode.interrupted) : otherwise(),
    [Symbol.dispose]() {
      for (const stop of stops) stop();
    },
  };
}
