/** Finds everything that belongs to a token scope, and who outside the scope still uses it. */

import { fromBinary } from "@bufbuild/protobuf";
import type { InventoryVolume } from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { TokenRecordSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { ownerByName, ownerOfResource } from "../../../runtime/volumes/names.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { storedScopes } from "../../cluster/secrets/scope_records.ts";
import type { SecretRecords } from "../../cluster/secrets/secret_records.ts";
import { TOKEN_PREFIX } from "../../cluster/secrets/token_records.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isNeighbors } from "../../apps/inventory/namesakes.ts";
import { OtherUsers } from "../../apps/inventory/other_users.ts";
import type { Apps } from "../../apps/mod.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { scopeContains, scopeCovers, scopesOverlap } from "../../spec/scope_names.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import { buildsOf } from "./builds.ts";
import type { PoolRecords } from "../../scheduling/pools/pool_records.ts";

export interface ContentSources {
  apps: Pick<Apps, "store" | "inventory">;
  core: Pick<ClusterCore, "list">;
  records: Pick<RecordStore, "table" | "list" | "read">;
  registers: Pick<Registers, "records">;
  schedules: Pick<ScheduleRecords, "list">;
  pools: Pick<PoolRecords, "list">;
  secrets: Pick<SecretRecords, "list">;
  imageRecords: Pick<ImageRecords, "list">;
}

/** What a scope has. `otherUsers` lists only users outside the scope. */
export interface ScopeContents {
  /** The tokens whose scope has a name in common with the scope. Includes expired and quarantined tokens. */
  tokens: { name: string; key: string; scope: string }[];
  /** The scopes with rules that have no name outside the scope. */
  scopes: string[];
  /** The applications that are deployed or down, and the names after which volumes or secrets are named. */
  names: string[];
  /** The workloads that belong to no application, schedule or pool. */
  workloads: { id: string; name: string }[];
  schedules: { id: string; name: string }[];
  pools: { id: string; name: string }[];
  volumes: InventoryVolume[];
  secrets: { name: string; otherUsers: string[] }[];
  builds: { name: string; otherUsers: string[] }[];
  /** Reports whether the name of a volume or secret is in the scope. */
  owns(name: string): boolean;
  /** Returns who outside the scope uses a volume, which may exist only in offsite backups. */
  usersOf(volume: { id: string; name: string }): string[];
}

/** Lists the contents of a scope from this node's records. */
export function scopeContents(scope: string, sources: ContentSources): ScopeContents {
  const { apps: { store, inventory }, core } = sources;
  const covers = (name = "") => scopeCovers(scope, name);
  const tokens = tokensOf(sources.records).filter((each) => each.scope !== "");
  /** Returns the scopes of other tenants that include a name. */
  const otherScopes = (name: string) =>
    covers(name)
      ? []
      : [...new Set(tokens.map((each) => each.scope))].filter((each) => scopeCovers(each, name));
  const owns = (name: string) => covers(ownerOfResource(name)) && !isNeighbors(name, { scope, store });
  const secrets = sources.secrets.list().filter(({ name }) => owns(name));
  const owners = [...sources.registers.records.registers(), ...secrets].map(({ name }) =>
    ownerOfResource(name)
  );
  const names = [...new Set([...store.knownNames(), ...owners])].filter(covers).sort();
  const inventories = names.map((application) => inventory.of(application));
  const ofApplications = new Set(inventories.flatMap(({ schedules }) => schedules.map(({ id }) => id)));
  const allSchedules = sources.schedules.list();
  const schedules = allSchedules.map(({ id, request: { name } }) => ({ id, name })).filter(({ id, name }) =>
    covers(name) || ofApplications.has(id) && otherScopes(name).length === 0
  );
  const isSchedule = (id = "") => allSchedules.some((each) => each.id === id);
  const isOwnSchedule = (id = "") => schedules.some((each) => each.id === id);
  const pools = sources.pools.list().filter(({ name }) => covers(name));
  const [own, foreign] = partition(
    core.list(),
    ({ workload: { sourceRequest: request } }) =>
      isSchedule(request?.job?.scheduleId)
        ? isOwnSchedule(request!.job!.scheduleId)
        : covers(request && (owningApplication(request) ?? request.name)),
  );
  const workloads = new Map(
    own.flatMap(({ workload: { id, sourceRequest: request } }) =>
      owningApplication(request!) || isSchedule(request!.job?.scheduleId) ||
        pools.some(({ name }) => name === request?.job?.pool)
        ? []
        : [[id, { id, name: request!.name }] as const]
    ),
  );
  const foreignSchedules = allSchedules.filter(({ id }) => !isOwnSchedule(id));
  const others = new OtherUsers({
    store: {
      names: new Set([...store.names].filter((name) => !covers(name))),
      directories: { all: () => new Map([...store.directories.all()].filter(([name]) => !covers(name))) },
      releases: (name) => store.releases(name),
    },
    core: { list: () => foreign },
    schedules: foreignSchedules,
  });
  const unrecorded = inventories.at(0)?.unrecordedApplications.filter((name) => !covers(name))
    .map((name) =>
      `application "${name}" (possibly: version 0.4.0 took it down without recording what it uses)`
    ) ?? [];
  const usersOf = (volume: { id: string; name: string }) => [
    ...others.ofVolume(volume, { except: "", directories: [] }),
    ...otherScopes(ownerOfResource(volume.name)).map((each) => `the scope "${each}"`),
    ...unrecorded,
  ];
  const declared = new Set(
    inventories.flatMap(({ volumes }) => volumes.filter(({ isOwned }) => isOwned).map(({ id }) => id)),
  );
  // A volume with a name outside the scope is left to the others who use it.
  const volumes = inventory.volumesWhere((volume) =>
    owns(volume.name) || workloads.has(ownerByName(volume.name)) ||
    declared.has(volume.id) && others.ofVolume(volume, { except: "", directories: [] }).length === 0
  );
  const builds = buildsOf(scope, {
    ...sources,
    core: { list: () => foreign },
    schedules: { list: () => foreignSchedules },
  });
  return {
    tokens: tokens.filter((each) => scopesOverlap(each.scope, scope)),
    scopes: storedScopes(sources.records).map((each) => each.scope).filter((each) =>
      scopeContains(scope, each)
    ),
    names,
    workloads: [...workloads.values()],
    schedules,
    pools,
    volumes: volumes.map((volume) => ({ ...volume, otherUsers: usersOf(volume) })),
    secrets: secrets.map(({ name }) => ({
      name,
      otherUsers: [...others.ofSecret(name, { except: "" }), ...unrecorded],
    })),
    builds: builds.recorded.map(({ name, isUsed }) => ({
      name,
      otherUsers: isUsed ? ["a workload or schedule outside the scope"] : [],
    })),
    owns,
    usersOf,
  };
}

function partition<T>(items: readonly T[], isFirst: (item: T) => boolean): [T[], T[]] {
  return [items.filter(isFirst), items.filter((item) => !isFirst(item))];
}

function tokensOf(records: ContentSources["records"]): ScopeContents["tokens"] {
  return records.table.withPrefix(TOKEN_PREFIX).flatMap(({ key, value }) => {
    const token = value && fromBinary(TokenRecordSchema, value).token;
    return token === undefined ? [] : { key, name: token.name, scope: token.scope };
  });
}
