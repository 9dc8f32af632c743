import { dirname } from "node:path";
import type { Log } from "../../runtime/lib/log.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

/** Maximum size of a key ring file, in bytes. */
const MAX_BYTES = 1024 * 1024;

/**
 * Reads a key ring file in Serf's format. Returns the keys, the primary first; undefined if the file does not exist.
 * Throws an Error if the file is invalid.
 */
export async function readKeyring(path: string): Promise<Uint8Array[] | undefined> {
  try {
    const { size } = await Deno.stat(path);
    if (size > MAX_BYTES) throw new Error(`it has ${size} bytes, the limit is ${MAX_BYTES}`);
    const parsed: unknown = JSON.parse(await Deno.readTextFile(path));
    if (!Array.isArray(parsed) || !parsed.every((key) => typeof key === "string")) {
      throw new Error("it is not an array of base64 keys");
    }
    return parsed.map((key) => Uint8Array.fromBase64(key));
  } catch (cause) {
    if (cause instanceof Deno.errors.NotFound) return undefined;
    const reason = reasonOf(cause);
    throw new Error(`Cannot read key ring "${path}": ${reason}`, { cause });
  }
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
