import type { RamFile } from "../../runtime/engine.ts";

/** The secrets and file contents that a workload uses. */
export interface SecretSources {
  files: readonly FileSource[];
  /** Environment variables that contain secrets: maps the name of each variable to the name of its secret. */
  secretEnv: Readonly<Record<string, string>>;
}

/** Read-only file or directory in a workload, with content from a record. */
export interface FileSource extends Omit<RamFile, "data"> {
  /** Key of the record: `secret/NAME` or `content/APP/NAME`. */
  record: string;
}

/** Prefix of the keys of the records that hold secrets. */
export const SECRET_PREFIX = "secret/";

/** Valid names of secrets, as in Docker. */
const NAME = /^[A-Za-z0-9](?:[A-Za-z0-9_.-]{0,62}[A-Za-z0-9])?$/;

/** Description of valid names of secrets, for error messages. */
export const SECRET_NAME_RULE =
  "a name has 1 to 64 letters, digits and _ . -, and a letter or digit at each end";

/** Reports whether a text can be the name of a secret. */
export function isSecretName(text: string): boolean {
  return NAME.test(text);
}

/** Returns the key of the record with a secret's value. */
export function secretKey(name: string): `${typeof SECRET_PREFIX}${string}` {
  return `${SECRET_PREFIX}${name}`;
}

/** Returns the name of the secret that is stored under a record key; undefined for the keys of other records. */
export function secretNameOf(key: string): string | undefined {
  return key.startsWith(SECRET_PREFIX) ? key.slice(SECRET_PREFIX.length) : undefined;
}
