import { canonicalJson } from "../../runtime/lib/json.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { MAX_PINNED_PEERS, PinnedPeers } from "./identity_pins.ts";
import { writeAtomically } from "../../runtime/lib/files.ts";

/** Name of the file with the pinned keys of peers, in the data directory. */
export const PINS_FILE = "peers.json";
/** Maximum size of the file with the pinned keys, bytes. */
export const MAX_PINS_BYTES = MAX_PINNED_PEERS * 256;

/**
 * Loads the pinned keys of peers. If the file is invalid, renames it, logs a warning and returns no keys, so that the agent can
 * start and pin all peers again. Throws an Error if the file cannot be accessed.
 */
export async function loadPins(dataDir: string, options: { log: Log }): Promise<PinnedPeers> {
  const path = `${dataDir}/${PINS_FILE}`;
  const pins = new PinnedPeers();
  let entries: unknown;
  try {
    const { size } = await Deno.lstat(path);
    if (size > MAX_PINS_BYTES) throw new SyntaxError(`it is larger than ${MAX_PINS_BYTES} bytes`);
    entries = JSON.parse(await Deno.readTextFile(path));
    if (!Array.isArray(entries)) throw new SyntaxError("it holds no list");
    const { unreadable } = pins.load(entries);
    if (unreadable > 0) options.log.warn("some pinned keys of peers cannot be read", { path, unreadable });
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return pins;
    if (!(error instanceof SyntaxError)) {
      throw new Error(`Cannot load the pinned keys "${path}": ${(error as Error).message}`, { cause: error });
    }
    await Deno.rename(path, `${path}.damaged`);
    options.log.warn("the pinned keys of peers are damaged and were set aside; all are pinned again", {
      path: `${path}.damaged`,
      error: error.message,
    });
  }
  return pins;
}

/** Writes the pinned keys of peers to their file atomically. Throws an Error with the file's path on failure. */
export async function savePins(dataDir: string, pins: PinnedPeers): Promise<void> {
  const path = `${dataDir}/${PINS_FILE}`;
  try {
    await writeAtomically(path, `${canonicalJson(pins.dump())}\n`);
  } catch (error) {
    throw new Error(`Cannot save the pinned keys "${path}": ${(error as Error).message}`, { cause: error });
  }
}
