import { sleep } from "../../runtime/lib/async.ts";
import type { Io } from "../io.ts";
import { formatLines } from "./mod.ts";

/** Interval between progress reports on a terminal and on other outputs, in milliseconds. */
export const [TERMINAL_MS, PIPE_MS] = [1_000, 10_000];
/** How long a step runs before a terminal shows its elapsed time, in milliseconds. */
const QUIET_MS = 3_000;

/**
 * Waits for a step whose duration grows with the data, and meanwhile shows a line such as "restoring shop (1m 5s)" on standard error.
 * The line also appears while the step has no bytes to report, as when it visits all files or syncs a disk. The step must not prompt.
 */
export async function withElapsedTime<T>(
  step: Promise<T>,
  { label, io }: { label: string; io: Pick<Io, "err" | "status" | "isQuiet"> },
): Promise<T> {
  if (io.isQuiet) return await step;
  const ended = new AbortController();
  const beganMs = performance.now();
  const report = async () => {
    await sleep(io.status ? QUIET_MS : PIPE_MS, ended.signal);
    for (;;) {
      const text = formatLines([`${label} (${elapsedText(performance.now() - beganMs)})`]);
      await (io.status ? io.status(text, "step") : io.err(text));
      await sleep(io.status ? TERMINAL_MS : PIPE_MS, ended.signal);
    }
  };
  // The loop always ends with an error. Neither the abort nor a failed write may change the step's result.
  const reporting = report().catch(() => {});
  try {
    return await step;
  } finally {
    ended.abort();
    await reporting;
    await io.status?.("", "step");
  }
}

function elapsedText(ms: number): string {
  const seconds = Math.round(ms / 1_000);
  return seconds < 60 ? `${seconds}s` : `${Math.floor(seconds / 60)}m ${seconds % 60}s`;
}
