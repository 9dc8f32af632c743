import { RuntimeError } from "../lib/errors.ts";
import { findProgram } from "../lib/programs.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import type { LogLimits } from "./log_window.ts";

/**
 * Perl script that copies data from the file descriptors in its arguments to stdout, until all reach end of
 * file. Data that cannot be written, for example on a full disk, is dropped. To save memory, the script loads
 * no modules, since one such process runs per container.
 */
const COPY_STREAMS = `open $streams{$_}, "<&=", $_ for @ARGV;
while (%streams) {
  $ready = "";
  vec($ready, $_, 1) = 1 for keys %streams;
  select($ready, undef, undef, undef) > 0 or next;
  for (grep { vec($ready, $_, 1) } sort keys %streams) {
    if (sysread $streams{$_}, $data, 65536) { syswrite STDOUT, $data } else { delete $streams{$_} }
  }
}`;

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
 * Returns the configuration of a container's streams. The shim starts a process that writes the log, so logging does not depend on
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
  // Let containerd write the log file itself if that was requested, or if the container needs stdin and has
  // no terminal. With a logging program, containerd 1.6 would not connect such a container's stdin.
  if ((options.plainFile || options.stdin) && !options.tty) {
    const uri = `file://${paths.log.split("/").map(encodeURIComponent).join("/")}`;
    return { stdin, stdout: uri, stderr: uri, terminal: false };
  }
  // The shim converts the only parameter of this URI to two arguments: `-c` and the script.
  const uri = `binary:///bin/sh?-c=${encodeURIComponent(copyScript(paths.log, options.tty))}`;
  return { stdin, stdout: uri, stderr: options.tty ? "" : uri, terminal: options.tty };
}

/** Throws `precondition` if the program that writes the logs is missing. The shim starts it without the agent's PATH. */
export function requireLogWriter(): void {
  if (findProgram("perl", ["/usr/bin", "/usr/local/bin"]) !== undefined) return;
  throw new RuntimeError("precondition", "perl, which writes the containers' logs, is missing; install it");
}

/**
 * Returns a shell script that copies file descriptors 3 (stdout, or the terminal) and 4 (stderr) to the log
 * until end of file. The script closes descriptor 5 to signal readiness to the shim. It ignores the SIGTERM
 * that the shim sends when the container exits, because the last output may still be unread then.
 */
function copyScript(logPath: string, tty: boolean): string {
  const descriptors = tty ? "3" : "3 4";
  return `trap '' TERM; ${commandLine`exec perl -e ${COPY_STREAMS}`} ${descriptors} 5>&- ${commandLine`>>${logPath}`}`;
}
