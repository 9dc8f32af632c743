/**
 * Parses restic's progress from its status lines. `--json` is not used, because it also changes restic's
 * error messages, and `copy` ignores it.
 */

import type { CommandRequest } from "../../../runtime/lib/command.ts";
import type { OnProgress } from "../../../runtime/lib/progress.ts";

/** Environment with which restic prints its status once a second, also with `--quiet` and without a terminal. */
export const STATUS_ENV = { RESTIC_PROGRESS_FPS: "1" };

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
/** Matches a line such as `[0:01] 75.23%  2 files 31.598 MiB, total 3 files 42.000 MiB, 0 errors`. */
const STATUS = /^\[[\d:]+\] .*?files\S* (\d{1,4}(?:\.\d+)? \w+), total \d+ files\S* (\d{1,4}(?:\.\d+)? \w+)/;
/** Maximum number of characters that are examined in an output line. Longer lines are file paths. */
const MAX_LINE_LENGTH = 256;

/**
 * The options of `runCommand` that track the progress of a restic process. The process must run with
 * {@linkcode STATUS_ENV}.
 */
export type ResticWatch = Pick<CommandRequest, "onStdout" | "onWritten">;

/**
 * Tracks the progress of `restic backup`. Unchanged files count as done, and the total grows until restic has
 * seen all files.
 */
export function watchBackup(onProgress: OnProgress): ResticWatch {
  return watchLines((line) => {
    const [, done, total] = STATUS.exec(line) ?? [];
    if (done !== undefined) onProgress({ doneBytes: bytesOf(done), totalBytes: bytesOf(total) });
  });
}

/**
 * Tracks the progress of `restic restore`. Versions before 0.16 print no status, so the bytes that the
 * process has written are used instead.
 */
export function watchRestore(onProgress: OnProgress): ResticWatch {
  let hasStatus = false;
  return {
    ...watchBackup(({ doneBytes }) => {
      hasStatus = true;
      onProgress({ doneBytes });
    }),
    onWritten(doneBytes) {
      if (!hasStatus) onProgress({ doneBytes });
    },
  };
}

/**
 * Receives how many packs of a snapshot `restic copy` has read. `snapshot` is a prefix of the snapshot's id.
 * `total` is 0 until restic knows it.
 */
export type OnPacks = (packs: { snapshot: string; done: number; total: number }) => void;

/**
 * Tracks the progress of `restic copy`, which reports packs instead of bytes, and prints nothing with
 * `--quiet`.
 */
export function watchCopy(onPacks: OnPacks): ResticWatch {
  let snapshot = "";
  return watchLines((line) => {
    const next = /^snapshot (\w+) of /.exec(line)?.[1];
    if (next !== undefined) onPacks({ snapshot: snapshot = next, done: 0, total: 0 });
    const [, done, total] = /^\[.* (\d+) \/ (\d+) packs copied/.exec(line) ?? [];
    if (done !== undefined) onPacks({ snapshot, done: Number(done), total: Number(total) });
  });
}

function watchLines(onLine: (line: string) => void): ResticWatch {
  const decoder = new TextDecoder();
  let rest = "";
  return {
    onStdout(chunk) {
      const lines = (rest + decoder.decode(chunk)).split("\n").map((line) => line.slice(0, MAX_LINE_LENGTH));
      rest = lines.pop()!;
      for (const line of lines) onLine(line);
    },
  };
}

function bytesOf(size: string): number {
  const [amount, unit] = size.split(" ");
  return Number(amount) * 1_024 ** UNITS.indexOf(unit);
}
