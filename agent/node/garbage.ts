import type { ContainerEngine } from "../../runtime/engine.ts";
import { type Log, onFailure } from "../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../runtime/lib/repeat.ts";

/** Interval between garbage collections, in milliseconds. */
export const GARBAGE_INTERVAL_MS = 600_000;

/** Periodically removes orphaned resources, such as snapshots without a container. */
export function collectPeriodically(engine: Pick<ContainerEngine, "collectGarbage">, log: Log): Loop {
  const onError = onFailure(log).warn("cannot clean up the leftovers of removed containers");
  return repeat(async ({ signal }) => {
    const report = await engine.collectGarbage(signal);
    if (Object.values(report).some((count) => count > 0)) log.info("garbage collected", { ...report });
  }, { pauseMs: GARBAGE_INTERVAL_MS, startsNow: true, onError });
}
