import { tagOf } from "../../../runtime/lib/error_tags.ts";
import { CommandError } from "../../exit.ts";
import { isConfirmed } from "../../input.ts";
import type { Io } from "../../io.ts";

/**
 * Runs a command that scales services. If the agent rejects it because the data of a service would get a second
 * writer, asks the user, and runs it again with that consent. Returns the exit code.
 */
export async function askingForSharedWrites(
  run: (consent: { allowsSharedWrites: boolean }) => Promise<number>,
  { isConsented, io }: { isConsented: boolean; io: Io },
): Promise<number> {
  try {
    return await run({ allowsSharedWrites: isConsented });
  } catch (error) {
    const mayAsk = error instanceof CommandError && tagOf(error) === "shared-writes" && io.stdinIsTerminal;
    if (!mayAsk) throw error;
    await io.err(`${error.message}\n`);
    if (!await isConfirmed("Let the replicas write to the same data?", io)) {
      throw new CommandError("nothing was changed");
    }
  }
  return await run({ allowsSharedWrites: true });
}
