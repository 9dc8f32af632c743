import { RuntimeError } from "../lib/errors.ts";
import { shellWord } from "../lib/text.ts";
import type { LogLimits } from "./log_window.ts";

/** Configuration of a container's streams for containerd's method `Tasks.Create`. */
export interface TaskStdio {
  /** Path of the FIFO for stdin; empty without stdin. */
  stdin: string;
  stdout: string;
  stderr: string;
  terminal: boolean;
}

export interface StdioOptions {
  tty: boolean;
  /** Whether the container has a stdin, to which `attach` can write. */
  stdin: boolean;
  /**
   * Whether the shim writes the log file itself, for shims that cannot start a logging program. A full disk then blocks the
   * container, because the shim permanently stops reading the output. Implied by `stdin`; ignored if the container has a terminal.
   */
  plainFile?: boolean;
  /** Limits of a new log; by default those of the node. */
  logLimits?: LogLimits;
}

/**
 * Returns the configuration of a container's streams. The shim starts a shell that writes the log, so logging does not depend on
 * the agent or containerd. If the disk is full, some output is lost, but the container is not blocked.
 *
 * Exception: if the container has no terminal and `stdin` or `plainFile` is set, the shim writes the log itself. In this case, a
 * full disk blocks the container, because the shim of containerd 1.6 stops reading its output.
 */
export function taskStdio(paths: { log: string; stdin: string }, options: StdioOptions): TaskStdio {
  if (!paths.log.startsWith("/")) {
    throw new RuntimeError("invalid", `Cannot log to "${paths.log}": the path is not absolute`);
  }
  const stdin = options.stdin ? paths.stdin : "";
  // If a container has a logging program but no terminal, containerd 1.6 does not connect its stdin.
  if ((options.plainFile || options.stdin) && !options.tty) {
    const uri = `file://${paths.log.split("/").map(encodeURIComponent).join("/")}`;
    return { stdin, stdout: uri, stderr: uri, terminal: false };
  }
  // The shim converts the only parameter of this URI to two arguments: `-c` and the script.
  const uri = `binary:///bin/sh?-c=${encodeURIComponent(copyScript(paths.log, options.tty))}`;
  return { stdin, stdout: uri, stderr: options.tty ? "" : uri, terminal: options.tty };
}

/**
 * Returns a shell script that copies file descriptors 3 (stdout, or the terminal) and 4 (stderr) to the log until end of file. The
 * script first closes descriptor 5 to signal readiness to the shim. This must precede any fork, because a child process would keep
 * the descriptor open.
 */
function copyScript(logPath: string, tty: boolean): string {
  const copy = "copy() { until cat; do sleep 0.2; done; }";
  const errorOutput = tty ? "" : "copy <&4 3<&- 4<&- & ";
  return `exec 5>&- >>${shellWord(logPath)}; ${copy}; ${errorOutput}copy <&3 3<&- 4<&-; wait`;
}
