/** What the meter measures besides the proofs: the traffic and files of workloads, and the sizes of volumes. */

import type { AppFolders } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { volumeSizes } from "../../../runtime/volumes/file_tools.ts";
import { ownerByName, setAsideFrom } from "../../../runtime/volumes/names.ts";
import { workloadOfVolume } from "../../../runtime/volumes/generated_names.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { isUnclaimed } from "../../workloads/unclaimed_members.ts";
import type { ListedVolume } from "../../workloads/volume_provider.ts";
import { specObject } from "../proof/recorder.ts";
import type { Meter } from "./meter.ts";
import { usageName } from "./proof_cursor.ts";

export interface UsageSources {
  manager: Pick<WorkloadManager, "list" | "find" | "volumes" | "watch">;
  engine: Pick<ContainerEngine, "traffic">;
  apps: { directories: { all(): ReadonlyMap<string, Pick<AppFolders, "claims">> } };
  log: Log;
}

/** Returns the name for which a workload's usage is counted; undefined if the workload is not on this node. */
export function nameOfWorkload({ manager }: Pick<UsageSources, "manager">, id: string): string | undefined {
  const workload = manager.find(id);
  return workload && usageName(id, specObject(workload.spec));
}

/** Counts the workloads' files outside volumes, and their traffic. */
export async function measureWorkloads(meter: Meter, { manager, engine }: UsageSources): Promise<void> {
  const used = manager.list().filter((workload) => !isUnclaimed(workload));
  await meter.countFiles(new Map(used.map(({ id, fileBytes }) => [id, fileBytes])));
  const links = await engine.traffic();
  await meter.countTraffic(links, new Set(manager.list().filter(isUnclaimed).map(({ id }) => id)));
}

/** Returns the names for which this node has a workload or a volume. */
export async function presentNames(sources: UsageSources): Promise<string[]> {
  const workloads = sources.manager.list().map(({ id, spec }) => usageName(id, specObject(spec)));
  return [...workloads, ...(await ownedVolumes(sources)).map(({ owner }) => owner)];
}

/** Returns the volumes whose primary is this node, each with the application or single workload that it belongs to. */
export async function ownedVolumes(
  sources: Pick<UsageSources, "manager" | "apps">,
): Promise<(ListedVolume & { owner: string })[]> {
  const { manager, apps } = sources;
  const volumes = await manager.volumes();
  const declared = new Map<string, string>();
  for (const [application, { claims }] of volumes.length > 0 ? apps.directories.all() : []) {
    for (const id of claims?.declaredVolumeIds ?? []) declared.set(id, application);
  }
  return volumes.map((volume) => {
    const { id, name, workload } = volume;
    const workloadId = workloadOfVolume(name);
    const owner = workloadId === undefined
      ? declared.get(id) ?? ownerByName(setAsideFrom(name) ?? name)
      : nameOfWorkload(sources, workloadId) ?? usageName(workloadId, { name: workload });
    return { ...volume, owner };
  });
}

/** Counts the volumes whose primary is this node, whether or not a workload uses them. */
export async function measureVolumes(
  meter: Meter,
  sources: UsageSources & { signal: AbortSignal },
): Promise<void> {
  const counted = (await ownedVolumes(sources)).map(({ id, owner, path }) => ({ id, name: owner, path }));
  await meter.countVolumes(counted, async (due) => {
    const sizes = await readableSizes(due.flatMap(({ path }) => path ?? []), sources);
    return due.map(({ path }) => path === undefined ? undefined : sizes.get(path));
  });
}

/** Returns the sizes of volumes by their paths. Leaves out the volumes that cannot be measured. */
export async function readableSizes(
  paths: readonly string[],
  { signal, log }: { signal: AbortSignal; log: Log },
): Promise<Map<string, number>> {
  try {
    return await volumeSizes(paths, signal);
  } catch (error) {
    signal.throwIfAborted();
    if (paths.length === 1) {
      log.warn("cannot measure the size of a volume", { path: paths[0], error: reasonOf(error) });
      return new Map();
    }
    const sizes: [string, number][] = [];
    for (const path of paths) sizes.push(...await readableSizes([path], { signal, log }));
    return new Map(sizes);
  }
}
