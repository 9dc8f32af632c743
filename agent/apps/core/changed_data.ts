/**
 * Finds the data that a failed update may have changed. A new image can convert its data in its first second,
 * and the old image may then misread that data. So once another image has started on a service's writable
 * mounts or databases, the cluster returns to the old image only with evidence (untouched_data.ts).
 *
 * @module
 */
import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRevision, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import { hasData, isPinned } from "../../spec/directories.ts";
import { writeSameShare } from "../../spec/shares.ts";
import { imageOf, isRecorded, isSameImage, type RunImage } from "./image_versions.ts";
import { hasCompleted, isCrashing } from "./readiness.ts";
import { type DesiredReplica, desiredReplicas, type Situation, slotIdOf } from "./situation.ts";
import { shareFiles, sharesMounts } from "./start_plan.ts";
import { databasesIn, runsSideBySide } from "./update_order.ts";

/** A new replica that has started another image on the data of old services. */
export interface DataChange {
  replica: DesiredReplica;
  /** Names of the old services whose images must not return to that data. */
  outdated: string[];
}

/** Returns the new replicas of a rollout that may have changed the data of services whose image it replaces. */
export function dataChanges(situation: Situation): DataChange[] {
  const { application, target, serving, rollout, instances, declaredBy } = situation;
  if (serving === undefined) return [];
  const predecessors = new Map(desiredReplicas(serving).map((each) => [slotIdOf(application, each), each]));
  return desiredReplicas(target).flatMap((replica) => {
    const slotId = slotIdOf(application, replica);
    const predecessor = predecessors.get(slotId);
    if (rollout.servingIds.includes(replica.id) || !mayHaveStarted(situation, replica)) return [];
    const own = replica.release.service;
    const sharers = serving.services
      .map(({ service }) => service.name === own.name ? predecessor?.release.service ?? service : service)
      .filter((old) =>
        writeSameData(own, old) || sharesMounts([own.name, old.name], target.sharedData) ||
        (old.name === own.name && declaredBy(slotId).length > 0) ||
        shareDatabase(situation, [own.name, old.name])
      ).map(({ name, template }) => imageOf(name, template));
    const image = imageOf(own.name, instances.get(replica.id)?.workload.sourceRequest ?? own.template);
    if (isRecorded(image, sharers)) return [];
    const outdated = sharers.filter((old) =>
      !runsSideBySide(target, old.service) && (old.service === own.name || !keepsImage(target, old))
    );
    return outdated.length > 0 ? { replica, outdated: outdated.map(({ service }) => service) } : [];
  });
}

/** Returns whether a new replica can write to persistent files. */
export function canWrite(
  { application, instances, declaredBy }: Situation,
  replica: DesiredReplica,
): boolean {
  const mounts = [
    ...replica.release.service.template.mounts,
    ...instances.get(replica.id)?.workload.sourceRequest?.mounts ?? [],
  ];
  return hasData({ mounts: mounts.filter(({ readOnly }) => !readOnly) }) ||
    declaredBy(slotIdOf(application, replica)).length > 0;
}

/** Returns whether two services, which may be the same, depend on a common database. */
export function shareDatabase(situation: Situation, [a, b]: readonly [string, string]): boolean {
  return databasesIn(situation, a).some((database) => databasesIn(situation, b).includes(database));
}

/**
 * Returns the replicas that a failed update leaves stopped: those that it cannot roll back, and that crash or
 * cannot start. `partial` is the revision that serves afterwards.
 */
export function replicasToStop(situation: Situation, partial: AppRevision): DesiredReplica[] {
  const { rollout, instances, memory, isStopped } = situation;
  const names = dataChanges(situation).flatMap((
    each,
  ) => [each.replica.release.service.name, ...each.outdated]);
  const isHopeless = (step: string) => memory.failureOf(step)?.isFinal || memory.failureOf(step)?.hasRun;
  // The inquiry remembers which replicas were crashing, because it stops them.
  const crashingIds = desiredReplicas(situation.target).filter((each) => isCrashing(situation, each))
    .map(({ id }) => id);
  const crashes = (id: string) =>
    crashingIds.includes(id) || (rollout.inquiredIds.includes(id) && !rollout.pausedIds.includes(id));
  const isBroken = (id: string) =>
    isStopped(id) || instances.get(id)?.workload.status === "failed" || crashes(id) ||
    (!instances.has(id) && [`pull ${id}`, `start ${id}`].some(isHopeless));
  const services = partial.services.filter(({ service, replicaIds }) =>
    names.includes(service.name) && replicaIds.some((id) => !rollout.servingIds.includes(id) && isBroken(id))
  );
  return desiredReplicas({ services }).filter(({ id }) =>
    !rollout.servingIds.includes(id) && !hasCompleted(situation, id) &&
    (!instances.has(id) || crashes(id))
  );
}

/** Returns whether a new replica's program has started, or whether the cluster cannot rule that out. */
export function mayHaveStarted(situation: Situation, { id, release }: DesiredReplica): boolean {
  const { rollout, serving, instances, memory, isStopped, isLive, absentNodes } = situation;
  const instance = instances.get(id);
  const step = `start ${id}`;
  if (memory.failureOf(step)?.hasRun || rollout.inquiredIds.includes(id)) return true;
  if (instance !== undefined) {
    const { status, startedAtMs, generation } = instance.workload;
    // The result of a failed start can arrive before the state of the replica's node.
    const isStarting = status === "starting" && (memory.isBusy(step) || !memory.failureOf(step)?.count);
    return startedAtMs > 0n || generation > 1n || isStarting || !instance.isLive;
  }
  if (isStopped(id) || hasCompleted(situation, id) || memory.isBusy(step) || memory.hasDone(step)) {
    return true;
  }
  // The node on which the old replica was stopped may have started the new one, and failed before it could
  // report that. It cannot have if its last report still lists the old replica.
  const isListed = (oldId: string) =>
    absentNodes().some(({ workloads }) => workloads?.some((each) => each.id === oldId));
  const oldIds = serving!.services.find(({ service }) => service.name === release.service.name)?.replicaIds;
  return rollout.halted.some((halted) =>
    oldIds?.includes(halted.id) && !isLive(halted.nodeId) && !instances.has(halted.id) && !isListed(halted.id)
  );
}

function keepsImage({ services }: AppRevision, old: RunImage): boolean {
  return services.some(({ service }) =>
    service.name === old.service && isSameImage(imageOf(old.service, service.template), old)
  );
}

/** Returns whether a new and an old service can both write to the same files. */
function writeSameData(own: Service, old: Service): boolean {
  const [next, before] = [own, old].map(({ template }): VmSpawnRequest => ({
    ...template,
    mounts: template.mounts.filter(({ readOnly }) => !readOnly),
  }));
  // The update has converted a bind-mounted directory to a volume, which the old version would mount too.
  const isConverted = ({ type, source, target }: Mount) =>
    type === "volume" && isOfManagedDirectory(source) &&
    before.mounts.some((mount) => isPinned(mount) && mount.target === target);
  return shareFiles(next, before) || writeSameShare(next, before) ||
    (own.name === old.name && next.mounts.some(isConverted));
}
