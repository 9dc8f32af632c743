import { createHmac, randomBytes } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import type { BackupPolicy } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppFolders as Directories,
  type Application,
  type AppRevision,
  AppRevisionSchema,
  type AppRollout,
  type Content,
  type GetFoldersResponse,
  GetFoldersResponseSchema,
  KeptBackupSchema,
  type Merge,
  type Plan,
  PlanSchema,
  type Service,
  type ServiceRelease,
  type SharedData,
  type TakeOver,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { DockerMigrationSchema } from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import {
  type MountChoice,
  type MountSources,
  MountSourcesSchema,
} from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import type { GetProjectResponse, Project } from "../../../proto/gen/hypercore/v1/project_pb.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { isPartial, numberOf, revisionKey } from "../../cluster/state/core/revision_key.ts";
import type { DirectoryRecords } from "../placement/directory_records.ts";
import type { Lock } from "../../cluster/state/locks.ts";
import { type Address, applicationId, type Uniqueness } from "../placement/uniqueness.ts";
import { isAdmin, isRoot, type OnBehalf, type Principal } from "../../rpc/principal.ts";
import type { Scope } from "../../rpc/scope.ts";
import type { WorkloadSecrets } from "../../cluster/secrets/workload_secrets.ts";
import { withHome } from "../../spec/home/project_home.ts";
import { parseBackup } from "../../spec/backup_plan.ts";
import { withDirectoryVolumes } from "../../spec/directory_volumes.ts";
import { checkHostRole, checkPinnedImage } from "../../spec/host_privileges.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { choiceProblem } from "../../spec/home/mount_sources.ts";
import { checkCopies } from "../../spec/mounts.ts";
import { AppCopies, type AppCopiesOptions } from "./app_copies.ts";
import { AppDirectories, sourceNodes } from "./managed_directories/app_directories.ts";
import type { AppGarbage } from "./app_garbage.ts";
import type { AppLocks } from "./app_locks.ts";
import { checkProject, projectContent, projectWithOrphans, readProject } from "./app_projects.ts";
import type { AppStore } from "./app_store.ts";
import type { AppVolumes, Removal } from "./app_volumes.ts";
import {
  applicationAddresses,
  checkApplication,
  checkImages,
  checkPullPolicy,
  checkSecrets,
  checkTakeOver,
  notFound,
  notReceived,
  refusal,
} from "./check_application.ts";
import type { AppsView } from "./core/apps_core.ts";
import { isSameCopies, type Undeclared, undeclaredOf } from "./core/copies.ts";
import { type InheritedNames, inheritedNames, withHostnames } from "./core/host_names.ts";
import { MAX_APPLICATIONS, MAX_REVISIONS } from "./core/limits.ts";
import { mergeServices, orphanProblem, runningServices, runsOnce, sideJobs } from "./merge.ts";
import { changesBetween, earlierRevision, isNoChange, type Restoring } from "./core/plan.ts";
import {
  changesTemplate,
  type ReleaseOptions,
  releasesOf,
  startsReplicas,
  survivorsOf,
  withDependencies,
} from "./core/releases.ts";
import { isSameBackups, joinProblem, withBackups } from "./core/service_groups.ts";
import { mirroredProject } from "./managed_directories/core/failover_blockers.ts";
import { desiredReplicas } from "./core/situation.ts";
import { withTakenImage } from "./core/take_over.ts";
import { isSuspended, meets, observe } from "./core/problems.ts";
import { paceNotes } from "./core/update_pace.ts";
import { updatedImages, withPresentImages } from "./home_node/updated_images.ts";
import { dataNotes } from "./origins/data_notes.ts";
import type { EarlyConversion } from "./early_conversions.ts";
import type { ChoiceRequest, ImageChoice } from "./image_choice.ts";
import { claimsToStore } from "./inventory/claims.ts";
import type { LeftVolumes } from "./home_node/left_volumes.ts";
import type { DataGuard, Guarded } from "./origins/mod.ts";
import type { DataImages } from "./backups/data_images.ts";
import type { Preflight } from "./preflight.ts";
import { ProjectGuard } from "./home_node/project_guard.ts";
import {
  type Author,
  checkAuthor,
  checkReleases,
  checkTokenSources,
  requireRoot,
} from "./home_node/token_changes.ts";
import { checkEntry } from "./managed_directories/token_mounts.ts";
import { homeNodeAfter, homeNodeAt, type HomeNodeChange } from "./home_node/home_choice.ts";
import { withHomeTies } from "./home_node/staying_services.ts";
import { requestedVolumes } from "../../spec/mounts.ts";

/** Length of the HMAC key from which the names of stored file contents are derived, in bytes. */
const KEY_BYTES = 32;

export interface AppChangesOptions extends Pick<AppCopiesOptions, "defaultCopies"> {
  store: AppStore;
  view: Pick<AppsView, "liveNodes">;
  locks: Pick<AppLocks, "take">;
  garbage: Pick<AppGarbage, "reserve">;
  core: Pick<ClusterCore, "isStopped" | "replicas" | "hasMajority" | "unreachable">;
  appVolumes: Pick<AppVolumes, "of" | "used">;
  folders: Pick<DirectoryRecords, "uses">;
  volumeRecords: Pick<VolumeRecords, "holders" | "declaredBy" | "registers" | "homes">;
  dataGuard: Pick<DataGuard, "check">;
  uniqueness: Pick<Uniqueness, "lockAll">;
  workloadSecrets: Pick<WorkloadSecrets, "check">;
  imageChoice: Pick<ImageChoice, "choose" | "keep" | "keepServiceImages">;
  dataImages: Pick<DataImages, "noteRemoval" | "requireNamed" | "leftStopped">;
  leftVolumes: Pick<LeftVolumes, "find" | "bring" | "isInPlace">;
  preflight: Pick<Preflight, "check" | "checkRebuilds">;
  nodeId: string;
  nodeName: string;
  newId: () => string;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
}

/** Options for changes of an application. A dry run returns the plan, but changes nothing. */
export interface ChangeOptions extends OnBehalf {
  signal?: AbortSignal;
  isDryRun?: boolean;
  /**
   * The authenticated client that requests the change. Absent for changes that the cluster makes on its own,
   * such as repairs.
   */
  client?: Principal;
  scope?: Scope;
  /** Set if the deployment migrates a project from Docker and takes over the containers' data and ports. */
  takeOver?: TakeOver;
  /** See the field of the same name in the protobuf message `DeployRequest`. */
  pendingPaths?: readonly string[];
  /**
   * If true, a change that requires volume conversions changes nothing and only returns them in
   * `Change.conversions`. Conversions can take hours, so the caller runs them without holding the
   * application's lock.
   */
  convertsFirst?: boolean;
}

interface DeployOptions extends ChangeOptions, Pick<Next, "backup">, Pick<ChoiceRequest, "keepsBuilds"> {
  /** Number of copies for the volumes of services that do not declare one. See `DeployRequest.copies`. */
  copies?: number;
  pullPolicy?: string;
  /** Names of the services to deploy; the others stay as they are. Empty for the whole application. */
  only?: readonly string[];
  /** Names of services whose replicas are replaced even if nothing has changed. */
  recreated?: readonly string[];
}

/** Result of a change: the plan, and the key of the revision to roll out. */
export interface Change {
  plan: Plan;
  revision: string;
  /**
   * Version of the routes' access protections before the change. Set only if the change can alter them. It is
   * read in advance, because the rollout may finish before the change returns.
   */
  protectionsBefore?: string;
  conversions?: EarlyConversion[];
}

/**
 * Input for the next revision of an application: its services and file contents, the cause of the change, and which replicas can be
 * reused.
 */
interface Next extends Pick<ChoiceRequest, "policyOf">, Pick<ReleaseOptions, "isRerun"> {
  services: readonly Service[];
  contents?: readonly Content[];
  /**
   * New Compose files to store, or the key of stored ones (a value of `AppRevision.project`). By default, the
   * revision keeps the current files.
   */
  project?: Project | string;
  folders?: Application["folders"];
  /** The application as the client sent it. Set only for a deployment. */
  deployed?: Application;
  /** Name of the service that gets a new image from `hypercore update`. */
  updated?: string;
  /**
   * Where the data of the mounts comes from. Set for deployments and rollbacks, because only these can change
   * the source of a mount.
   */
  sources?: MountSources;
  /** Returns whether the change applies to a service. By default, it applies to all services. */
  isChosen?: (service: string) => boolean;
  cause: string;
  /**
   * New backup policy for the services that do not declare their own. An interval of zero removes the policy.
   */
  backup?: BackupPolicy;
  /**
   * New number of volume copies for the services that do not declare their own. 1 converts mirrored volumes
   * back to plain ones, and 0 leaves the volumes unchanged.
   */
  copies?: number;
  /** Reports whether all replicas of a service must be replaced. */
  isRenewed?: (service: string) => boolean;
  isUsable?: (id: string) => boolean;
  /**
   * Returns whether the change should start a service. Such a service gets new replicas if it has failed, or
   * if it was stopped on a node that has since been lost.
   */
  isStarted?: (service: string) => boolean;
  /**
   * Returns whether the user explicitly asked for a service. A service that a restore left stopped may start
   * only in that case. Defaults to `isStarted`.
   */
  isNamed?: (service: string) => boolean;
  /** See `AppRevision.optional_services`. */
  optionalServices?: string[];
  /**
   * Names of services that are not running and are either orphans or in inactive Compose profiles. A change
   * that would start one of them is rejected.
   */
  dormant?: string[];
  warnings?: string[];
  /** Throws if a new service would write to the data of an orphaned service that the deployment keeps. */
  checkOrphans?: (sharedData: readonly SharedData[]) => void;
  /**
   * Whether the revision only adapts global services to the current nodes; see `AppRevision.follows_nodes`.
   * Such a revision does not replace replicas that have exited.
   */
  followsNodes?: boolean;
}

/**
 * The services that an application has after a deployment, and which of them the deployment changes and
 * starts.
 */
type Selection = Omit<Next, "cause"> & Required<Pick<Next, "isChosen">>;

/** The state of an application before a change. */
interface Current {
  /** The desired revision. */
  revision: AppRevision;
  key: string;
  rollout: AppRollout | undefined;
  /**
   * Revisions whose replicas can be reused for unchanged services, in order of preference:
   * - the desired revision, unless its rollout has failed
   * - the serving revision, whose replicas receive the requests
   */
  bases: readonly AppRevision[];
  /** Services of a failed revision whose replicas still run and can be reused. */
  survivors: readonly ServiceRelease[];
}

/**
 * Changes applications. Each change creates a revision and stores it as the desired revision of the application. The node that
 * controls the application then rolls it out.
 */
export class AppChanges {
  readonly #options: AppChangesOptions;
  readonly #projects: ProjectGuard;

  constructor(options: AppChangesOptions) {
    this.#options = options;
    this.#projects = new ProjectGuard(options);
  }

  /** Deploys an application. Replicas of unchanged services are kept. */
  async deploy(
    application: Application,
    { backup, copies = 0, pullPolicy = "", only = [], recreated = [], ...options }: DeployOptions = {},
  ): Promise<Change> {
    const { name, contents } = application;
    const action = `deploy "${name.slice(0, 64)}"`;
    const services = checkApplication(application, action).map((service) => ({
      ...withTakenImage(service, options.takeOver),
      declaredBackup: service.template!.backup,
      declaredCopies: service.template!.volumeCopies,
    }));
    checkCopies(copies);
    checkTokenSources(application.sources, { client: options.client, action });
    checkProject(application.project, action);
    checkImages(application, action);
    parseBackup(backup);
    checkPullPolicy(pullPolicy);
    const { workloadSecrets } = this.#options;
    await checkSecrets(application, { workloadSecrets, action, signal: options.signal });
    for (const service of only) findService(services, service, action);
    if (options.takeOver !== undefined) {
      checkTakeOver(application, { ...options, takeOver: options.takeOver, action });
    }
    return await this.#change(name, { action, ...options, definesServices: true }, (current) => {
      const { merge } = application;
      const selection = merge === undefined || options.takeOver !== undefined
        ? replaced(services, { current, only })
        : this.#merged(services, { ...application, current, only, merge, action });
      const { services: all, isChosen } = selection;
      const kept = all.map(({ name }) => name).filter((service) => !isChosen(service));
      const folders = new AppDirectories(this.#options).ofNodes(name);
      this.#projects.requireHome(application, { ...options, folders, action, kept, isJob: false });
      if (only.length > 0 || current !== undefined) {
        checkApplication({ name, services: [...all], contents: [] }, action);
      }
      const remembered = new AppCopies(name, this.#options).remembered(
        baseOf(current),
        undeclaredOf(services),
      );
      return {
        ...selection,
        contents,
        deployed: application,
        project: selection.project ?? application.project ?? "",
        folders: application.folders,
        sources: application.sources ?? create(MountSourcesSchema),
        backup: backup ?? this.#rememberedBackup(name, baseOf(current)),
        copies: copies || remembered,
        cause: [merge === undefined ? "deploy" : "up", ...only].join(" "),
        policyOf: (service) => isChosen(service.name) ? pullPolicy || service.pullPolicy : undefined,
        isRenewed: (service) => recreated.includes(service),
      };
    });
  }

  /**
   * Merges the services that `up` declares with those already deployed. Throws `precondition` if an orphaned
   * service conflicts with the result.
   */
  #merged(
    declared: readonly Service[],
    { name, project, current, only, merge, action }: Pick<Application, "name" | "project"> & {
      current?: Current;
      only: readonly string[];
      merge: Merge;
      action: string;
    },
  ): Selection {
    const chosen = only.length > 0 ? only : declared.map(({ name }) => name);
    const { deployed, running, isRerun } = this.#activity(name, { current, chosen });
    const merged = mergeServices(declared, { deployed, chosen, merge });
    const { services, updated, orphans } = merged;
    const enabled = deployed.filter(({ isDisabled }) => !isDisabled).map(({ name }) => name);
    const checkOrphans = (sharedData: readonly SharedData[]) => {
      const problem = orphanProblem(merged, { application: name, deployed: enabled, running, sharedData });
      if (problem !== undefined) throw refusal(action, "precondition", problem);
    };
    checkOrphans([]);
    const warning = `these Compose files do not define ${
      orphans.join(", ")
    }; such services stay until you add --remove-orphans`;
    const stored = () => this.#options.store.content(baseOf(current)!.project);
    return {
      services,
      project: project && orphans.length > 0
        ? projectWithOrphans(project, { stored: stored(), orphans })
        : undefined,
      isChosen: (service) => updated.includes(service),
      isStarted: (service) => chosen.includes(service),
      isRerun,
      checkOrphans,
      optionalServices: [
        ...enabled.filter((service) => !chosen.includes(service) && !running.includes(service)),
        ...sideJobs(services, { chosen, running }),
      ],
      dormant: enabled.filter((service) =>
        !running.includes(service) && !declared.some(({ name }) => name === service)
      ),
      warnings: orphans.length === 0 || merge.ignoresOrphans ? [] : [warning],
    };
  }

  /**
   * Returns the deployed services, the names of the running services, and `isRerun`, which tests whether a
   * replica of a `chosen` service has completed.
   */
  #activity(name: string, { current, chosen }: { current?: Current; chosen: readonly string[] }) {
    const observed = observe(this.#options.core.replicas(name), current?.rollout);
    const survivors = current?.survivors.filter(({ replicaIds }) =>
      replicaIds.some((id) => observed.instances.get(id)?.workload.status === "running")
    );
    const releases = current?.bases.at(0)?.services ?? survivors ?? [];
    const ids = releases.filter(({ service }) => chosen.includes(service!.name)).flatMap(({ replicaIds }) =>
      replicaIds
    );
    return {
      deployed: releases.map(({ service }) => service!),
      running: runningServices(releases, observed),
      isRerun: (id: string) => ids.includes(id) && meets(id, { ...observed, condition: "completed" }),
    };
  }

  /**
   * Returns the number of copies and the backup policy that the application's next deployment gets if it
   * specifies neither.
   */
  protection(name: string, undeclared: Undeclared): { copies: number; backup?: BackupPolicy } {
    const before = baseOf(this.#current(name, `deploy "${name.slice(0, 64)}"`));
    // When the client calls this, paths in managed directories are still bind mounts in its request. So add
    // the volumes behind those paths.
    const managed = this.#options.store.folders(name).rootMounts
      .filter(({ service, mount }) => mount!.type === "volume" && undeclared.services.includes(service));
    const volumes = [...undeclared.volumes, ...managed.map(({ mount }) => mount!.source)];
    return {
      copies: new AppCopies(name, this.#options).remembered(before, { ...undeclared, volumes }),
      backup: this.#rememberedBackup(name, before),
    };
  }

  /**
   * Returns the backup policy that a deployment without `--backup` inherits: the policy of the revision
   * `before` or, without one, the policy saved when the application was removed.
   */
  #rememberedBackup(name: string, before: AppRevision | undefined): BackupPolicy | undefined {
    return before ? before.backup : new AppDirectories(this.#options).ofNodes(name).keptBackup?.policy;
  }

  /**
   * Returns the directory record to keep after an application is removed. It includes the backup policy, so
   * that a later deployment can inherit it.
   */
  #directoriesAfterRemoval(name: string, action: string) {
    const { store, appVolumes } = this.#options;
    const directories = {
      ...new AppDirectories(this.#options).of(name),
      claims: claimsToStore(name, this.#options),
    };
    const { isRemoving, revision } = store.record(name)!;
    if (isRemoving || store.revision(name, revision) === undefined) return directories;
    const policy = baseOf(this.#current(name, action))!.backup;
    const volumeIds = appVolumes.used(name).map(({ id }) => id);
    return { ...directories, keptBackup: policy && create(KeptBackupSchema, { policy, volumeIds }) };
  }

  /**
   * Rolls back to revision `number`, by creating a new revision with the same settings. If `number` is 0, rolls back to the
   * previous revision that received requests. Throws `precondition` if that would have no effect.
   */
  async rollback(
    name: string,
    number: number,
    options: ChangeOptions & Restoring & { choices?: MountChoice[] } = {},
  ): Promise<Change> {
    const action = `roll back "${name}"`;
    let before: Current | undefined;
    const change = await this.#change(name, { action, ...options }, (current) => {
      before = required(current, name);
      const earlier = this.#earlier(before, { name, number, action });
      const services = earlier.services.map(({ service }) => service!);
      options.check?.(services, servicesOf(current!));
      const { choices = [] } = options;
      const problem = choiceProblem(choices, services);
      if (problem !== undefined) throw refusal(action, "invalid", problem);
      return {
        services,
        sources: create(MountSourcesSchema, { choices }),
        // If the application has a home directory, only an admin's rollback restores the earlier Compose
        // files. A less privileged token may have stored them, and `checkout` would write them to a new home
        // node.
        project: isAdmin(options.client) || !this.#options.store.folders(name).home
          ? earlier.project
          : undefined,
        cause: `rollback to ${earlier.number}`,
        isNamed: (service) =>
          earlier.services.some((release) =>
            release.service!.name === service && changesTemplate(release, baseOf(current)!.services)
          ),
      };
    });
    if (!isNoChange(change.plan.changes)) return change;
    const { key, rollout } = before!;
    const reason = `revision ${numberOf(rollout?.serving ?? "")} is already running with these settings`;
    const advice = `"hypercore apps ${name}" lists the other revisions`;
    if (change.revision === rollout?.serving) throw refusal(action, "precondition", `${reason}; ${advice}`);
    if (change.revision !== key) {
      change.plan.notes.push(`${reason}, so this only drops the failed update; ${advice}`);
    }
    return change;
  }

  /**
   * Returns an application's record of host directories, and the nodes on which the application has used
   * those directories.
   */
  async folders(name: string, options: ChangeOptions): Promise<GetFoldersResponse> {
    // Taking the lock also fetches the records that the previous change wrote on another node.
    const lock = await this.#options.locks.take(name, { action: `deploy "${name}"`, ...options });
    try {
      const uses = this.#options.folders.uses().filter(({ owner }) => owner === name);
      const directories = new AppDirectories(this.#options).of(name);
      const { store, nodeId, nodeName } = this.#options;
      const isDeployed = store.record(name)?.isRemoving === false;
      const present = isDeployed ? servicesOf(this.#current(name, `deploy "${name}"`)!) : [];
      return create(GetFoldersResponseSchema, {
        node: nodeName,
        nodeId,
        isDeployed,
        folders: { ...directories, updatedImages: withPresentImages(directories.updatedImages, present) },
        hasHome: this.#options.volumeRecords.homes.assigned(name) !== undefined,
        homes: uses.map(({ nodeName, paths }) => ({ node: nodeName, paths })),
      });
    } finally {
      await lock.release();
    }
  }

  /**
   * Makes a directory on this node the project directory of an application. If the application has a home
   * node, this node becomes the new one. Throws `denied` if the caller uses a token instead of being root on
   * this node.
   */
  async takeHome(name: string, folder: string, options: ChangeOptions): Promise<void> {
    const { nodeId, nodeName: node, nowMs, volumeRecords: { homes } } = this.#options;
    const action = `check out "${name}"`;
    await this.#recordForRoot(name, { action, ...options }, async (directories) => {
      const before = homes.assigned(name);
      await homes.assign(name, before && homeNodeAt(before, { node, nodeId, nowMs: nowMs() }));
      return withHome(directories, { node, nodeId, folder });
    });
  }

  /** Implements `AppService.ReservePaths`. */
  async reservePaths(
    name: string,
    { isReserved, ...options }: ChangeOptions & { isReserved: boolean },
  ): Promise<void> {
    const action = `deploy "${name}"`;
    await this.#recordForRoot(
      name,
      { action, ...options },
      (directories) => ({ ...directories, hasReservedPaths: isReserved }),
    );
  }

  async #recordForRoot(
    name: string,
    options: ChangeOptions & { action: string },
    next: (directories: Directories) => Directories | Promise<Directories>,
  ): Promise<void> {
    const { store, locks, nodeId } = this.#options;
    requireRoot(options.client, options.action);
    const lock = await locks.take(name, options);
    try {
      await store.putDirectories(name, await next(store.folders(name)));
    } finally {
      await lock.release(nodeId);
    }
  }

  /**
   * Returns the Compose files of the desired revision, or of the serving revision if the rollout has failed.
   * Throws the same errors as {@linkcode readProject}.
   */
  project(name: string): GetProjectResponse {
    const action = `check out "${name}"`;
    return readProject(baseOf(required(this.#current(name, action), name))!, { ...this.#options, action });
  }

  /** Changes the number of replicas of the services in `replicas`. */
  async scale(
    name: string,
    replicas: Readonly<Record<string, number>>,
    options: ChangeOptions = {},
  ): Promise<Change> {
    const action = `scale "${name}"`;
    return await this.#change(name, { action, ...options }, (current) => {
      const services = servicesOf(required(current, name));
      for (const service of Object.keys(replicas)) findService(services, service, action);
      const counts = new Map(Object.entries(replicas));
      const scaled = services.map((service) => {
        const count = counts.get(service.name);
        if (count === undefined) return service;
        const { declaredReplicas = service.replicas } = service;
        return { ...service, replicas: count, declaredReplicas, isDisabled: count === 0 };
      });
      checkApplication({ name, services: scaled, contents: [] }, action);
      const text = Object.entries(replicas).map(([service, count]) => `${service}=${count}`).join(" ");
      return { services: scaled, cause: `scale ${text}`, isNamed: (service) => counts.has(service) };
    });
  }

  /** Reruns the completed or failed replicas with these ids, in new containers with the same images. */
  async rerun(name: string, ids: readonly string[], options: ChangeOptions = {}): Promise<Change> {
    return await this.#change(name, { action: `restart "${name}"`, ...options }, (current) => {
      const releases = baseOf(required(current, name))!.services;
      const others = releases.filter(({ replicaIds }) => !replicaIds.some((id) => ids.includes(id)));
      const { running } = this.#activity(name, { current, chosen: [] });
      return {
        services: servicesOf(current!),
        cause: "restart",
        isRerun: (id) => ids.includes(id),
        isStarted: () => false,
        isNamed: (name) => !others.some(({ service }) => service!.name === name),
        optionalServices: others.map(({ service }) => service!.name)
          .filter((service) => !running.includes(service)),
      };
    });
  }

  /**
   * Replaces replicas that cannot simply be started again: failed replicas, stopped replicas on lost nodes
   * and, if `reruns` is set, completed replicas. `only` names the services; an empty list means all.
   */
  async revive(
    name: string,
    only: readonly string[],
    options: ChangeOptions & { reruns?: boolean; areDependencies?: boolean } = {},
  ): Promise<Change> {
    const action = `start "${name}"`;
    return await this.#change(name, { action, ...options }, (current) => {
      const services = servicesOf(required(current, name));
      for (const service of only) findService(services, service, action);
      const chosen = only.length > 0 ? withDependencies(services, only) : services.map(({ name }) => name);
      const named = options.areDependencies ? [] : only.length > 0 ? only : chosen;
      const { dataImages } = this.#options;
      dataImages.requireNamed(name, { resumed: chosen.filter((each) => !named.includes(each)), action });
      // If the user starts a service that a restore left stopped, its newer version runs on older data. So
      // the service's completed dependencies, such as a database migration, may run again too.
      const startsNewer = dataImages.leftStopped(name).some((service) => named.includes(service));
      const { running, isRerun } = this.#activity(name, { current, chosen });
      return {
        services,
        cause: "start",
        isStarted: (service) => chosen.includes(service),
        isNamed: (service) => (startsNewer ? chosen : named).includes(service),
        isRerun: options.reruns ? isRerun : undefined,
        optionalServices: sideJobs(services, { chosen, running }),
      };
    });
  }

  async setImage(
    name: string,
    { service, imageRef }: { service: string; imageRef: string },
    options: ChangeOptions = {},
  ): Promise<Change> {
    const action = `update "${name}"`;
    return await this.#change(name, { action, ...options }, (current) => {
      const services = servicesOf(required(current, name)).map((each) =>
        each.name === service
          ? ({ ...each, template: { ...each.template!, imageRef, imageDigest: "" } })
          : each
      );
      checkApplication({ name, services, contents: [] }, action);
      const policyOf = (each: Service) => each.name === service ? updatePolicy(each) : undefined;
      const isNamed = (each: string) => each === service;
      return { services, policyOf, isNamed, updated: service, cause: `update ${service}` };
    });
  }

  /**
   * Replaces permanently stopped replicas of the desired revision. The replacements have new workload ids, because a stopped
   * workload never starts again.
   */
  async replace(name: string, ids: readonly string[]): Promise<Change> {
    return await this.#change(name, { action: `repair "${name}"`, isRepair: true }, (current) => ({
      services: servicesOf(required(current, name)),
      cause: "replacement of stopped replicas",
      isUsable: (id) => !ids.includes(id),
    }));
  }

  /**
   * Adapts the application's global services to the current set of nodes, and drops the replicas with these
   * ids. Throws `precondition` during a rollout, or if nothing would change.
   */
  async followNodes(name: string, ids: readonly string[]): Promise<void> {
    const action = `adapt "${name}" to its nodes`;
    const { plan } = await this.#change(name, { action, isRepair: true }, (current) => {
      const { key, rollout } = required(current, name);
      if (rollout?.revision !== key || rollout.phase === "rolling") {
        throw refusal(action, "precondition", "it is rolling out");
      }
      const isUsable = (id: string) => !ids.includes(id);
      return { services: servicesOf(current!), cause: "change of nodes", followsNodes: true, isUsable };
    });
    if (isNoChange(plan.changes)) {
      throw refusal(action, "precondition", "its nodes have changed back meanwhile");
    }
  }

  /**
   * Marks an application for removal. The node that controls it then stops the replicas and deletes the records. Throws `unavailable`
   * if a volume to delete is on an unreachable node.
   */
  async remove(
    name: string,
    { removesVolumes, onlyIfWithheld, ...options }: ChangeOptions & {
      removesVolumes: boolean;
      onlyIfWithheld?: boolean;
    },
  ): Promise<Removal> {
    const { store, locks, core, appVolumes, nodeId } = this.#options;
    const action = `remove "${name}"`;
    const lock = await locks.take(name, { action, ...options });
    try {
      const record = store.record(name);
      if (record === undefined) throw notFound(name);
      const volumes = appVolumes.of(name);
      const away = volumes().find((each) =>
        removesVolumes && each.keptFor === undefined && core.unreachable([each.nodeId]).length > 0
      );
      if (away !== undefined) {
        const reason =
          `node "${away.nodeName}" with volume "${away.name}" is unreachable; remove it without --volumes`;
        throw refusal(action, "unavailable", reason);
      }
      // Remember the serving images only if no rollout is in progress. During a rollout, a database may
      // already have been upgraded by the newer image.
      const rollout = store.rollout(name)?.value;
      if (rollout?.revision === record.revision && rollout.phase !== "rolling") {
        const serving = store.revision(name, rollout.serving)?.services ?? [];
        await this.#options.imageChoice.keep(name, serving.map(({ service }) => service!));
      }
      await this.#options.imageChoice.keepServiceImages(name, store.releases(name));
      await this.#options.dataImages.noteRemoval(name);
      await store.putHostnames(name, this.#inheritedNames(name));
      await store.putDirectories(name, this.#directoriesAfterRemoval(name, action));
      if (onlyIfWithheld && !store.isWithheld(name)) {
        throw refusal(action, "already-exists", "it may already have served clients");
      }
      await this.#leaveHome(name, { keepsVolumes: !removesVolumes && volumes().length > 0 });
      await store.putRecord(name, {
        ...record,
        isRemoving: true,
        removesVolumes,
        byMinority: !core.hasMajority,
      }, { client: options.client, action, definesServices: false });
      const services = store.revision(name, record.revision)?.services ?? [];
      const revision = BigInt(numberOf(record.revision));
      return {
        plan: create(PlanSchema, { revision, changes: changesBetween(services, []) }),
        removesVolumes,
        volumes,
      };
    } finally {
      await lock.release(nodeId);
    }
  }

  async #change(
    name: string,
    options: ChangeOptions & { action: string; isRepair?: boolean; definesServices?: boolean },
    next: (current: Current | undefined) => Next,
  ): Promise<Change> {
    const { store, core, folders, leftVolumes, volumeRecords: { homes }, nodeId } = this.#options;
    const locks = [await this.#options.locks.take(name, options)];
    let isChanged = false;
    try {
      const { client, action, definesServices = false } = options;
      const author = { client, action, definesServices };
      // The store checks the author again when it writes. Checking here too makes a dry run fail, and keeps a
      // rejected change from writing any other record.
      checkAuthor(name, { ...author, store });
      const current = this.#current(name, options.action);
      if (current === undefined && store.names.size >= MAX_APPLICATIONS) {
        throw refusal(
          options.action,
          "exhausted",
          `the limit of ${MAX_APPLICATIONS} applications is reached; remove unused ones`,
        );
      }
      const asked = next(current);
      const before = current === undefined ? [] : servicesOf(current);
      const { services, folders: guarded, warnings: dataWarnings } = await this.#guard(name, asked, options);
      const moved = {
        ...guarded,
        isFromDocker: current === undefined ? options.takeOver !== undefined : guarded.isFromDocker,
        updatedImages: updatedImages(guarded.updatedImages, {
          ...asked,
          before,
          isDeployed: asked.deployed && asked.isChosen,
        }),
      };
      const home = this.#homeNodeAfter(name, {
        deployed: asked.deployed,
        takeOver: options.takeOver,
        isNew: current === undefined,
        leavesPlace: isRoot(options.client) && moved.wantsCopies && !store.folders(name).wantsCopies,
        folders: moved,
        services,
      });
      const wanted = { ...asked, services: options.isRepair ? services : withHomeTies(services, home) };
      const images = await this.#options.imageChoice.choose(name, { ...options, ...wanted, before });
      const inherited = { ...this.#inheritedNames(name), ...options.takeOver?.hostnames };
      const { revision, key, contents, project, isNew } = this.#revise(name, {
        inherited,
        current,
        author,
        ...wanted,
        services: images.services,
      }, options);
      const changes = changesBetween(current?.bases[0]?.services ?? [], revision.services);
      this.#requireNamed(name, { ...options, asked, revision, changes });
      const notes = dataNotes(revision.services.map(({ service }) => service!), {
        changes,
        uses: folders.uses().filter(({ owner }) => owner === name),
        isReachable: (id) => core.unreachable([id]).length === 0,
        isInPlace: (path, node) => leftVolumes.isInPlace(path, node),
      });
      const plan = create(PlanSchema, { revision: revision.number, changes, ...notes });
      const copies = new AppCopies(name, this.#options).explain(revision, {
        before: baseOf(current),
        given: wanted.copies,
      });
      plan.warnings.push(...asked.warnings ?? []);
      plan.details.push(...copies.details);
      plan.warnings.push(...dataWarnings, ...images.warnings, ...copies.warnings);
      plan.lastingWarnings.push(...dataWarnings, ...copies.lastingWarnings);
      if (options.isDryRun) {
        plan.warnings.push(
          ...await this.#options.preflight.checkRebuilds(name, { key, value: revision, changes, ...options }),
        );
      }
      if (!isNew) {
        if (!options.isDryRun && project !== undefined && isAdmin(options.client)) {
          await this.#keepProject(name, { key, project }, options);
        }
        if (!options.isDryRun) {
          await store.putDirectories(name, moved);
          await homes.assign(name, home);
        }
        isChanged = !options.isDryRun && (await images.commit() || asked.sources !== undefined);
        return { plan, revision: key };
      }
      const left = options.isRepair ? [] : leftVolumes.find(name, revision.services, options.action);
      const problem = joinProblem(revision.services.map(({ service }) => service!), {
        application: name,
        before,
        // Volumes that will be moved before the rollout do not tie their services to the nodes that they are
        // on now.
        nodesOf: (volume) =>
          left.some(({ volumes }) => volumes.includes(volume))
            ? []
            : this.#options.volumeRecords.holders(volume).map(({ nodeName }) => nodeName),
        declaredBy: (slotId) => this.#options.volumeRecords.declaredBy(slotId),
      });
      if (problem !== undefined) throw refusal(options.action, "precondition", problem);
      const addresses = await this.#lockAddresses(name, revision, { locks, ...options });
      if (!options.isRepair) {
        const checked = await this.#options.preflight.check(
          name,
          {
            key,
            value: revision,
            sourceNodes: sourceNodes(revision.services, { folders: asked.folders, home }),
            covered: asked.deployed &&
              mirroredProject(revision.services.map(({ service }) => service!), moved),
            left,
            ...options,
          },
        );
        const { plannedNodes, forcedOrders, sharedData, volumeNodes, warnings } = checked;
        asked.checkOrphans?.(sharedData);
        revision.sharedData = sharedData;
        revision.plannedNodes = plannedNodes;
        revision.forcedOrders = forcedOrders;
        plan.notes.push(...paceNotes(revision, changes));
        plan.volumeNodes = volumeNodes;
        plan.warnings.push(...warnings);
      }
      const growth = store.growthOf(name, { key, value: revision }, contents);
      using capacity = await this.#options.garbage.reserve(name, growth, options);
      plan.warnings.push(...capacity.warnings);
      const conversions = options.convertsFirst
        ? new AppCopies(name, this.#options).conversions(revision)
        : [];
      if (conversions.length > 0) return { plan, revision: key, conversions };
      if (options.isDryRun) return { plan, revision: key };
      for (const group of left) await leftVolumes.bring(group, options);
      isChanged = true;
      await store.putHostnames(name, inherited);
      const stored = {
        ...moved,
        claims: claimsToStore(name, { ...this.#options, next: revision }),
        dockerMigration: options.takeOver?.isLocal
          ? create(DockerMigrationSchema, {
            node: this.#options.nodeName,
            nodeId,
            atMs: this.#options.nowMs(),
          })
          : moved.dockerMigration,
      };
      // If the deployment has copied data into volumes, mark the copies as complete only after the
      // application's record is stored. If this agent dies before that, the source data is still the one in
      // use.
      const hasCopies = Boolean(asked.sources?.copyId);
      if (hasCopies) await store.putPendingDirectories(name, { revision: key, folders: stored });
      else await store.putDirectories(name, stored);
      await homes.assign(name, home);
      const byMinority = !core.hasMajority;
      // Wakes the controller, which starts the replicas.
      await store.putRecord(name, {
        revision: key,
        isRemoving: false,
        removesVolumes: false,
        byMinority,
        addresses,
      }, { ...author, revision, contents });
      if (hasCopies) await store.putDirectories(name, stored);
      await images.commit();
      return { plan, revision: key };
    } finally {
      await Promise.all(locks.map((lock) => lock.release(isChanged ? nodeId : undefined)));
    }
  }

  /**
   * Throws `precondition` if the change would start a service that a restore left stopped, although the user
   * did not ask for that service.
   */
  #requireNamed(
    name: string,
    { asked, revision, changes, action, isRepair }: Pick<Plan, "changes"> & {
      asked: Next;
      revision: AppRevision;
      action: string;
      isRepair?: boolean;
    },
  ): void {
    const { isStarted, isNamed = isStarted, deployed } = asked;
    const active = revision.services.filter(({ replicaIds }) => replicaIds.length > 0)
      .map(({ service }) => service!);
    const names = active.map(({ name }) => name);
    const renewed = names.filter((name) =>
      changes.some((change) => change.service === name && !["keep", "configure"].includes(change.action))
    );
    const started = names.filter((name) => renewed.includes(name) || isStarted?.(name));
    // Starting a service also starts its stopped dependencies, except during a repair or `up`.
    const resumed = isRepair || deployed?.merge !== undefined ? [] : withDependencies(active, started);
    const isUnnamed = (service: string) => !isNamed?.(service);
    this.#options.dataImages.requireNamed(name, {
      resumed: resumed.filter(isUnnamed),
      renewed: renewed.filter(isUnnamed),
      action,
    });
  }

  #homeNodeAfter(name: string, change: Omit<HomeNodeChange, "node" | "nodeId" | "nowMs" | "isElsewhere">) {
    const { core, volumeRecords, nodeName: node, nodeId, nowMs } = this.#options;
    const isElsewhere = ({ name: service, template }: Service) =>
      [
        ...requestedVolumes(template!).flatMap((volume) => volumeRecords.holders(volume)),
        ...core.replicas(name).filter(({ workload }) => workload.sourceRequest!.replica!.service === service),
      ].some((each) => each.nodeId !== nodeId);
    const before = volumeRecords.homes.assigned(name);
    return homeNodeAfter(before, { ...change, node, nodeId, isElsewhere, nowMs: nowMs() });
  }

  /**
   * Deletes the home node assignment of an application that is being removed. The assignment is kept for the
   * next `up` if volumes remain, or if the project was migrated from Docker.
   */
  async #leaveHome(name: string, { keepsVolumes }: { keepsVolumes: boolean }): Promise<void> {
    const { homes } = this.#options.volumeRecords;
    const home = homes.assigned(name);
    if (home === undefined) return;
    const isKept = keepsVolumes || home.isMovedIn;
    await homes.assign(name, isKept ? { ...home, replicas: {} } : undefined);
  }

  /**
   * Stores Compose files whose changes do not affect the services (an edited comment, for example) in the
   * existing revision.
   */
  async #keepProject(
    name: string,
    { key, project }: { key: string; project: Content },
    options: ChangeOptions & { action: string },
  ): Promise<void> {
    const { store, garbage } = this.#options;
    const value = store.revision(name, key)!;
    // Skip the update during a rollout, because the rollout's controller also writes the revision.
    if (value.project.endsWith(project.digest) || store.rollout(name)?.value.phase === "rolling") return;
    const { added } = store.growthOf(name, { key, value }, [project]);
    using _capacity = await garbage.reserve(name, { added, contents: [] }, options);
    await store.replaceProject(name, key, project);
  }

  /**
   * Returns the services of a change, with their mounts pointed at the volumes that currently hold their
   * data. Only deployments and rollbacks are checked for data loss and can be rejected.
   */
  async #guard(
    application: string,
    { services, folders: given, deployed, sources, isChosen = () => true }: Next,
    { action, client, scope, isDryRun, signal }: ChangeOptions & { action: string },
  ): Promise<Guarded> {
    const known = new AppDirectories(this.#options);
    const folders = sources ? known.after(application, { given, action }) : known.ofNodes(application);
    // If a host directory has been converted to a volume, every change must mount the volume instead of the
    // outdated directory.
    const all = services.map((each) => withDirectoryVolumes(each, folders.volumes));
    if (sources === undefined) return { services: all, folders, warnings: [] };
    const chosen = all.filter(({ name }) => isChosen(name));
    const guarded = await this.#options.dataGuard.check(
      { application, services: chosen, sources, folders, action, scope, isDryRun },
      signal,
    );
    const result = {
      ...guarded,
      services: all.map((each) => guarded.services[chosen.indexOf(each)] ?? each),
    };
    const asking = { ...result, client, action, isChosen };
    if (deployed !== undefined) return { ...result, folders: this.#projects.afterDeploy(deployed, asking) };
    return { ...result, folders: this.#projects.afterRollback(result.services, asking) };
  }

  /**
   * Locks the names, domains, volumes and ports that a revision adds to an application, so that no other application or workload
   * can take them concurrently. Returns all names, domains, volumes and ports of the revision, in the format `KIND/VALUE`. Throws
   * `already-exists` with the current owner if one is taken.
   */
  async #lockAddresses(
    name: string,
    { services }: AppRevision,
    { locks, action, signal, client }: ChangeOptions & { action: string; locks: Lock[] },
  ): Promise<string[]> {
    const { store, uniqueness } = this.#options;
    let addresses: Address[];
    try {
      addresses = applicationAddresses(name, services.map(({ service }) => service!));
    } catch (error) {
      throw refusal(action, "invalid", reasonOf(error));
    }
    const known = store.record(name)?.addresses ?? [];
    const added = addresses.filter(({ kind, value }) => !known.includes(`${kind}/${value}`))
      .map((address) => ({ ...address, sharesDomain: client?.scope === undefined }));
    try {
      for await (const lock of uniqueness.lockAll(added, applicationId(name), signal)) locks.push(lock);
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "already-exists") throw error;
      throw refusal(action, error.code, reasonOf(error).replace(/^Cannot [^:]*: /, ""));
    }
    return addresses.map(({ kind, value }) => `${kind}/${value}`);
  }

  /** Returns the next revision. If the change has no effect, returns the current desired revision. */
  #revise(
    name: string,
    next: Next & { current: Current | undefined; inherited: InheritedNames; author: Author },
    { by, client, isDryRun, takeOver }: ChangeOptions,
  ) {
    const { store, core, newId, nowMs } = this.#options;
    const { current, cause, isRenewed, followsNodes, isRerun, inherited } = next;
    const contentKey = contentKeyAfter(current?.revision);
    const { services: named, contents } = withKeyedNames(
      { services: next.services, contents: next.contents ?? [] },
      { application: name, key: contentKey },
    );
    const project = typeof next.project === "object" ? projectContent(next.project, contentKey) : undefined;
    const earlierProject = typeof next.project === "string" ? next.project : baseOf(current)?.project;
    const backup = next.backup?.everySeconds === 0 ? undefined : next.backup ?? baseOf(current)?.backup;
    const asked = next.copies ?? baseOf(current)?.copies;
    const copies = asked === 1 ? 0 : asked;
    const bases = current?.bases ?? [];
    const earlier = bases.flatMap((base) => base.services);
    const services = new AppCopies(name, this.#options).apply(withBackups(named, backup), {
      copies: asked ?? 0,
      earlier: [...earlier, ...current?.survivors ?? []],
    });
    const ended = new Set(
      core.replicas(name).filter(({ workload }) => workload.status === "failed")
        .map(({ workload }) => workload.id),
    );
    const observed = observe(core.replicas(name), current?.rollout);
    for (const { id, release } of bases.flatMap((base) => desiredReplicas(base))) {
      const isLost = isSuspended(id, observed) && !observed.instances.get(id)?.isLive;
      const isStarted = next.isStarted?.(release.service!.name);
      if (isLost && isStarted) ended.add(id);
      const staysFailed = !(isStarted ?? !runsOnce(release.service!.template!));
      if (staysFailed && current?.rollout?.servingIds.includes(id)) ended.delete(id);
    }
    const releases = releasesOf(services, {
      bases: [...bases, { services: current?.survivors ?? [] }],
      isRenewed,
      isRerun,
      keepsOutdated: (service) => next.sources === undefined || next.isChosen?.(service) === false,
      isUsable: (id) =>
        (followsNodes || (!core.isStopped(id) && !ended.has(id))) && next.isUsable?.(id) !== false,
      liveNodes: this.#options.view.liveNodes(),
      newId,
    });
    // Check this before the client's role. An error about the role would suggest a remedy that does not fix
    // this problem.
    checkReleases(name, { ...next.author, store, releases });
    for (const release of releases) {
      const template = release.service!.template!;
      const isStarted = startsReplicas(release, earlier);
      // Reject a change that would start an inactive service. A client that converts directories to managed
      // directories has stopped their services itself, so only its dry run is checked.
      if (
        isStarted && next.dormant?.includes(release.service!.name) && changesTemplate(release, earlier) &&
        (isDryRun || !next.folders?.volumes.length)
      ) {
        const service = `${name}/${release.service!.name}`;
        const reason =
          `this would start ${service}, which is not active in these files; first run "hypercore rm ${service}"`;
        throw refusal(`deploy "${name}"`, "precondition", reason);
      }
      if (isStarted || changesTemplate(release, earlier)) {
        checkHostRole(template, client);
        checkEntry(template, { store, application: name, client });
      }
      // Reject an unpinned image early. The placer would also reject it, but only after the rollout has
      // stopped other replicas.
      if (isStarted && client !== undefined && !isDryRun) checkPinnedImage(template);
    }
    const isCurrent = current !== undefined && bases[0] === current.revision &&
      isSameBackups(current.revision, { services, backup }) &&
      isSameCopies(current.revision, { services, copies });
    const changes = changesBetween(current?.revision.services ?? [], releases);
    if (isCurrent && isNoChange(changes)) {
      return { revision: current.revision, key: current.key, contents, project, isNew: false };
    }
    const number = numberOf(current?.key ?? "") + 1;
    const revision = create(AppRevisionSchema, {
      number: BigInt(number),
      services: releases.map((release) => withHostnames(release, { application: name, inherited })),
      createdAtMs: BigInt(nowMs()),
      createdBy: by ?? "",
      cause,
      backup,
      copies,
      contentKey,
      project: project ? `content/${name}/${project.digest}` : earlierProject,
      followsNodes,
      optionalServices: next.optionalServices,
      isRepetition: isCurrent && changes.every(({ action }) => ["keep", "recreate"].includes(action)),
      stoppedServices: next.sources?.stoppedServices.filter((each) =>
        earlier.some(({ service }) => service!.name === each)
      ),
      isWithheld: takeOver !== undefined,
      opensWith: takeOver?.opensWith,
      previous: current?.key ?? "",
    });
    return {
      revision,
      key: revisionKey(number, newId()),
      contents: contents.concat(project ?? []),
      isNew: true,
    };
  }

  #inheritedNames(name: string): InheritedNames {
    const { store, core } = this.#options;
    // The serving revision takes precedence over the desired one, because its replicas wrote the data.
    const releases = [store.record(name)?.revision, store.rollout(name)?.value.serving]
      .flatMap((key) => store.revision(name, key ?? "")?.services ?? []);
    return inheritedNames(name, { stored: store.hostnames(name), releases, instances: core.replicas(name) });
  }

  #current(name: string, action: string): Current | undefined {
    const { store, core } = this.#options;
    const record = store.record(name);
    if (record === undefined) return undefined;
    if (record.isRemoving) throw refusal(action, "precondition", "it is being removed");
    const revision = store.revision(name, record.revision);
    if (revision === undefined) throw notReceived(action, record.revision);
    const rollout = store.rollout(name)?.value;
    const hasFailed = rollout?.phase === "failed" && rollout.revision === record.revision;
    const serving = store.revision(name, rollout?.serving ?? "");
    const bases = [hasFailed ? undefined : revision, serving].filter((each) => each !== undefined);
    const survivors = hasFailed ? survivorsOf(revision, rollout, core.replicas(name)) : [];
    return { revision, key: record.revision, rollout, bases: [...new Set(bases)], survivors };
  }

  /**
   * Returns the revision to roll back to: revision `number`, or the result of {@linkcode earlierRevision} if
   * `number` is 0.
   */
  #earlier(
    { key: desired, rollout }: Current,
    { name, number, action }: { name: string; number: number; action: string },
  ): AppRevision {
    const { store } = this.#options;
    const revisions = store.revisions(name);
    const found = number > 0
      ? revisions.find(({ key }) => numberOf(key) === number && !isPartial(key))?.value
      : earlierRevision(revisions, { desired, rollout });
    if (found !== undefined && store.hasContents(found)) return found;
    const known = [...new Set(revisions.map(({ value }) => value.number))].join(", ");
    const policy =
      `the cluster keeps the last ${MAX_REVISIONS}, and fewer if its storage for revisions is full`;
    const advice = "deploy the earlier files again";
    if (found !== undefined) {
      throw refusal(
        action,
        "not-found",
        `this node does not have the files of revision ${found.number}; ${advice}`,
      );
    }
    if (number > numberOf(desired)) {
      throw refusal(action, "not-found", `there is no revision ${number}, only ${known}`);
    }
    if (number > 0) {
      const reason =
        `revision ${number} was removed, because ${policy}; choose one of ${known}, or ${advice}`;
      throw refusal(action, "not-found", reason);
    }
    const reason = revisions.length < numberOf(desired)
      ? `none of the remaining revisions (${known}) has received requests with other settings, and the others were removed, ` +
        `because ${policy}; ${advice}`
      : "no earlier revision with other settings has received requests";
    throw refusal(action, "precondition", reason);
  }
}

/**
 * Selects the services for `deploy`. Normally the declared services replace all existing ones. If `only`
 * names some services, those are replaced and the others are kept.
 */
function replaced(
  declared: readonly Service[],
  { current, only }: { current?: Current; only: readonly string[] },
): Selection {
  const isChosen = (service: string) => only.length === 0 || only.includes(service);
  const others = (current === undefined ? [] : servicesOf(current)).filter(({ name }) => !isChosen(name));
  return {
    services: [...others, ...declared.filter(({ name }) => isChosen(name))],
    isChosen,
    isStarted: isChosen,
  };
}

/** Returns the pull policy for a command that asks for the newest image. */
function updatePolicy({ pullPolicy }: Service): string {
  return pullPolicy === "never" ? pullPolicy : "always";
}

/**
 * Returns the revision on which a change is based: the desired revision, or the serving revision if the
 * rollout has failed.
 */
function baseOf(current: Current | undefined): AppRevision | undefined {
  return current?.bases[0] ?? current?.revision;
}

function servicesOf(current: Current): Service[] {
  return baseOf(current)!.services.map(({ service }) => service!);
}

/** Throws `not-found` unless one of the services has this name. */
export function findService(services: readonly Service[], name: string, action: string): void {
  if (services.some((service) => service.name === name)) return;
  const known = services.map((service) => service.name).join(", ");
  throw refusal(action, "not-found", `it has no service "${name.slice(0, 64)}", only ${known}`);
}

function required(current: Current | undefined, name: string): Current {
  if (current === undefined) throw notFound(name);
  return current;
}

/** Services with the contents of their files. */
interface Files {
  services: readonly Service[];
  contents: readonly Content[];
}

/**
 * Returns the HMAC key for naming an application's file contents: the key of the previous revision, or a new
 * random key.
 */
export function contentKeyAfter(previous: { contentKey: Uint8Array } | undefined): Uint8Array {
  return previous?.contentKey.length ? previous.contentKey : new Uint8Array(randomBytes(KEY_BYTES));
}

/**
 * Renames the file contents of a request from their plain digests to an HMAC-SHA-256 of those digests. The
 * names are published in workload states, where a plain digest would let anyone test guesses of a password.
 *
 * Each application has its own key. A key derived from the cluster's secret would change with each
 * revocation, and the next deploy would then replace all replicas.
 */
export function withKeyedNames(
  { services, contents }: Files,
  { application, key }: { application: string; key: Uint8Array },
): Files {
  const keyed = (digest: string) => createHmac("sha256", key).update(digest).digest("hex").slice(0, 32);
  const prefix = `content/${application}/`;
  const records = new Map(contents.map(({ digest }) => [prefix + digest, prefix + keyed(digest)]));
  return {
    contents: contents.map((content) => ({ ...content, digest: keyed(content.digest) })),
    services: services.map((service) => {
      const template = service.template!;
      const files = template.files.map((file) => ({
        ...file,
        record: records.get(file.record) ?? file.record,
      }));
      return { ...service, template: { ...template, files } };
    }),
  };
}
