import { CommandError, UsageError } from "../../../exit.ts";
import { isConfirmed } from "../../../input.ts";
import type { Io } from "../../../io.ts";
import { formatLines, printable } from "../../../output/mod.ts";

/** A part of the one question that a deployment asks. */
export interface Paragraph {
  /** Whole lines. Those that need consent begin with `!`. */
  text: string;
  needsConsent: boolean;
  /** Sentences that hold for many items or projects. Each is printed once, after all paragraphs. */
  general?: readonly string[];
  /** Whether the consent holds for this deployment only. */
  isOnce?: boolean;
  /** Another way out than `--yes`, for the error without a terminal, such as "-p NAME selects the application". */
  alternative?: string;
}

/** Returns the lines of a plan. */
export function textOf(paragraphs: readonly Paragraph[]): string {
  const general = new Set(paragraphs.flatMap(({ general = [] }) => general));
  const markedFirst = [...general].sort((a, b) => Number(b.startsWith("!")) - Number(a.startsWith("!")));
  return paragraphs.map(({ text }) => text).join("") + formatLines(markedFirst);
}

/** Prints items, and asks despite `--yes`, unless it is a dry run. Throws {@linkcode CommandError} for a refusal, and {@linkcode UsageError} without a terminal. */
export async function insist(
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
  if (!io.stdinIsTerminal) throw new UsageError(printable(`${action}: ${reason}; ${advice}`, Infinity));
  if (!await isConfirmed(`Allow the items marked with ! (${reason})?`, io)) {
    throw new CommandError(`${action}: nothing was changed`);
  }
}
