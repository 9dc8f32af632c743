import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Records } from "../records/records.ts";

const PREFIX = "secret/";
/** Valid names of secrets, as in Docker. */
const NAME = /^[A-Za-z0-9](?:[A-Za-z0-9_.-]{0,62}[A-Za-z0-9])?$/;

/** Maximum number of secrets in the cluster. */
export const MAX_SECRETS = 1_024;
/** Maximum size of a secret's value, bytes, as in Docker. */
export const MAX_SECRET_BYTES = 512_000;

/** Description of valid names of secrets, for error messages. */
export const SECRET_NAME_RULE =
  "a name has 1 to 64 letters, digits and _ . -, and a letter or digit at each end";

/** Reports whether a text can be the name of a secret. */
export function isSecretName(text: string): boolean {
  return NAME.test(text);
}

/** Returns the key of the record with a secret's value. */
export function secretKey(name: string): string {
  return `${PREFIX}${name}`;
}

/** Returns the name of the secret that is stored under a record key; undefined for the keys of other records. */
export function secretNameOf(key: string): string | undefined {
  return key.startsWith(PREFIX) ? key.slice(PREFIX.length) : undefined;
}

/** A secret without its value. */
export interface StoredSecret {
  name: string;
  /** Time of the last change, milliseconds since the epoch. */
  changedAtMs: number;
}

/** Secrets of workloads, in encrypted records that all members store. */
export class SecretRecords {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove">;

  constructor(records: Pick<Records, "get" | "list" | "put" | "remove">) {
    this.#records = records;
  }

  /** Returns all secrets, ordered by name. */
  list(): StoredSecret[] {
    return this.#records.list(PREFIX).map(({ key, atMs }) => ({
      name: key.slice(PREFIX.length),
      changedAtMs: atMs,
    }));
  }

  /**
   * Creates a secret or replaces its value. Throws `invalid` for an invalid name or value, and `exhausted` if a limit is reached.
   */
  async set(name: string, value: Uint8Array): Promise<void> {
    const refuse = (code: "invalid" | "exhausted", reason: string) => {
      throw new RuntimeError(code, `Cannot set secret "${printable(name)}": ${reason}`);
    };
    if (!isSecretName(name)) refuse("invalid", SECRET_NAME_RULE);
    if (value.length === 0) refuse("invalid", "its value is empty");
    if (value.length > MAX_SECRET_BYTES) {
      refuse("invalid", `its value has ${value.length} bytes, the limit is ${MAX_SECRET_BYTES}`);
    }
    const isNew = this.#records.get(secretKey(name)) === undefined;
    if (isNew && this.list().length >= MAX_SECRETS) {
      refuse("exhausted", `there are ${MAX_SECRETS} secrets, the limit`);
    }
    await this.#records.put(secretKey(name), value, { isSecret: true });
  }

  /** Removes a secret. Throws `not-found` if it does not exist. */
  async remove(name: string): Promise<void> {
    if (!isSecretName(name) || this.#records.get(secretKey(name)) === undefined) {
      throw new RuntimeError("not-found", `Cannot remove secret "${printable(name)}": there is none`);
    }
    await this.#records.remove(secretKey(name));
  }
}

function printable(text: string): string {
  return text.slice(0, 64).replace(/\p{Cc}/gu, "?");
}
