/** Finds the builds that a purge deletes. */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { variantsOf } from "../../apps/volumes/app_volumes.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import { imagesOf } from "../../spec/mounted_images.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { repositoryIn } from "../../storage/images/built_images.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";

export interface BuildSources {
  apps: { store: Pick<AppStore, "names" | "releases"> };
  core: Pick<ClusterCore, "list">;
  schedules: Pick<ScheduleRecords, "list">;
  imageRecords: Pick<ImageRecords, "list">;
}

/** The builds of the applications in a scope. */
export interface Builds {
  /** The names that the cluster's records list. */
  recorded: { name: string; isUsed: boolean }[];
  /** The repositories of which others use a version. */
  used: string[];
}

/** Returns the builds of a scope, and which of them other applications, workloads or schedules use. */
export function buildsOf(
  scope: string,
  { apps: { store }, core, schedules, imageRecords }: BuildSources,
): Builds {
  const covers = (name = "") => scopeCovers(scope, name);
  const requests: VmSpawnRequest[] = [
    ...core.list().flatMap(({ workload }) => workload.sourceRequest ?? [])
      .filter((request) => !covers(owningApplication(request))),
    ...[...store.names].filter((name) => !covers(name)).flatMap((name) => store.releases(name))
      .flatMap(variantsOf).map(({ template }) => template),
    ...schedules.list().map(({ request }) => request),
  ];
  const used = new Set(
    requests.flatMap(imagesOf).flatMap(({ imageRef }) => repositoryIn(scope, imageRef) ?? []),
  );
  const recorded = imageRecords.list().flatMap(({ name }) => {
    const repository = repositoryIn(scope, name);
    return repository === undefined ? [] : { name, isUsed: used.has(repository) };
  });
  return { recorded, used: [...used] };
}
