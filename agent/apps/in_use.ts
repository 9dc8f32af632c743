import { isBuilt } from "../../runtime/image/reference.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { nextTurn } from "../../runtime/lib/async.ts";
import type { AppStore } from "./store/app_store.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { hasEnded } from "../cluster/core/instances.ts";
import { imageKey, type RequiredImages } from "../storage/images/image_garbage.ts";
import type { ScheduleRecords } from "../scheduling/cron/schedule_records.ts";
import { requestedSecrets } from "../cluster/secrets/requested_secrets.ts";
import { imagesOf } from "../spec/mounted_images.ts";
import type { PoolRecords } from "../scheduling/pools/pool_records.ts";
import { isPoolMember } from "../spec/pool_members.ts";

/**
 * Number of versions of a service's image that each node keeps, so that a rollback needs no download.
 * Versions whose rollout failed do not count.
 */
const KEPT_VERSIONS = 2;

/** The sources of everything that uses images and secrets: workloads, schedules and applications. */
interface Users {
  core: Pick<ClusterCore, "list">;
  schedules: Pick<ScheduleRecords, "list">;
  pools: Pick<PoolRecords, "list">;
  apps: AppStore;
}

/** Returns the images that workloads, schedules and applications of the cluster need. */
export async function requiredImages({ core, schedules, pools, apps }: Users): Promise<RequiredImages> {
  const templates = [...schedules.list(), ...pools.list()];
  const current = new Set(templates.flatMap(({ request }) => imagesOf(request).map(imageKey)));
  const history = new Set<string>();
  // Keep the images of all workloads in the cluster, not only of those on this node. If a workload's node
  // fails, this node may have the only remaining copy of the image.
  for (const { workload } of core.list()) {
    for (const { imageDigest } of workload.sourceRequest ? imagesOf(workload.sourceRequest) : []) {
      (hasEnded(workload) ? history : current).add(imageDigest);
    }
  }
  for (const application of apps.names) {
    // Yield to the event loop, because decoding the new revisions of many applications would block the
    // agent's other work.
    await nextTurn();
    const versions = new Map<string, Set<string>>();
    const failed = new Set(apps.rollout(application)?.value.failures.map(({ revision }) => revision));
    const images = apps.revisions.summaries(application).flatMap(({ key, images }) =>
      images.map((each) => ({ ...each, hasFailed: failed.has(key) }))
    );
    for (const { service, hasFailed, ...template } of images) {
      const image = imageKey(template);
      const latest = versions.getOrInsert(service, new Set());
      if (!hasFailed && latest.size < KEPT_VERSIONS) latest.add(image);
      history.add(image);
      if (isBuilt(template.imageRef)) history.add(imageKey({ ...template, imageDigest: "" }));
    }
    for (const image of [...versions.values()].flatMap((latest) => [...latest])) current.add(image);
  }
  return { current, history, unreadable: apps.revisions.unreadable() };
}

/** Returns the names of the workloads, services and schedules that use each secret. */
export function secretUsers({ core, schedules, pools, apps }: Users): Map<string, string[]> {
  const users = new Map<string, Set<string>>();
  const add = (user: string, request: VmSpawnRequest | undefined) => {
    for (const secret of request === undefined ? [] : requestedSecrets(request)) {
      users.set(secret, (users.get(secret) ?? new Set()).add(user));
    }
  };
  for (const { workload } of core.list()) {
    const { id, sourceRequest } = workload;
    const { name, replica } = sourceRequest ?? {};
    if (!hasEnded(workload) && (!isPoolMember(sourceRequest) || workload.status === "paused")) {
      add(replica === undefined ? name || id : `${replica.application}/${replica.service}`, sourceRequest);
    }
  }
  for (const { id, request } of schedules.list()) add(`schedule ${request.name || id}`, request);
  for (const { name, request } of pools.list()) add(`pool ${name}`, request);
  for (const application of apps.names) {
    // A service counts as using its secrets even while none of its replicas is running.
    for (const revision of [apps.record(application)?.revision, apps.rollout(application)?.value.serving]) {
      for (const { service } of apps.revisions.get(application, revision ?? "")?.services ?? []) {
        add(`${application}/${service.name}`, service.template);
      }
    }
  }
  return new Map([...users].map(([secret, names]) => [secret, [...names].sort()]));
}
