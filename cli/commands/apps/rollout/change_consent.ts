import { type ChangeConsent, CONSENT_QUESTIONS } from "../../../../agent/apps/validation/consent.ts";
import { tagOf } from "../../../../runtime/lib/error_tags.ts";
import { CommandError, UsageError } from "../../../exit.ts";
import { isConfirmed } from "../../../input.ts";
import type { Io } from "../../../io.ts";

/**
 * Runs a change of an application, or the creation of a schedule. If the agent rejects it because it needs the user's consent, gets
 * that consent and repeats the change. Throws {@linkcode UsageError} if no flag gives the consent and there is no terminal.
 */
export async function withChangeConsent<T>(
  change: (consent: ChangeConsent) => Promise<T>,
  { action, options, io, isSchedule }: {
    action: string;
    options: { yes?: boolean; grant?: readonly string[] };
    io: Io;
    isSchedule?: boolean;
  },
): Promise<T> {
  const consent: ChangeConsent = {};
  for (;;) {
    try {
      return await change(consent);
    } catch (cause) {
      const question = CONSENT_QUESTIONS.find(({ tag, field }) => tag === tagOf(cause) && !consent[field]);
      if (!(cause instanceof CommandError) || question === undefined) throw cause;
      const isGiven = question.grant === undefined ? options.yes : options.grant?.includes(question.grant);
      if (!isGiven) {
        const message = options.yes ? `${cause.message}; --yes is not enough` : cause.message;
        if (!io.stdinIsTerminal) throw new UsageError(message, { cause });
        await io.err(`${message}.\n`);
        if (!await isConfirmed(isSchedule ? "Create the schedule?" : question.text, io)) {
          throw new CommandError(
            `${action}: ${isSchedule ? "nothing was created" : "the services were not changed"}`,
          );
        }
      }
      consent[question.field] = true;
    }
  }
}
