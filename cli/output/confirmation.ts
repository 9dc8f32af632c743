import { CommandError, UsageError } from "../exit.ts";
import { isConfirmed } from "../input.ts";
import type { Io } from "../io.ts";

/**
 * Asks the user a question, and throws {@linkcode CommandError} unless the answer is yes. `action` begins the error's message.
 * Without a terminal, throws {@linkcode UsageError} with `remedy`, which names the flag that replaces the answer.
 */
export async function requireConfirmation(
  question: string,
  { action, io, remedy = "--yes confirms it" }: { action: string; io: Io; remedy?: string },
): Promise<void> {
  if (!io.stdinIsTerminal) throw new UsageError(`${action}: there is no terminal to ask; ${remedy}`);
  if (!await isConfirmed(question, io)) throw new CommandError(`${action}: nothing was changed`);
}
