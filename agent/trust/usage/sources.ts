/** What the meter measures besides the proofs: the network counters of workloads, and the sizes of volumes. */

import type { AppFolders } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { volumeSize } from "../../../runtime/volumes/file_tools.ts";
import { ownerByName, setAsideFrom } from "../../../runtime/volumes/names.ts";
import { workloadOfVolume } from "../../../runtime/volumes/generated_names.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { specObject } from "../proof/recorder.ts";
import type { Meter } from "./meter.ts";
import { usageName } from "./proof_cursor.ts";

export interface UsageSources {
  manager: Pick<WorkloadManager, "list" | "find" | "volumes">;
  engine: Pick<ContainerEngine, "usage">;
  apps: { directories: { all(): ReadonlyMap<string, Pick<AppFolders, "claims">> } };
  log: Log;
}

/** Returns the name for which a workload's usage is counted; undefined if the workload is not on this node. */
export function nameOfWorkload({ manager }: UsageSources, id: string): string | undefined {
  const workload = manager.find(id);
  return workload && usageName(id, specObject(workload.spec));
}

/** Counts the traffic of the workloads that have their own network. */
export async function measureTraffic(meter: Meter, { manager, engine }: UsageSources): Promise<void> {
  const workloads = manager.list().filter(({ spec }) => spec.networkMode === undefined);
  const running = workloads.flatMap(({ id, phase, container }) =>
    phase === "running" && container !== undefined ? [{ id, pid: container.pid }] : []
  );
  const usage = await engine.usage(running);
  await meter.countTraffic(
    workloads.map(({ id, record }) => ({ id, startedAtMs: record.startedAtMs, traffic: usage.get(id) })),
  );
}

/** Counts the volumes whose primary is this node, whether or not a workload uses them. */
export async function measureVolumes(
  meter: Meter,
  sources: UsageSources & { signal: AbortSignal },
): Promise<void> {
  const { manager, apps, signal, log } = sources;
  const volumes = await manager.volumes();
  const declared = new Map<string, string>();
  for (const [application, { claims }] of volumes.length > 0 ? apps.directories.all() : []) {
    for (const id of claims?.declaredVolumeIds ?? []) declared.set(id, application);
  }
  await meter.countVolumes(volumes.map(({ id, name, path, workload }) => {
    const workloadId = workloadOfVolume(name);
    const owner = workloadId === undefined
      ? declared.get(id) ?? ownerByName(setAsideFrom(name) ?? name)
      : nameOfWorkload(sources, workloadId) ?? usageName(workloadId, { name: workload });
    const measure = async () => {
      try {
        return path === undefined ? undefined : await volumeSize(path, signal);
      } catch (error) {
        signal.throwIfAborted();
        log.warn("cannot measure the size of a volume", { name, error: reasonOf(error) });
      }
    };
    return { id, name: owner, measure };
  }));
}
