import { rm } from "node:fs/promises";
import { dirname } from "node:path";
import { X25519_BYTES } from "../codec/serf_push_pull.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { KeyMemory } from "../serf/key_queries.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

/** Maximum size of a key ring file, bytes. */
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
      throw new Error("it is no array of base64 keys");
    }
    return parsed.map((key) => Uint8Array.fromBase64(key));
  } catch (cause) {
    if (cause instanceof Deno.errors.NotFound) return undefined;
    const reason = reasonOf(cause);
    throw new Error(`Cannot read key ring "${path}": ${reason}`, { cause });
  }
}

/** Data that a node needs to rejoin the cluster after it missed a key rotation. Stored beside the key ring file. */
export interface KeyringExtras extends KeyMemory {
  /** Removed keys, the latest first. */
  retired: Uint8Array[];
}

/**
 * Reads the {@linkcode KeyringExtras} that are stored beside a key ring file. Returns undefined if their file does not exist.
 * Throws an Error if it is invalid.
 */
export async function readKeyringExtras(keyringFile: string): Promise<KeyringExtras | undefined> {
  const path = extrasPath(keyringFile);
  try {
    const { size } = await Deno.stat(path);
    if (size > MAX_BYTES) throw new Error(`it has ${size} bytes, the limit is ${MAX_BYTES}`);
    const parsed = JSON.parse(await Deno.readTextFile(path));
    const { version, secret, retired, doors: absentKeys } = parsed as Record<string, unknown>;
    const isTable = (value: unknown): value is Record<string, string> =>
      typeof value === "object" && value !== null &&
      Object.values(value).every((text) => typeof text === "string");
    if (
      !Number.isSafeInteger(version) || typeof secret !== "string" || !isTable(retired) ||
      !isTable(absentKeys)
    ) {
      throw new Error("it holds no version, secret, retired keys and doors");
    }
    const bytes = Uint8Array.fromBase64(secret);
    if (bytes.length !== X25519_BYTES) throw new Error("its secret has another length");
    return {
      version: version as number,
      secret: bytes,
      retired: Object.values(retired).map((key) => Uint8Array.fromBase64(key)),
      absentKeys: new Map(
        Object.entries(absentKeys).map(([name, key]) => [name, Uint8Array.fromBase64(key)]),
      ),
    };
  } catch (cause) {
    if (cause instanceof Deno.errors.NotFound) return undefined;
    const reason = reasonOf(cause);
    throw new Error(`Cannot read "${path}": ${reason}`, { cause });
  }
}

/**
 * Writes the key ring file and the {@linkcode KeyringExtras} beside it, with mode 0600. Synchronous, so that a crash cannot lose a
 * key that other members already use.
 */
export function writeKeyring(
  keyringFile: string,
  ring: { keys: readonly Uint8Array[]; extras: KeyringExtras },
  log: Log,
): void {
  const { version, secret, retired, absentKeys } = ring.extras;
  const extras = {
    version,
    secret: secret.toBase64(),
    retired: retired.map((key) => key.toBase64()),
    doors: Object.fromEntries(Array.from(absentKeys, ([name, key]) => [name, key.toBase64()])),
  };
  // The rejoin data is written first: a crash between the two writes must not lose a removed key.
  writeFile(extrasPath(keyringFile), extras, log);
  writeFile(keyringFile, ring.keys.map((key) => key.toBase64()), log);
}

/** Deletes the {@linkcode KeyringExtras} of a key ring file, if there are any. Nodes that have only old keys then cannot rejoin. */
export async function removeKeyringExtras(keyringFile: string): Promise<void> {
  await rm(extrasPath(keyringFile), { force: true });
}

function extrasPath(keyringFile: string): string {
  return `${keyringFile}.rejoin`;
}

function writeFile(path: string, value: unknown, log: Log): void {
  try {
    const temporary = `${path}.new`;
    const file = Deno.openSync(temporary, { write: true, create: true, truncate: true, mode: 0o600 });
    try {
      const bytes = new TextEncoder().encode(JSON.stringify(value, null, 2));
      for (let at = 0; at < bytes.length;) at += file.writeSync(bytes.subarray(at));
      file.syncSync();
    } finally {
      file.close();
    }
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
