import { RuntimeError, type RuntimeErrorOptions } from "../lib/errors.ts";

/** Exit code for a command that exists but cannot be run, as in shells and Docker. */
const EXIT_NOT_EXECUTABLE = 126;

/** Exit code for a missing command, as in shells and Docker. */
export const EXIT_NOT_FOUND = 127;

/** Error for a command that could not be started in a container. Clients exit with {@linkcode exitCode}. */
export class ExecStartError extends RuntimeError {
  constructor(reason: string, readonly exitCode: 126 | 127, options?: RuntimeErrorOptions) {
    super("precondition", reason, options);
  }
}

/**
 * Converts containerd's error to an {@linkcode ExecStartError} if the command itself could not be started. Returns all other errors
 * unchanged.
 */
export function execStartError(error: unknown, command: string, containerId: string): unknown {
  if (!(error instanceof RuntimeError) || error.code === "unavailable" || error.code === "canceled") {
    return error;
  }
  // Match only the text after the quoted command in runc's message, so that words in the command are not
  // mistaken for the reason.
  const ofCommand = /exec: "(?:[^"\\]|\\.)*": (.*)/s.exec(error.message)?.[1];
  const reason = ofCommand === undefined
    ? [NO_DIRECTORY, ...REASONS].find(({ pattern }) => pattern.test(error.message))
    : REASONS.find(({ pattern }) => pattern.test(ofCommand));
  if (!reason) return error;
  const action = `exec "${command}" in "${containerId}"`;
  return new ExecStartError(reason.text, reason.exitCode, { action, cause: error });
}

/**
 * Reports whether runc or crun failed to start a container because the container's command is missing or not
 * executable.
 */
export function isCommandError(error: unknown): boolean {
  return error instanceof RuntimeError &&
    /exec: "|executable file `|open executable|the path `.*` (exists but it is not executable|is not a regular file)/
      .test(error.message);
}

interface Reason {
  pattern: RegExp;
  text: string;
  exitCode: 126 | 127;
}

const NO_DIRECTORY: Reason = {
  pattern: /(chdir|mkdir|cwd).*(no such file|not a directory|permission denied)/si,
  text: "cannot enter the working directory",
  exitCode: EXIT_NOT_EXECUTABLE,
};

/** Patterns for the error messages of runc, crun and runsc; the first match counts. */
const REASONS: readonly Reason[] = [
  {
    pattern:
      /executable file .*not found|not found in \$PATH|error finding executable|no such file or directory/,
    text: "executable file not found",
    exitCode: EXIT_NOT_FOUND,
  },
  {
    pattern: /unmapped user/,
    text: "the user does not exist in its user namespace",
    exitCode: EXIT_NOT_EXECUTABLE,
  },
  {
    pattern:
      /permission denied|open executable: Operation not permitted|` (exists but it is not executable|is not a regular file)/i,
    text: "permission denied",
    exitCode: EXIT_NOT_EXECUTABLE,
  },
  { pattern: /is a directory/, text: "it is a directory", exitCode: EXIT_NOT_EXECUTABLE },
  { pattern: /exec format error/, text: "exec format error", exitCode: EXIT_NOT_EXECUTABLE },
];
