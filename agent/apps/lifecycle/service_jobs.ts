import { create } from "@bufbuild/protobuf";
import {
  type Job,
  JobSchema,
  type VmSpawnRequest,
  type VmSpawnResponse,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Application,
  type Service,
  type ServiceRelease,
  ServiceReleaseSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { MountSourcesSchema } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { releasing } from "../../cluster/state/locks.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { Placer } from "../../scheduling/placement/placer.ts";
import type { WorkloadSecrets } from "../../cluster/secrets/workload_secrets.ts";
import { withDirectoryVolumes } from "../../spec/directory_volumes.ts";
import { commonDirectory, pinnedDirectories } from "../../spec/directories.ts";
import { mountName } from "../../spec/home/mount_sources.ts";
import { requireNoExpiryTime } from "../../spec/ttl.ts";
import { withDeployedLabelPlaces } from "../changes/label_places.ts";
import type { ChangeOptions } from "../changes/types.ts";
import { contentKeyAfter, withKeyedNames } from "../changes/content_names.ts";
import type { WorkloadCalls } from "../replica_calls.ts";
import { AppDirectories, type AppDirectoriesOptions } from "../managed_directories/app_directories.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppStore } from "../store/app_store.ts";
import {
  checkApplication,
  checkImages,
  checkSecrets,
  notFound,
  notReceived,
} from "../validation/check_application.ts";
import { type ExternalVolumesOptions, requireExternalVolumes } from "../changes/external_volumes.ts";
import { withCopies } from "../core/copies.ts";
import { desiredReplicas } from "../core/situation.ts";
import type { ImageChoice } from "../versions/image_choice.ts";
import type { DataGuard, Guarded } from "../origins/mod.ts";
import type { LeftVolumes } from "../home_node/left_volumes.ts";
import { nameOf } from "../core/present_data.ts";
import { ProjectGuard } from "../home_node/project_guard.ts";
import { checkAuthor, checkTokenSources } from "../validation/token_changes.ts";
import { jobName } from "../../spec/replica_name.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { withHomeTies } from "../home_node/staying_services.ts";
import type { DataHistory } from "../versions/data_history.ts";
import { type ScopeLimits, workloadDemand } from "../../scheduling/placement/scope_limits.ts";
import { checkGrants } from "../changes/app_grants.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { Schedule } from "../../scheduling/cron/schedule_records.ts";
import { imageOf, isSameImage, runImages } from "../core/image_versions.ts";
import { scheduleIdOf } from "../store/service_schedules.ts";
import type { DataImages } from "../versions/data_images.ts";

export interface ServiceJobsOptions extends AppDirectoriesOptions, Pick<ExternalVolumesOptions, "volumes"> {
  nodeId: string;
  nodeName: string;
  store: AppStore;
  volumeRecords: Pick<VolumeRecords, "holders" | "homes">;
  locks: Pick<AppLocks, "take">;
  dataGuard: Pick<DataGuard, "check">;
  core: Pick<ClusterCore, "replicas" | "list">;
  calls: Pick<WorkloadCalls, "stopReplica">;
  states: Pick<Cluster["states"], "catchUp">;
  placer: Pick<Placer, "place">;
  limits: Pick<ScopeLimits, "check" | "reserve">;
  imageChoice: Pick<ImageChoice, "choose">;
  dataHistory: Pick<DataHistory, "check">;
  leftVolumes: Pick<LeftVolumes, "find" | "bring">;
  workloadSecrets: Pick<WorkloadSecrets, "check">;
  dataImages: Pick<DataImages, "leftStopped">;
  /** Returns the current time for schedules, in milliseconds since the epoch. */
  scheduleClock: () => number;
  newId: () => string;
}

/**
 * Starts the jobs of `run SERVICE`, and the runs of scheduled services. A job is a workload that has a service's settings and data, but is not
 * one of its replicas.
 */
export class ServiceJobs {
  readonly #options: ServiceJobsOptions;

  constructor(options: ServiceJobsOptions) {
    this.#options = options;
  }

  /**
   * Starts a job for the single service in `application`, which is validated like a deployment. Throws
   * `not-found` if the application has not been deployed.
   */
  async run(
    application: Application,
    { isTemporary, isDetached, ...options }: ChangeOptions & { isTemporary: boolean; isDetached?: boolean },
  ): Promise<VmSpawnResponse> {
    const { store, imageChoice, workloadSecrets, scheduleClock, newId } = this.#options;
    const { name } = application;
    const action = `run a service of "${name.slice(0, 64)}"`;
    if (application.services.length !== 1) {
      throw cannot(action, "invalid", "exactly one service must be given");
    }
    const record = store.record(name);
    if (record === undefined || record.isRemoving) throw notFound(name);
    const key = store.rollout(name)?.value.serving || record.revision;
    const revision = store.revisions.get(name, key);
    if (revision === undefined) throw notReceived(action, key);
    const [given] = application.services;
    const releases = revision.services;
    const before = releases.map(({ service }) => service);
    // Remove the job's time to live, so that its other settings can be validated like those of a service.
    // Services may not have a time to live.
    const lasting = { ...given, template: given.template && { ...given.template, ttlSeconds: 0 } };
    checkApplication({
      ...application,
      services: [...before.filter((each) => each.name !== given.name), lasting],
    }, action);
    checkImages(application, action);
    checkGrants(given.template, { store, application: name });
    checkTokenSources(application.sources, { client: options.client, action });
    await checkSecrets(application, { workloadSecrets, action, signal: options.signal });
    const guarded = await this.#guard(application, { ...options, action });
    const scheduled = given.schedule && before.find(({ name, schedule }) => name === given.name && schedule);
    const keyed = withKeyedNames(
      { ...application, services: guarded.services.map((each) => withImageOf(scheduled, each)) },
      { application: name, key: contentKeyAfter(revision) },
    );
    const { services: [service], warnings } = await imageChoice.choose(name, {
      ...options,
      action,
      services: keyed.services,
      before,
      policyOf: ({ pullPolicy }) => pullPolicy,
    });
    const id = newId();
    const job = create(ServiceReleaseSchema, { service, replicaIds: [id] });
    warnings.push(...this.#options.dataHistory.check(name, [job], { ...options, action }));
    await store.revisions.addContents(name, keyed.contents);
    const tied = withHomeTies([service], this.#options.volumeRecords.homes.assigned(name));
    const [mirrored] = withCopies(tied, {
      copies: revision.copies ?? 0,
      minCopies: revision.minCopies,
      earlier: [],
      volumesOf: () => undefined,
    });
    const labelled = withDeployedLabelPlaces(mirrored, {
      before: before.find((each) => each.name === given.name),
      isRecreated: false,
    });
    const response = await this.#start(labelled, {
      ...options,
      id,
      action,
      releases,
      job: create(JobSchema, {
        attached: !isDetached,
        temporary: isTemporary,
        application: name,
        ...scheduled && { scheduleId: scheduleIdOf(given.name, revision), dueMs: BigInt(scheduleClock()) },
      }),
    });
    return { ...response, warnings: [...guarded.warnings, ...warnings, ...response.warnings] };
  }

  /** Starts a run of a scheduled service from the serving revision. Throws `precondition` if its image would need consent. */
  async runScheduled(
    { id: scheduleId, owner }: Schedule,
    { dueMs, ...options }: ChangeOptions & { dueMs: number },
  ): Promise<void> {
    const { store, dataImages, newId } = this.#options;
    const { application, service: name } = owner!;
    const action = `run "${application}/${name}"`;
    const releases =
      store.revisions.get(application, store.rollout(application)?.value.serving ?? "")?.services ?? [];
    const service = releases.find(({ service }) => service.name === name && service.schedule)?.service;
    if (service === undefined) throw cannot(action, "precondition", "it no longer has a schedule");
    const isServing = runImages(releases.filter(({ replicaIds }) => replicaIds.length > 0))
      .some((image) => isSameImage(image, imageOf(name, service.template)));
    if (service.schedule!.isHeld && !isServing) {
      const reason = "a failed update may have changed its data; deploy or roll back the application";
      throw cannot(action, "precondition", reason);
    }
    if (dataImages.leftStopped(application).length > 0) {
      const reason = "the restored backup was made with other images; deploy or start the application";
      throw cannot(action, "precondition", reason);
    }
    checkGrants(service.template, { store, application });
    await requireExternalVolumes([service], { ...this.#options, action });
    const job = create(JobSchema, { application, scheduleId, dueMs: BigInt(dueMs) });
    await this.#start(service, { ...options, id: newId(), action, releases, job });
  }

  /** Starts a job of a service within the limits of its scope. `releases` are the services of the serving revision. */
  async #start(
    service: Service,
    { id, job, releases, ...options }: ChangeOptions & {
      id: string;
      job: Job;
      releases: readonly ServiceRelease[];
      action: string;
    },
  ): Promise<VmSpawnResponse> {
    const { core, states, placer, limits, leftVolumes } = this.#options;
    const { application } = job;
    const request = jobRequest(asFirstReplica(service, releases), {
      id,
      job,
      replicas: core.replicas(application),
    });
    const demand = { ...workloadDemand(request, options.action), id, started: [service] };
    limits.check(demand);
    const release = create(ServiceReleaseSchema, { service, replicaIds: [id] });
    for (const group of leftVolumes.find(application, [release], options.action)) {
      await leftVolumes.bring(group, options);
    }
    await using _reserved = await limits.reserve(demand, options.signal);
    const { nodeId, response } = await placer.place(request, { ...options, id });
    if (nodeId !== this.#options.nodeId) await states.catchUp(nodeId);
    return response;
  }

  /**
   * Checks the job's mounts, and records which volumes the job is the first to write to. A choice of the user
   * to keep or switch a mount's source (`--mount-data`) applies only to this job.
   */
  async #guard(
    asked: Application,
    options: ChangeOptions & { action: string },
  ): Promise<Guarded> {
    const { name: application, services: given, sources = create(MountSourcesSchema) } = asked;
    const projects = new ProjectGuard(this.#options);
    const { store, locks, dataGuard, nodeId } = this.#options;
    const { action, scope, signal } = options;
    await using _lock = releasing(await locks.take(application, options), nodeId);
    const folders = new AppDirectories(this.#options).of(application);
    // Check here that the client may define this application's services. A job defines a service too, but
    // does not go through `putRecord`, which normally checks that.
    checkAuthor(application, { store, client: options.client, action, definesServices: true });
    projects.requireHome(asked, { ...options, folders, kept: [], isJob: true });
    const services = given.map((each) => withDirectoryVolumes(each, folders.volumes));
    await requireExternalVolumes(services, { ...this.#options, action });
    const guarded = await dataGuard.check(
      { application, services, sources, folders, action, scope },
      signal,
    );
    const next = projects.afterJob(asked, { ...options, ...guarded });
    // Store only the mounts that belong to the application's services. Leave out those that the job's
    // command-line flags add for this one run.
    const known = [...folders.mounts.map(nameOf), ...sources.localMounts.map(mountName)];
    const mounts = guarded.folders.mounts.filter((each) => known.includes(nameOf(each)));
    if (sources.choices.length === 0) await store.directories.put(application, { ...next, mounts });
    return guarded;
  }

  /** Removes all jobs of an application, including running ones. */
  async removeAll(application: string, { by }: ChangeOptions): Promise<void> {
    const { core, calls } = this.#options;
    const jobs = core.list().filter(({ workload }) =>
      workload.sourceRequest?.job?.application === application
    );
    await Promise.all(jobs.map(({ workload }) => calls.stopReplica(workload.id, { by })));
  }
}

/** Returns a service with the image of its `deployed` version, if there is one. */
function withImageOf(deployed: Service | undefined, service: Service): Service {
  const { imageRef, imageDigest } = (deployed ?? service).template;
  return { ...service, template: { ...service.template, imageRef, imageDigest } };
}

/**
 * Returns a service with its template filled in as for the service's first replica. The template then names
 * the network namespace to join and, for a global service, the first replica's node and volumes.
 */
function asFirstReplica(service: Service, releases: readonly ServiceRelease[]): Service {
  const { nodes } = releases.find((each) => each.service.name === service.name) ?? {};
  const own = create(ServiceReleaseSchema, { service, nodes, replicaIds: [""] });
  return desiredReplicas({ services: [own, ...releases] })[0].release.service;
}

/**
 * Returns the spawn request for a job of a service. The job receives none of the service's traffic, and runs
 * on the node that has the service's bind-mounted host directories.
 */
function jobRequest(
  service: Service,
  { id, job, replicas }: { id: string; job: Job; replicas: readonly ListedInstance[] },
): VmSpawnRequest {
  const template = service.template;
  const sharer = replicas.find(({ workload }) =>
    commonDirectory(pinnedDirectories(template), pinnedDirectories(workload.sourceRequest!)) !== undefined
  );
  return {
    ...requireNoExpiryTime(template),
    name: jobName({ application: job.application, service: service.name }, id),
    job,
    node: template.node || (sharer?.nodeId ?? ""),
    restart: "no",
    ports: {},
    ownPorts: [],
    http2Ports: [],
    publish: [],
    domains: [],
    routing: undefined,
    aliases: [],
    sleepAfterMs: 0,
    onePerNode: false,
    maxPerNode: 0,
    health: undefined,
    backup: undefined,
  };
}
