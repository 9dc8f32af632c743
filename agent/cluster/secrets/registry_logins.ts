import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { RegistryCredentialsSchema } from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { Credentials } from "../../../runtime/image/mod.ts";
import { parseRegistry } from "../../../runtime/image/reference.ts";
import type { Records } from "../records/records.ts";
import type { RecordKey } from "../records/core/kinds.ts";

const PREFIX = "registry/";

/** Maximum number of registries with stored credentials. Logins to further registries are rejected. */
export const MAX_REGISTRIES = 256;
/** Maximum length of a user name, and of a password or token. */
const [MAX_USER_LENGTH, MAX_PASSWORD_LENGTH] = [1_024, 16_384];

/** A registry with stored credentials, without the password. */
export interface RegistryLogin {
  /** Host of the registry, as in image references. */
  registry: string;
  username: string;
  /** Time of the last change, in milliseconds since the Unix epoch. */
  changedAtMs: number;
}

/** Credentials of image registries, in encrypted records that all members store, so that every node can pull private images. */
export class RegistryLogins {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove" | "open">;

  constructor(records: Pick<Records, "get" | "list" | "put" | "remove" | "open">) {
    this.#records = records;
  }

  /** Returns the registries with stored credentials, ordered by host. */
  list(): RegistryLogin[] {
    return this.#records.list(PREFIX).map((record) => {
      const { registry, username } = fromBinary(RegistryCredentialsSchema, this.#records.open(record));
      return { registry, username, changedAtMs: record.atMs };
    });
  }

  /** Returns the credentials for a registry; undefined if none are stored. */
  find(registry: string): Credentials | undefined {
    const record = this.#records.get(registryKey(registry));
    if (record === undefined) return undefined;
    const { username, password } = fromBinary(RegistryCredentialsSchema, this.#records.open(record));
    return { kind: "basic", username, password };
  }

  /**
   * Stores the credentials for a registry if `check` accepts them. Returns the registry's host. Throws `invalid` for invalid
   * credentials, `exhausted` at the limit of registries, and the errors of `check`.
   */
  async add(
    login: { registry: string; username: string; password: string },
    check: (registry: string, credentials: Credentials) => Promise<void>,
  ): Promise<string> {
    const { username, password } = login;
    const registry = parseRegistry(login.registry);
    const refuse = (code: "invalid" | "exhausted", reason: string) => {
      throw cannot(`log in to registry "${registry}"`, code, reason);
    };
    if (username === "" || username.length > MAX_USER_LENGTH || /[:\p{Cc}]/u.test(username)) {
      refuse("invalid", "the user name is empty, too long, or has a colon or control character");
    }
    if (password === "" || password.length > MAX_PASSWORD_LENGTH) {
      refuse("invalid", `the password is empty or longer than ${MAX_PASSWORD_LENGTH} characters`);
    }
    const isNew = this.#records.get(registryKey(registry)) === undefined;
    if (isNew && this.#records.list(PREFIX).length >= MAX_REGISTRIES) {
      refuse("exhausted", `the limit of ${MAX_REGISTRIES} registries with credentials is reached`);
    }
    await check(registry, { kind: "basic", username, password });
    const value = create(RegistryCredentialsSchema, { registry, username, password });
    await this.#records.put(registryKey(registry), toBinary(RegistryCredentialsSchema, value), {
      isSecret: true,
    });
    return registry;
  }

  /** Removes the credentials for a registry. Returns the registry's host. Throws `not-found` if none are stored. */
  async remove(text: string): Promise<string> {
    const registry = parseRegistry(text);
    if (this.#records.get(registryKey(registry)) === undefined) {
      throw cannot(`log out of registry "${registry}"`, "not-found", "the cluster has no credentials for it");
    }
    await this.#records.remove(registryKey(registry));
    return registry;
  }
}

/** Returns the key of the record with the credentials of a registry. */
export function registryKey(registry: string): RecordKey {
  // Brackets of IPv6 addresses are not allowed in keys.
  return `${PREFIX}${registry.toLowerCase().replace(/[[\]]/g, "@")}`;
}
