import { Code, ConnectError } from "@connectrpc/connect";
import type { Preview } from "../../proto/gen/hypercore/v1/preview_pb.ts";
import type { Io } from "../io.ts";
import { formatLines } from "../output/mod.ts";
import type { Api } from "./mod.ts";

/**
 * Asks the agent what an action would do. Returns undefined if the agent's version has no previews. Throws
 * `CommandError` if the agent would reject the action.
 */
export async function fetchPreview(
  ask: () => Promise<Preview>,
  { api, action }: { api: Api; action: string },
): Promise<Preview | undefined> {
  try {
    return await ask();
  } catch (error) {
    return ConnectError.from(error).code === Code.Unimplemented ? undefined : api.failure(action)(error);
  }
}

/** Prints the notes and warnings of a preview to standard error. */
export async function printPreview({ notes, warnings }: Preview, io: Io): Promise<void> {
  await io.err(formatLines([
    ...io.isQuiet ? [] : notes.map((text) => `note: ${text}`),
    ...warnings.map((text) => `warning: ${text}`),
  ]));
}
