import { type ErrorTag, tagOf } from "../../../../runtime/lib/error_tags.ts";
import { CommandError, UsageError } from "../../../exit.ts";
import { isConfirmed } from "../../../input.ts";
import type { Io } from "../../../io.ts";

/** The fields of a request with which a client accepts a risky image, a weaker route or a second writer. */
interface ChangeConsent {
  acceptsLaterData?: boolean;
  trustsLoadedImages?: boolean;
  acceptsWeakerRoutes?: boolean;
  allowsSharedWrites?: boolean;
}

const QUESTIONS: readonly { tag: ErrorTag; field: keyof ChangeConsent; text: string }[] = [
  { tag: "later-data", field: "acceptsLaterData", text: "Start the earlier image on the present data?" },
  { tag: "untrusted-image", field: "trustsLoadedImages", text: "Give these privileges to that image?" },
  { tag: "weaker-routes", field: "acceptsWeakerRoutes", text: "Weaken these protections?" },
  { tag: "shared-writes", field: "allowsSharedWrites", text: "Let the replicas write to the same data?" },
];

/**
 * Runs a change of an application. If the agent rejects it because it needs the user's consent, gets
 * that consent and repeats the change. Throws {@linkcode UsageError} if there is neither `--yes` nor a terminal.
 */
export async function withChangeConsent<T>(
  change: (consent: ChangeConsent) => Promise<T>,
  { action, options, io }: { action: string; options: { yes?: boolean }; io: Io },
): Promise<T> {
  const consent: ChangeConsent = {};
  for (;;) {
    try {
      return await change(consent);
    } catch (cause) {
      const question = QUESTIONS.find(({ tag, field }) => tag === tagOf(cause) && !consent[field]);
      if (!(cause instanceof CommandError) || question === undefined) throw cause;
      if (!options.yes) {
        if (!io.stdinIsTerminal) throw new UsageError(cause.message, { cause });
        await io.err(`${cause.message}.\n`);
        if (!await isConfirmed(question.text, io)) {
          throw new CommandError(`${action}: the services were not changed`);
        }
      }
      consent[question.field] = true;
    }
  }
}
