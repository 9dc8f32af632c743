import type { ServiceImpl } from "@connectrpc/connect";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SecretService } from "../../proto/gen/hypercore/v1/secret_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { AppStore } from "../apps/app_store.ts";
import { hasEnded } from "../cluster/core/copies.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { Images } from "../images/images.ts";
import type { ScheduleRecords } from "../schedules/schedule_records.ts";
import type { RegistryLogins } from "./registry_logins.ts";
import { requestedSecrets } from "./requested_secrets.ts";
import type { SecretRecords } from "./secret_records.ts";

/** Maximum number of workloads, services and schedules that an error lists as users of a secret. */
const MAX_NAMED_USERS = 8;

/** Dependencies of {@linkcode secretService}. */
export interface SecretServiceParts {
  secrets: Pick<SecretRecords, "list" | "set" | "remove">;
  registryLogins: Pick<RegistryLogins, "list" | "add" | "remove">;
  images: Pick<Images, "checkLogin">;
  core: Pick<ClusterCore, "list">;
  schedules: Pick<ScheduleRecords, "list">;
  apps: Pick<AppStore, "names" | "record" | "rollout" | "revision">;
}

/** Returns the API service for secrets and registry credentials. No response contains a secret value or password. */
export function secretService(parts: SecretServiceParts): ServiceImpl<typeof SecretService> {
  const { secrets, registryLogins, images } = parts;
  return {
    async set({ name, value }) {
      await secrets.set(name, value);
      return {};
    },
    list() {
      const users = usersOf(parts);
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
      const users = usersOf(parts).get(name) ?? [];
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
        await images.checkLogin?.(host, credentials, signal);
      });
      return { registry };
    },
    logout: async ({ registry }) => ({ registry: await registryLogins.remove(registry) }),
  };
}

/** Returns the names of the workloads, services and schedules that use each secret. */
function usersOf({ core, schedules, apps }: SecretServiceParts): Map<string, string[]> {
  const users = new Map<string, Set<string>>();
  const add = (user: string, request: VmSpawnRequest | undefined) => {
    for (const secret of request === undefined ? [] : requestedSecrets(request)) {
      users.set(secret, (users.get(secret) ?? new Set()).add(user));
    }
  };
  for (const { workload } of core.list()) {
    const { id, sourceRequest } = workload;
    const { name, replica } = sourceRequest ?? {};
    if (!hasEnded(workload)) {
      add(replica === undefined ? name || id : `${replica.application}/${replica.service}`, sourceRequest);
    }
  }
  for (const { id, request } of schedules.list()) add(`schedule ${request.name || id}`, request);
  for (const application of apps.names) {
    // Services use their secrets even while none of their replicas runs.
    for (const revision of [apps.record(application)?.revision, apps.rollout(application)?.value.serving]) {
      for (const { service } of apps.revision(application, revision ?? "")?.services ?? []) {
        add(`${application}/${service!.name}`, service!.template);
      }
    }
  }
  return new Map([...users].map(([secret, names]) => [secret, [...names].sort()]));
}
