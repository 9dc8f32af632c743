import { RuntimeError } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";

/** A step of an operation, with its rollback. */
export interface Step {
  name: string;
  run(signal: AbortSignal): Promise<void>;
  /** Rolls back {@linkcode run}, even if it was only partially completed. Idempotent. Not canceled by the caller's signal. */
  undo?(): Promise<void>;
}

/** Called before each step; an exception fails the step. For tests and progress messages. */
export type StepObserver = (step: string) => void | Promise<void>;

export interface StepOptions {
  signal: AbortSignal;
  log: Log;
  onStep?: StepObserver;
  /** Called with the error whenever a step cannot be rolled back. */
  onLeft?: (error: unknown) => void;
}

/**
 * Runs the steps in order. After a failure or an abort, rolls back all started steps in reverse order and throws the error. The
 * failed step is rolled back too, because it may be partially completed. However, a step that fails with `already-exists` is not
 * rolled back, because the existing object belongs to another operation. If a rollback fails, the error is logged and garbage
 * collection removes the leftovers.
 */
export async function runOrRollBack(steps: readonly Step[], options: StepOptions): Promise<void> {
  const begun: Step[] = [];
  try {
    for (const step of steps) {
      options.signal.throwIfAborted();
      begun.push(step);
      await options.onStep?.(step.name);
      await step.run(options.signal);
    }
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "already-exists") begun.pop();
    await rollBack(begun, options);
    throw error;
  }
}

/** Rolls back steps in reverse order. Logs failures instead of throwing them. */
async function rollBack(
  steps: readonly Step[],
  { log, onLeft }: Pick<StepOptions, "log" | "onLeft">,
): Promise<void> {
  for (const step of steps.toReversed()) {
    try {
      await step.undo?.();
    } catch (error) {
      log.error("cannot roll back a container operation; garbage collection will clean up", {
        step: step.name,
        error: String(error),
      });
      onLeft?.(error);
    }
  }
}
