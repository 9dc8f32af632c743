import { dirname } from "node:path";
import type { Log } from "../../runtime/lib/log.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { JsonFile } from "../../runtime/lib/json_file.ts";

/** Maximum size of a key ring file, in bytes. */
const MAX_BYTES = 1024 * 1024;

/**
 * Reads a key ring file in Serf's format. Returns the keys, the primary first; undefined if the file does not exist.
 * Throws an Error if the file is invalid.
 */
export function readKeyring(path: string): Promise<Uint8Array[] | undefined> {
  return new JsonFile(path, {
    title: "key ring",
    onDamage: "throw",
    maxBytes: MAX_BYTES,
    decode(stored: unknown) {
      if (!Array.isArray(stored) || !stored.every((key) => typeof key === "string")) {
        throw new Error("it is not an array of base64 keys");
      }
      return stored.map((key) => Uint8Array.fromBase64(key));
    },
  }).read();
}

/**
 * Writes a key ring file with mode 0600, and logs a failure. Synchronous, so that a crash cannot lose a key that other members
 * already use.
 */
export function writeKeyring(path: string, keys: readonly Uint8Array[], log: Log): void {
  try {
    const temporary = `${path}.new`;
    using file = Deno.openSync(temporary, { write: true, create: true, truncate: true, mode: 0o600 });
    const bytes = new TextEncoder().encode(JSON.stringify(keys.map((key) => key.toBase64()), null, 2));
    for (let at = 0; at < bytes.length;) at += file.writeSync(bytes.subarray(at));
    file.syncSync();

    Deno.renameSync(temporary, path);
    using directory = Deno.openSync(dirname(path));
    directory.syncSync();
  } catch (error) {
    log.error("cannot store the key ring", {
      path,
      reason: reasonOf(error),
    });
  }
}
