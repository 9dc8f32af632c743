import type { ContainerEngine } from "../../runtime/engine.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

/** Interval between garbage collections, in milliseconds. */
export const GARBAGE_INTERVAL_MS = 600_000;

/**
 * Periodically removes orphaned resources, such as snapshots without a container, until `stop` or disposal. Only disposal waits for the
 * step in progress. Collections never overlap.
 */
export function collectPeriodically(
  engine: Pick<ContainerEngine, "collectGarbage">,
  log: Log,
): AsyncDisposable & { stop: () => void } {
  let running: Promise<void> | undefined;
  const closing = new AbortController();
  const collect = () => {
    running ??= engine.collectGarbage(closing.signal).then((report) => {
      if (Object.values(report).some((count) => count > 0)) log.info("garbage collected", { ...report });
    }).catch((error) => {
      log.warn("cannot clean up the leftovers of removed containers", { error: reasonOf(error) });
    }).finally(() => running = undefined);
  };
  collect();
  const timer = setInterval(collect, GARBAGE_INTERVAL_MS);
  const stop = () => {
    clearInterval(timer);
    closing.abort();
  };
  return {
    stop,
    async [Symbol.asyncDispose]() {
      stop();
      await running;
    },
  };
}
