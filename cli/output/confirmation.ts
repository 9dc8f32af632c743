import { actionError, CommandError, UsageError } from "../exit.ts";
import { isConfirmed } from "../input.ts";
import type { Io } from "../io.ts";
import { printable } from "./mod.ts";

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

/**
 * Prints `text` and asks for confirmation, even with `--yes`. A dry run only prints. Throws {@linkcode
 * CommandError} if the user declines, and {@linkcode UsageError} if there is no terminal.
 */
export async function confirmDespiteYes(
  text: string,
  { reason, advice, action, isDryRun, io }: {
    action: string;
    io: Io;
    reason: string;
    advice: string;
    isDryRun?: boolean;
  },
): Promise<void> {
  await io.err(text);
  if (isDryRun) return;
  if (!io.stdinIsTerminal) {
    throw new UsageError(printable(`${reason}; ${advice}`, Infinity), { subject: action });
  }
  if (!await isConfirmed(`Allow the items marked with ! (${reason})?`, io)) {
    throw actionError(action, "nothing was changed");
  }
}
