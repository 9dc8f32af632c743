import type { CreateOptions } from "../../runtime/engine.ts";
import type { PullProgress } from "../../runtime/image/mod.ts";

/** Progress event of an operation. The last event contains the result. */
export type ProgressEvent<T> =
  | { case: "pull"; value: PullProgress }
  | { case: "step"; value: string }
  | { case: "result"; value: T };

/**
 * Maximum number of queued `step` events; further ones are dropped. `pull` events need no limit, because the queue keeps only the
 * latest one for each blob.
 */
const MAX_STEPS = 64;

/**
 * Runs an operation and streams its progress, then its result. A slow reader receives only the latest progress of each blob, so
 * that the queue stays bounded.
 */
export async function* streamProgress<T>(
  work: (report: Required<Pick<CreateOptions, "onPull" | "onStep">>) => Promise<T>,
): AsyncGenerator<ProgressEvent<T>> {
  const pulls = new Map<string, PullProgress>();
  const steps: string[] = [];
  let wake = () => {};
  let isDone = false;
  const result = work({
    onPull(progress) {
      pulls.set(progress.digest, progress);
      wake();
    },
    onStep(step) {
      if (steps.length < MAX_STEPS) steps.push(step);
      wake();
    },
  }).finally(() => {
    isDone = true;
    wake();
  });
  // Prevents an unhandled rejection before the `await` below, which throws the error.
  result.catch(() => {});
  for (;;) {
    for (const [digest, value] of pulls) {
      pulls.delete(digest);
      yield { case: "pull", value };
    }
    while (steps.length > 0) yield { case: "step", value: steps.shift()! };
    if (pulls.size > 0 || steps.length > 0) continue;
    if (isDone) break;
    await new Promise<void>((resolve) => wake = resolve);
  }
  yield { case: "result", value: await result };
}
