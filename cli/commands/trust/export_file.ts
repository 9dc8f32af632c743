import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printDone } from "../../output/done.ts";

/** Writes an export to a new file. `what` names the content for the user. */
export async function writeExport(
  file: Uint8Array,
  { path, what }: { path: string; what: string },
  io: Io,
): Promise<void> {
  await Deno.writeFile(path, file, { createNew: true }).catch((error: Error) => {
    const reason = error instanceof Deno.errors.AlreadyExists ? "it exists already" : error.message;
    throw new CommandError(`Cannot write "${path}": ${reason}`, exitCode.failed, { cause: error });
  });
  await printDone(`Wrote ${what} to ${path}.`, io);
}
