import type { ExecOptions, ProcessSession } from "../engine.ts";
import { RuntimeError } from "../lib/errors.ts";
import { ExecStartError, EXIT_NOT_FOUND } from "../io/exec_error.ts";

/** Simulates a process for `exec` of a `MemoryEngine`. */
export type ExecHandler = (id: string, options: ExecOptions) => { output: string; exitCode: number };

const SUCCESS: ExecHandler = () => ({ output: "", exitCode: 0 });

/**
 * Returns a handler that simulates containers without a shell: `/bin/sh` does not exist, and `others` handles all other programs.
 * Health checks of such containers cannot share a shell, so each starts its own exec process.
 */
export function withoutShell(others: ExecHandler = SUCCESS): ExecHandler {
  return (id, options) => {
    if (options.args[0] !== "/bin/sh") return others(id, options);
    throw new ExecStartError("Cannot exec: executable file not found", EXIT_NOT_FOUND);
  };
}

/** Creates a session of a {@linkcode MemoryEngine} from predefined output and exit code. */
export function memorySession(options: {
  pid: number;
  tty: boolean;
  stdin: boolean;
  output: AsyncIterable<{ stream: "stdout" | "stderr"; data: Uint8Array }>;
  exitCode: Promise<number>;
  kill?: (signal: number) => void;
  detach?: () => void;
}): ProcessSession {
  const { pid, tty, output, exitCode } = options;
  return {
    pid,
    tty,
    output,
    exitCode,
    write: () =>
      options.stdin
        ? Promise.resolve()
        : Promise.reject(new RuntimeError("precondition", "Cannot write to the process: stdin is not open")),
    closeStdin: () => Promise.resolve(),
    resize: () => Promise.resolve(),
    kill(signal) {
      options.kill?.(signal);
      return Promise.resolve();
    },
    [Symbol.asyncDispose]() {
      options.detach?.();
      return Promise.resolve();
    },
  };
}

/** Creates the session of a process that has printed `output` and ended. */
export function memoryProcess(
  { output, exitCode }: { output: string; exitCode: number },
  { pid, tty = false, stdin = false }: Pick<ExecOptions, "tty" | "stdin"> & { pid: number },
): ProcessSession {
  const data = new TextEncoder().encode(output);
  return memorySession({
    pid,
    tty,
    stdin,
    output: (async function* () {
      yield await Promise.resolve({ stream: "stdout" as const, data });
    })(),
    exitCode: Promise.resolve(exitCode),
  });
}
