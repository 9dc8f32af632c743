/**
 * Decides what is kept of an update that has failed or was abandoned. A running new replica with data may be
 * migrating that data, or may already have done so. Then neither stopping it nor returning to the old version
 * is safe. Nor is it safe to return once a new image has started on the data and exited (changed_data.ts).
 *
 * Such services, together with the old versions of the other services, form a partial revision, which becomes
 * the serving revision. Failovers, repairs and later updates then all start from what is actually running.
 *
 * @module
 */
import type {
  AppRevision,
  AppRollout,
  Service,
  ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { isRunning, isServing } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { isPartial, numberOf, partialKey } from "../../cluster/core/revision_key.ts";
import { hasData } from "../../spec/directories.ts";
import { MIN_UPTIME_MS } from "../../spec/limits.ts";
import { joinedService } from "../../spec/namespaces.ts";
import { conflicts } from "../../scheduling/placement/uniqueness.ts";
import { applicationAddresses } from "./addresses.ts";
import { canWrite, dataChanges, shareDatabase } from "./changed_data.ts";
import { failureOf, isCrashing, isReady, isSteady, neverHealthy } from "./readiness.ts";
import { allDependencies } from "./releases.ts";
import { type DesiredReplica, desiredReplicas, type Situation, slotIdOf } from "./situation.ts";
import { shareData, shareFiles, sharesMounts } from "./start_plan.ts";
import { runsSideBySide } from "./update_order.ts";

/** Returns the new replicas that stand in the way of a complete rollback: they run with writable data, or may have changed it. */
export function keptReplicas(situation: Situation): DesiredReplica[] {
  const running = runningWriters(situation);
  const changers = dataChanges(situation).map(({ replica }) => replica);
  return [...running, ...changers.filter(({ id }) => !running.some((each) => each.id === id))];
}

/** Returns the new replicas that are running with writable data, or were when their node last reported. */
function runningWriters(situation: Situation): DesiredReplica[] {
  return dataWriters(situation).filter((replica) => {
    const { id } = replica;
    const workload = situation.instances.get(id)?.workload;
    if (workload === undefined || situation.isStopped(id) || isCrashing(situation, replica)) return false;
    const isFailingOver = workload.status === "starting" && workload.generation > 1n;
    // Count a replica as running while it is restarted after a failed health check. The agent stopped it, so
    // it has not crashed.
    const isInterrupted = workload.status === "backing-off" && workload.exitReason === "unhealthy";
    const isPaused = workload.status === "stopped" && situation.rollout.pausedIds.includes(id);
    return isRunning(workload) || isFailingOver || isInterrupted || isPaused;
  });
}

/**
 * Returns whether a new replica with data is starting or has only just started, so that it is too early to
 * tell whether it will keep running.
 */
export function isUndecided(situation: Situation): boolean {
  const { instances, memory, nowMs } = situation;
  const changers = dataChanges(situation).map(({ replica }) => replica);
  // Use `filter` instead of `some`, which would stop at the first match. `memory.isUpFor` must be called for
  // every replica each time, or it forgets how long that replica has been up.
  return [...dataWriters(situation), ...changers].filter((replica) => {
    const instance = instances.get(replica.id);
    // The node is still removing the container of a failed start.
    if (instance?.isLive && memory.failureOf(`start ${replica.id}`)?.hasRun) return true;
    if (failureOf(situation, replica) !== undefined || isSteady(situation, replica)) return false;
    if (instance === undefined) {
      return memory.isBusy(`start ${replica.id}`) || memory.hasDone(`start ${replica.id}`);
    }
    return instance.isLive &&
      !(isRunning(instance.workload) && memory.isUpFor(instance, MIN_UPTIME_MS, nowMs));
  }).length > 0;
}

/**
 * Builds the revision that results from a failed update that cannot be rolled back completely. It combines
 * the `kept` new replicas with the previous version of the other services. Also returns a rollout state in
 * which this revision is serving.
 */
export function partialRevision(
  situation: Situation,
  kept: readonly DesiredReplica[],
): { partial: AppRevision; rollout: AppRollout } {
  const { target, rollout, instances } = situation;
  const serving = situation.serving!;
  const affected = updatedServices(situation, kept);
  // A scheduled service keeps its released version, and is held instead, because a run cannot be undone.
  const isScheduled = (name: string) =>
    serving.services.some(({ service }) => service.name === name && service.schedule !== undefined) &&
    !target.services.some(({ service, replicaIds }) => service.name === name && replicaIds.length > 0);
  const names = new Set(affected.values().filter((name) => !isScheduled(name)));
  const updated = target.services.filter(({ service }) => names.has(service.name))
    .map((release) => keptRelease(release, { situation, kept }));
  const services = withValidDependencies([
    ...updated,
    ...serving.services.filter(({ service }) => !names.has(service.name)),
  ]).map((release) => affected.has(release.service.name) ? withHeldSchedule(release) : release);
  const partial = {
    ...target,
    services,
    previous: lastComplete(rollout.serving, serving),
    backup: serving.backup,
    // This revision mixes services from the old and the new revision. If those ask for different numbers of
    // volume copies, leave the number unset, because either value would later change the copies of the other
    // revision's volumes.
    copies: target.copies === serving.copies ? target.copies : undefined,
    minCopies: target.minCopies === serving.minCopies ? target.minCopies : undefined,
  };
  const ids = services.flatMap(({ replicaIds }) => replicaIds);
  const isOfOthers = (id: string) => !ids.includes(id);
  return {
    partial,
    rollout: {
      ...rollout,
      serving: partialKey(
        situation.revision,
        sha256Hex(ids.join()).slice(0, 12),
      ),
      // Mark only the replicas that already exist as serving. The others start later, once the services that
      // they depend on are ready.
      servingIds: ids.filter((id) => rollout.servingIds.includes(id) || instances.has(id)),
      servingServices: services.filter(({ replicaIds }) => replicaIds.length > 0).map(({ service }) =>
        service.name
      ),
      neverHealthy: neverHealthy({ ...situation, target: partial }),
      addedIds: rollout.addedIds.filter(isOfOthers),
    },
  };
}

/**
 * Detects whether this rollout would spread a broken image. Looks for a replica that a failed update has left
 * unhealthy, and returns it if the rollout would give the same image to another working replica with data.
 * Without this check, each retry of the update would break one more replica of a clustered database.
 */
export function spreadingFailure(situation: Situation): DesiredReplica | undefined {
  const { application, target, serving, rollout, instances } = situation;
  if (!isPartial(rollout.serving) || serving === undefined) return undefined;
  const busySlots = new Set(
    desiredReplicas(serving).filter((each) => isReady(situation, each)).map((each) =>
      slotIdOf(application, each)
    ),
  );
  const images = dataWriters(situation).filter((each) => busySlots.has(slotIdOf(application, each)))
    .map(({ release }) => release.service.template.imageRef);
  return desiredReplicas(target).find((replica) => {
    const { health, sourceRequest } = instances.get(replica.id)?.workload ?? {};
    return health === "unhealthy" && rollout.servingIds.includes(replica.id) &&
      !isReady(situation, replica) &&
      numberOf(sourceRequest!.replica!.revision) > numberOf(serving.previous) &&
      images.includes(sourceRequest!.imageRef);
  });
}

/**
 * Returns whether an old replica without persistent data must keep receiving requests after a failed update.
 * It must if its replacements have persistent data and none of them is serving. Replicas with data are not
 * rolled back, so nothing else would serve the requests.
 */
export function awaitsSuccessor({ serving, instances }: Situation, { workload }: ListedInstance): boolean {
  const request = workload.sourceRequest;
  if (request?.replica === undefined || hasData(request) || !isServing(workload)) return false;
  const { service: name, revision } = request.replica;
  const release = serving?.services.find(({ service }) => service.name === name);
  const successors = (release?.replicaIds ?? []).flatMap((id) => instances.get(id)?.workload ?? []);
  return !successors.some(isServing) &&
    successors.some(({ status, sourceRequest }) =>
      status !== "stopped" &&
      hasData(sourceRequest!) && numberOf(sourceRequest!.replica!.revision) > numberOf(revision)
    );
}

/**
 * Given the serving revision and its key, returns the key of the last revision that was rolled out
 * completely. That is the previous revision if the serving one is the partial result of a failed update.
 */
export function lastComplete(key: string, serving: AppRevision | undefined): string {
  return isPartial(key) && serving !== undefined ? serving.previous : key;
}

/**
 * Returns the replicas that a rollout adds and that can write to persistent data, except those with
 * `start-first`, which always go back. Returns an empty list if no revision of the application has served yet.
 */
function dataWriters(situation: Situation): DesiredReplica[] {
  const { target, serving, rollout } = situation;
  if (serving === undefined) return [];
  return desiredReplicas(target).filter((replica) =>
    !rollout.servingIds.includes(replica.id) && canWrite(situation, replica) &&
    !runsSideBySide(target, replica.release.service.name)
  );
}

/**
 * Returns the names of the services that keep their new version after a failed update. These are the services
 * of the new replicas in `kept`, and the services tied to them by a shared network, data, address or new
 * dependency.
 */
function updatedServices(situation: Situation, kept: readonly DesiredReplica[]): Set<string> {
  const { application, target, serving, instances } = situation;
  const [before, after] = [serving!, target].map(({ services }) =>
    new Map(services.map(({ service }) => [service.name, service]))
  );
  const replicas = Map.groupBy(desiredReplicas(target), ({ release }) => release.service.name);
  const isIntact = (name: string) =>
    (replicas.get(name) ?? []).every((each) => failureOf(situation, each) === undefined);
  const isWaiting = (name: string) =>
    isIntact(name) && !replicas.get(name)?.some(({ id }) => instances.has(id));
  const names = new Set([
    ...kept.map(({ release }) => release.service.name).filter((name) => !runsSideBySide(target, name)),
    ...dataChanges(situation).flatMap(({ outdated }) => outdated),
  ]);
  // This loop adds services to `names`, and then visits the added ones too.
  for (const name of names) {
    const own = after.get(name);
    for (const old of before.values()) if (joinedService(old.template) === name) names.add(old.name);
    if (own === undefined) continue;
    const owner = joinedService(own.template);
    if (owner !== undefined) names.add(owner);
    for (const { service } of own.dependsOn) {
      if (!before.has(service) && isIntact(service)) names.add(service);
    }
    const mayMigrate = kept.some((each) => each.release.service.name === name && !isReady(situation, each));
    const sharesData = (other?: Service) => other !== undefined && shareFiles(own.template, other.template);
    for (const old of before.values()) {
      if (runsSideBySide(target, old.name) && !shareAddress(application, [own, old])) continue;
      // Decide whether the service `old` must stay at its new version together with this service, because the
      // old version of `old` shared data with this service. Rolling `old` back is unsafe if its new version
      // no longer uses that data, or if this service may have migrated the data halfway.
      const losesData = (sharesData(old) || sharesMounts([name, old.name], target.sharedData)) &&
        (!sharesData(after.get(old.name)) || (mayMigrate && isWaiting(old.name)));
      if (losesData || shareAddress(application, [own, old])) names.add(old.name);
    }
  }
  return names;
}

function withHeldSchedule(release: ServiceRelease): ServiceRelease {
  const { service, service: { schedule } } = release;
  return schedule
    ? { ...release, service: { ...service, schedule: { ...schedule, isHeld: true } } }
    : release;
}

/** Returns whether two services claim the same domain or port. */
function shareAddress(application: string, services: [Service, Service]): boolean {
  const [own, theirs] = services.map((service) =>
    applicationAddresses(application, [service]).filter(({ kind }) => !["name", "volume"].includes(kind))
  );
  return own.some((address) =>
    theirs.some(({ kind, value }) =>
      kind.endsWith("port")
        ? conflicts(address, `${kind}/${value}`)
        : address.kind === kind && address.value === value
    )
  );
}

/**
 * Returns the definition and replicas that a service keeps after a failed update that is not fully rolled
 * back. The service keeps the new revision's definition, pinned to the image digest that its replicas run. If
 * each replica has its own data, an old replica stays unless its replacement is in `kept`.
 */
function keptRelease(
  release: ServiceRelease,
  { situation, kept }: { situation: Situation; kept: readonly DesiredReplica[] },
): ServiceRelease {
  const { application, serving, instances } = situation;
  const { name, template, isGlobal } = release.service;
  const running = release.replicaIds.map((id) => instances.get(id)?.workload.sourceRequest?.imageDigest).find(
    Boolean,
  );
  const imageDigest = template.imageRef.includes("@")
    ? template.imageDigest
    : template.imageDigest || (running ?? "");
  const service = { ...release.service, template: { ...template, imageDigest } };
  const isKept = (id: string) => kept.some((each) => each.id === id);
  const old = serving!.services.find((each) => each.service.name === name);
  if (old === undefined || !release.replicaIds.some(isKept)) return { ...release, service };
  const hasOwnData = !shareDatabase(situation, [name, name]) &&
    (isGlobal || !shareData(old.service.template, template));
  const oldIds = new Map(
    desiredReplicas({ services: [old] }).map((each) => [slotIdOf(application, each), each.id]),
  );
  const outdated = { ...release.outdated };
  const replicaIds = desiredReplicas({ services: [release] }).map((replica) => {
    const oldId = oldIds.get(slotIdOf(application, replica));
    if (!hasOwnData || oldId === undefined || oldId === replica.id || isKept(replica.id)) return replica.id;
    outdated[oldId] = old.outdated[oldId] ?? old.service;
    return oldId;
  });
  // If the failed update has scaled the service up, drop the added replicas again, except for those that keep
  // running.
  const count = Math.max(old.replicaIds.length, replicaIds.findLastIndex(isKept) + 1);
  if (!isGlobal && replicaIds.splice(count).length > 0) service.replicas = count;
  return { ...release, service, replicaIds, outdated, hostnames: { ...old.hostnames, ...release.hostnames } };
}

/**
 * Removes dependencies on services that are not in `releases`, and dependencies that would form a cycle with
 * earlier releases in the list.
 */
function withValidDependencies(releases: readonly ServiceRelease[]): ServiceRelease[] {
  const names = new Set(releases.map(({ service }) => service.name));
  const valid: Service[] = [];
  return releases.map((release) => {
    const own = release.service;
    const dependsOn = own.dependsOn.filter(({ service }) =>
      names.has(service) && !allDependencies(valid, service).some((each) => each.service === own.name)
    );
    valid.push({ ...own, dependsOn });
    return { ...release, service: valid.at(-1)! };
  });
}
