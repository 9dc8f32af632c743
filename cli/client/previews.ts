import type { Preview } from "../../proto/gen/hypercore/v1/preview_pb.ts";
import type { Io } from "../io.ts";
import { formatLines } from "../output/mod.ts";

/** Prints the notes and warnings of a preview to standard error. */
export async function printPreview({ notes, warnings }: Preview, io: Io): Promise<void> {
  await io.err(formatLines([
    ...io.isQuiet ? [] : notes.map((text) => `note: ${text}`),
    ...warnings.map((text) => `warning: ${text}`),
  ]));
}
