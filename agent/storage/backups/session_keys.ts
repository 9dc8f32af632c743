/**
 * Saves restic the key derivation, which takes most of the CPU time and memory of a small backup.
 *
 * A repository's key file contains its master key, encrypted with a key that scrypt derives from the password.
 * restic tunes scrypt to about half a second, and repeats the derivation in each process. So the agent gets the
 * master key once, and shows later processes a *session key* instead: a key file with the same master key, a random
 * password and a cheap derivation. Session keys exist only in memory, so the stored keys are as strong as before.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createHash, randomBytes, scryptSync } from "node:crypto";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { MAX_SESSION_KEYS } from "./limits.ts";
import type { RepositoryFiles } from "./repository.ts";
import { encrypt } from "./restic_crypto.ts";

/** Parameters of scrypt. Nobody can guess a random password of 256 bits, so the derivation need not be slow. */
const SCRYPT = { N: 128, r: 1, p: 1 };
const PASSWORD_BYTES = 32;
/** The only length of a salt that restic accepts. */
const SALT_BYTES = 64;

/** The files of a repository, and the password for one of its keys. */
export interface RepositoryAccess {
  files: RepositoryFiles;
  password: string;
}

interface SessionKey {
  password: string;
  /** Name and content of the key file. */
  name: string;
  content: Buffer;
}

/** The session keys of the repositories that were used most recently. */
export class SessionKeys {
  /** The keys by {@linkcode fingerprintOf}, from the least to the most recently used. */
  readonly #keys = new Map<string, SessionKey>();

  /**
   * Returns access to a repository through its session key. Calls `readMasterKey`, which must return the output of
   * `restic cat masterkey`, if the password or the stored keys are new. So a session key never hides that a stored key
   * is damaged, or that the repository was created again.
   *
   * Returns `stored` itself if the stored keys are missing or cannot be read, so that restic retries or reports the error.
   */
  async open(
    stored: RepositoryAccess,
    { readMasterKey, signal }: { readMasterKey: () => Promise<string>; signal?: AbortSignal },
  ): Promise<RepositoryAccess> {
    const fingerprint = await fingerprintOf(stored, signal).catch(() => signal?.throwIfAborted());
    if (fingerprint === undefined) return stored;
    const key = this.#keys.get(fingerprint) ?? createSessionKey(await readMasterKey());
    this.#keys.delete(fingerprint);
    this.#keys.set(fingerprint, key);
    const [oldest] = this.#keys.keys();
    if (this.#keys.size > MAX_SESSION_KEYS) this.#keys.delete(oldest);
    return { files: withOnlyKey(stored.files, key), password: key.password };
  }
}

/** Returns a hash of the password and of the content of all key files. Returns undefined if there are no key files. */
async function fingerprintOf(
  { files, password }: RepositoryAccess,
  signal?: AbortSignal,
): Promise<string | undefined> {
  const keys = await Array.fromAsync(files.list("keys", signal));
  if (keys.length === 0) return undefined;
  const hash = createHash("sha256").update(password);
  for (const { type, name } of keys) {
    hash.update(`\0${name}`);
    for await (const chunk of files.read({ type, name }, { offset: 0 }, signal)) hash.update(chunk);
  }
  return hash.digest("hex");
}

function createSessionKey(masterKey: string): SessionKey {
  const password = randomBytes(PASSWORD_BYTES).toHex();
  const salt = randomBytes(SALT_BYTES);
  const derived = scryptSync(password, salt, 64, SCRYPT);
  const part = (from: number, end: number): string => derived.toString("base64", from, end);
  const data = encrypt(Buffer.from(masterKey), {
    encrypt: part(0, 32),
    mac: { k: part(32, 48), r: part(48, 64) },
  });
  const file = { kdf: "scrypt", ...SCRYPT, salt: salt.toBase64(), data: data.toBase64() };
  const content = Buffer.from(JSON.stringify(file));
  return { password, name: sha256Hex(content), content };
}

/** Returns a view of a repository in which the session key takes the place of the stored keys. */
function withOnlyKey(files: RepositoryFiles, { name, content }: SessionKey): RepositoryFiles {
  return {
    ...files,
    async *list(type, signal) {
      if (type === "keys") yield { type, name, size: content.length };
      else yield* files.list(type, signal);
    },
    async *read(file, range, signal) {
      if (file.type === "keys") yield content.subarray(range.offset).subarray(0, range.length);
      else yield* files.read(file, range, signal);
    },
  };
}
