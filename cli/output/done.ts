import type { Io } from "../io.ts";
import { formatLines } from "./mod.ts";

/**
 * Prints the sentence that says what a successful command has changed. It goes to standard error, because scripts read ids and
 * names from standard output. Prints nothing with `--json`, or if progress is turned off.
 */
export async function printDone(sentence: string, io: Io, { json }: { json?: boolean } = {}): Promise<void> {
  if (!json && !io.isQuiet) await io.err(formatLines([sentence]));
}
