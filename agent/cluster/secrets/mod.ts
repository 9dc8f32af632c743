/**
 * Secrets and registry credentials, which all members store as encrypted records.
 * This file has the service that sets and removes them; no response contains a value.
 * workload_secrets.ts opens them for the workloads of this node.
 */

import { fromBinary } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import { RegistryCredentialsSchema, SecretService } from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import type { Credentials } from "../../../runtime/image/auth.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { RecordStore } from "../records/records.ts";
import { changes, clientApi, READ } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { RegistryLogins } from "./registry_logins.ts";
import { SecretRecords } from "./secret_records.ts";

/** Maximum number of workloads, services and schedules that an error lists as users of a secret. */
const MAX_NAMED_USERS = 8;

export interface SecretsOptions {
  records: RecordStore;
  /** Throws unless a registry accepts the credentials. */
  checkLogin: (registry: string, credentials: Credentials, signal: AbortSignal) => Promise<void> | undefined;
  /** Returns the names of the workloads, services and schedules that use each secret. */
  users: () => Map<string, string[]>;
}

/** Opens the secrets and registry credentials of the cluster. */
export function openSecrets(
  { records, checkLogin, users }: SecretsOptions,
): Feature & { registryLogins: RegistryLogins } {
  const registryLogins = new RegistryLogins(records);
  return {
    registryLogins,
    clientApis: [clientApi(SecretService, {
      methods: secretService(new SecretRecords(records), { registryLogins, checkLogin, users }),
      // Tokens that are restricted to some applications may not call these methods, because they could see or
      // change the secrets of other workloads.
      access: {
        set: { ...changes("operate", "name"), isOverridable: true, stores: "store the secret" },
        list: READ,
        remove: { ...changes("operate", "name"), isOverridable: true },
        login: {
          ...changes("operate", "registry", "username"),
          isOverridable: true,
          stores: "store the credentials",
        },
        logout: { ...changes("operate", "registry"), isOverridable: true },
      },
    })],
    recordKinds: {
      secret: ({ name }) => ({ remedy: commandLine`hypercore secret set ${name}` }),
      registry({ value }) {
        const { registry, username } = fromBinary(RegistryCredentialsSchema, value);
        return {
          detail: `user ${username}`,
          remedy: `change the password there, and ${commandLine`hypercore login ${registry}`}`,
        };
      },
    },
  };
}

/** Returns the API service for secrets and registry credentials. No response contains a secret value or password. */
function secretService(
  secrets: SecretRecords,
  { registryLogins, checkLogin, users: usersOf }: Omit<SecretsOptions, "records"> & {
    registryLogins: RegistryLogins;
  },
): ServiceImpl<typeof SecretService> {
  return {
    async set({ name, value }) {
      await secrets.set(name, value);
      return {};
    },
    list() {
      const users = usersOf();
      return {
        secrets: secrets.list().map(({ name, changedAtMs }) => ({
          name,
          changedAtMs: BigInt(changedAtMs),
          usedBy: users.get(name) ?? [],
        })),
        registries: registryLogins.list().map((login) => ({
          ...login,
          changedAtMs: BigInt(login.changedAtMs),
        })),
      };
    },
    async remove({ name }) {
      const users = usersOf().get(name) ?? [];
      if (users.length > 0) {
        const more = users.length > MAX_NAMED_USERS ? ` and ${users.length - MAX_NAMED_USERS} more` : "";
        throw new RuntimeError(
          "precondition",
          `Cannot remove secret "${name}": it is used by ${
            users.slice(0, MAX_NAMED_USERS).join(", ")
          }${more}`,
        );
      }
      await secrets.remove(name);
      return {};
    },
    async login(login, { signal }) {
      const registry = await registryLogins.add(login, async (host, credentials) => {
        await checkLogin(host, credentials, signal);
      });
      return { registry };
    },
    logout: async ({ registry }) => ({ registry: await registryLogins.remove(registry) }),
  };
}
