/**
 * Exit codes of `hypercore`. `run`, `exec` and `attach` return the exit code of the workload's process, or
 * `clientError` if the command itself fails. `interrupted` is the usual code after SIGINT. The agent of a
 * removed or revoked node exits with `formerMember`, so that a service manager does not restart it.
 */
export const exitCode = {
  ok: 0,
  failed: 1,
  usage: 2,
  formerMember: 78,
  clientError: 125,
  interrupted: 130,
} as const;

/**
 * Exit codes of `hypercore check`, following the convention of monitoring plugins. `unknown` covers all
 * failures of the command itself.
 */
export const checkCode = { ok: 0, warning: 1, critical: 2, unknown: 3 } as const;

interface CommandErrorOptions extends ErrorOptions {
  /** What the message names before the reason: a flag, or a failed action such as `Cannot deploy "shop"`. */
  subject?: string;
}

/** Error that ends a command with one line on stderr and an exit code. */
export class CommandError extends Error {
  override readonly name: string = "CommandError";
  readonly subject?: string;

  constructor(
    readonly reason: string,
    readonly code: number = exitCode.failed,
    options?: CommandErrorOptions,
  ) {
    super(options?.subject === undefined ? reason : `${options.subject}: ${reason}`, options);
    this.subject = options?.subject;
  }
}

/** Error for invalid input, thrown before the command changes anything. The message names the flag and its value. */
export class UsageError extends CommandError {
  override readonly name = "UsageError";
  constructor(reason: string, options?: CommandErrorOptions) {
    super(reason, exitCode.usage, options);
  }
}

/** Returns the error `<action>: <reason>`, where `action` is like `Cannot deploy "shop"`. */
export function actionError(action: string, reason: string, options?: ErrorOptions): CommandError {
  return new CommandError(reason, exitCode.failed, { ...options, subject: action });
}

/** Receives the exit code of a command. Each command calls it once, at its end. */
export type Finish = (code: number) => void;
