import { cannot } from "../../runtime/lib/errors.ts";
import { workloadOfVolume } from "../../runtime/volumes/generated_names.ts";
import type { WorkloadContext } from "./context.ts";
import type { Workload } from "./workload.ts";

/**
 * Returns the names of a workload's volumes. Includes the volumes that its image declares, and the volumes of
 * other services that move together with it.
 */
export async function volumesOf(
  { options }: WorkloadContext,
  { id, spec, record }: Workload,
): Promise<string[]> {
  const own = await options.volumes.of({ id, mounts: spec.mounts });
  return [...new Set([...own, ...record.groupVolumes ?? []])];
}

/**
 * Returns the workloads that mount one of these volumes, or are moving with one. Excludes workloads that have
 * exited for good.
 */
export function usersOfAny({ workloads }: WorkloadContext, names: readonly string[]): Workload[] {
  return [...workloads.values()].filter(({ spec, record }) =>
    record.outcome === undefined &&
    (spec.mounts.some((mount) => mount.type === "volume" && names.includes(mount.name)) ||
      record.groupVolumes?.some((name) => names.includes(name)))
  );
}

/**
 * Throws `unavailable` if one of these volumes is moving away from this node, so that no new workload starts
 * on it. Before the volume is handed over, the new workload's writes would be left behind. Afterwards, the
 * start would take the volume back from the workload that has moved.
 */
export function requireVolumesNotMoving({ workloads }: WorkloadContext, names: readonly string[]): void {
  for (const { hold, record, stopFailures } of names.length > 0 ? workloads.values() : []) {
    // After a workload was handed over to another node, new workloads may not use its volumes until its local
    // instance is removed. Lift this restriction if the removal has failed, because the other node may be
    // dead.
    const given = record.givenTo !== undefined && stopFailures === 0 ? record.groupVolumes : undefined;
    const name = (hold?.volumes ?? given)?.find((each) => names.includes(each));
    if (name === undefined) continue;
    throw cannot(`use volume "${name}"`, "unavailable", "it is being moved to another node");
  }
}

/**
 * Deletes this node's volumes of a workload that has moved to another node, after the new node has confirmed that it has them.
 * Throws if the new node does not respond.
 */
export async function discardVolumes(context: WorkloadContext, workload: Workload): Promise<void> {
  const { volumes, log } = context.options;
  const { id, record: { givenTo } } = workload;
  const names = await volumesOf(context, workload);
  if (names.length === 0) return;
  const accepted = await context.transfers().accept(givenTo!, names);
  for (const name of names) {
    if (accepted.includes(name)) {
      await volumes.handover.discard(name);
      continue;
    }
    log.warn("keeping a moved volume on this node, because its new node does not have the data", {
      id,
      volume: name,
    });
  }
}

/** Makes a workload's received volumes unavailable on this node, because the sender has not handed them over. */
export async function withdrawVolumes(context: WorkloadContext, workload: Workload): Promise<void> {
  const names = await volumesOf(context, workload);
  await context.options.volumes.handover.withdraw(names, { isRefused: !workload.isUndecided });
}

/**
 * Deletes the anonymous volumes of a removed workload, if it was a `run --rm` job or a scheduled run, or if its
 * time to live has passed. Other workloads' anonymous volumes are kept, as in Docker.
 */
export async function removeVolumesOfRun(
  { options: { volumes, nowMs } }: WorkloadContext,
  { id, spec, record }: Workload,
): Promise<void> {
  const { job, ttlSeconds, expiresAtMs } = record.request;
  // `expiresAtMs` is zero if the first start has failed.
  const hasExpired = ttlSeconds > 0 && expiresAtMs <= nowMs();
  if (!job?.temporary && !job?.scheduleId && !hasExpired) return;
  for (const name of await volumes.of({ id, mounts: spec.mounts })) {
    if (workloadOfVolume(name) === id) await volumes.remove(name);
  }
}
