import type { LogLimits } from "../contract/logs.ts";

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
  /** Limits of a new log; by default those of the node. */
  logLimits?: LogLimits;
}
