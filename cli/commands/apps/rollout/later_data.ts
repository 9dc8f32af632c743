import { tagOf } from "../../../../runtime/lib/error_tags.ts";
import { CommandError, UsageError } from "../../../exit.ts";
import { isConfirmed } from "../../../input.ts";
import type { Io } from "../../../io.ts";

/**
 * Runs a change of an application. If the agent rejects it because an earlier image would start on data that
 * a later image has run on, gets the user's consent and repeats the change with `acceptsLaterData`. Throws
 * {@linkcode UsageError} if there is neither `--yes` nor a terminal.
 */
export async function withLaterDataConsent<T>(
  change: (consent: { acceptsLaterData: boolean }) => Promise<T>,
  { action, options, io }: { action: string; options: { yes?: boolean }; io: Io },
): Promise<T> {
  try {
    return await change({ acceptsLaterData: false });
  } catch (cause) {
    if (!(cause instanceof CommandError) || tagOf(cause) !== "later-data") throw cause;
    if (!options.yes) {
      if (!io.stdinIsTerminal) throw new UsageError(cause.message, { cause });
      await io.err(`${cause.message}.\n`);
      if (!await isConfirmed("Start the earlier image on the present data?", io)) {
        throw new CommandError(`${action}: the services were not changed`);
      }
    }
    return await change({ acceptsLaterData: true });
  }
}
