/**
 * Secrets and registry credentials, which all members store as encrypted records.
 * This file has the service that sets and removes them; no response contains a value.
 * workload_secrets.ts opens them for the workloads of this node.
 */

import { fromBinary } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  ListSecretsRequestSchema,
  RegistryCredentialsSchema,
  RemoveSecretRequestSchema,
  SecretService,
  SetSecretRequestSchema,
} from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import type { Credentials } from "../../../runtime/image/auth.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { RecordStore } from "../records/records.ts";
import { changes, clientApi, OWN_DATA, READ } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { RegistryLogins } from "./registry_logins.ts";
import { SecretRecords, type StoredSecret } from "./secret_records.ts";
import { scopeOf } from "../../rpc/principal.ts";
import { rules, type Scope } from "../../rpc/scope.ts";

/** Maximum number of workloads, services and schedules that an error lists as users of a secret. */
const MAX_NAMED_USERS = 8;
/** Maximum number of secrets in a scope. At the limit, its tokens get `resource_exhausted` for a new name. */
export const MAX_SCOPE_SECRETS = 128;
/**
 * Maximum total size of a scope's secrets, in bytes, so that no tenant fills the cluster's quota. Beyond it,
 * its tokens get `resource_exhausted`, unless a value does not grow.
 */
export const MAX_SCOPE_SECRET_BYTES = 1 << 20;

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
      access: {
        set: { ...changes("operate", "name"), ...OWN_DATA, isOverridable: true, stores: "store the secret" },
        list: { ...READ, ...OWN_DATA, scope: "any" },
        remove: { ...changes("operate", "name"), ...OWN_DATA, isOverridable: true },
        login: {
          ...changes("operate", "registry", "username"),
          isOverridable: true,
          stores: "store the credentials",
        },
        logout: { ...changes("operate", "registry"), isOverridable: true },
      },
      fields: [
        rules(SetSecretRequestSchema, { name: ownSecret, value: "free" }),
        rules(ListSecretsRequestSchema, {}),
        rules(RemoveSecretRequestSchema, { name: ownSecret }),
      ],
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

function ownSecret({ name }: { name: string }, scope: Scope): void {
  scope.requireResource("secret", name);
}

/** Throws `exhausted` if a scope with the secrets `own` has no room for a value. */
function requireRoom(
  scope: Scope,
  { own, name, bytes }: { own: StoredSecret[]; name: string; bytes: number },
) {
  const action = `set secret "${name.slice(0, 64)}"`;
  const refusal = (problem: string) =>
    cannot(action, "exhausted", `the scope "${scope.name}" ${problem}; remove unused ones`);
  const replaced = own.find((each) => each.name === name);
  if (replaced === undefined && own.length >= MAX_SCOPE_SECRETS) {
    throw refusal(`has ${MAX_SCOPE_SECRETS} secrets already`);
  }
  const added = { size: replaced ? 0 : 1, bytes: bytes - (replaced?.bytes ?? 0) };
  const total = own.reduce((sum, each) => sum + each.bytes, added.bytes);
  if (added.bytes > 0 && total > MAX_SCOPE_SECRET_BYTES) {
    throw refusal(`would have ${total} bytes of secrets, and the limit is ${MAX_SCOPE_SECRET_BYTES}`);
  }
  scope.requireShare("secrets", { added, action });
}

/** Returns the API service for secrets and registry credentials. No response contains a secret value or password. */
function secretService(
  secrets: SecretRecords,
  { registryLogins, checkLogin, users: usersOf }: Omit<SecretsOptions, "records"> & {
    registryLogins: RegistryLogins;
  },
): ServiceImpl<typeof SecretService> {
  const listFor = (scope?: Scope) => secrets.list().filter(({ name }) => scope?.owns(name) ?? true);
  const visible = (users: string[], scope?: Scope) =>
    users.filter((user) => scope?.coversWorkload(user) ?? true);
  return {
    async set({ name, value }, context) {
      const scope = scopeOf(context);
      if (scope !== undefined) requireRoom(scope, { own: listFor(scope), name, bytes: value.length });
      await secrets.set(name, value);
      return {};
    },
    list(_request, context) {
      const scope = scopeOf(context);
      const users = usersOf();
      return {
        secrets: listFor(scope).map(({ name, changedAtMs }) => ({
          name,
          changedAtMs: BigInt(changedAtMs),
          usedBy: visible(users.get(name) ?? [], scope),
        })),
        registries: (scope === undefined ? registryLogins.list() : []).map((login) => ({
          ...login,
          changedAtMs: BigInt(login.changedAtMs),
        })),
      };
    },
    async remove({ name }, context) {
      const all = usersOf().get(name) ?? [];
      if (all.length > 0) {
        const users = visible(all, scopeOf(context));
        const more = users.length > MAX_NAMED_USERS ? ` and ${users.length - MAX_NAMED_USERS} more` : "";
        const reason = `it is used by ${
          users.slice(0, MAX_NAMED_USERS).join(", ") || "a workload outside this token's scope"
        }${more}`;
        throw cannot(`remove secret "${name}"`, "precondition", reason);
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
