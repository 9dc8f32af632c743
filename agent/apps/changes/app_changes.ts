import { create } from "@bufbuild/protobuf";
import type { GetFoldersResponse, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type MountChoice, MountSourcesSchema } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import type { GetProjectResponse } from "../../../proto/gen/hypercore/v1/project_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { isAdmin } from "../../rpc/principal.ts";
import { choiceProblem } from "../../spec/home/mount_sources.ts";
import { readProject } from "./app_projects.ts";
import type { Removal } from "../volumes/app_volumes.ts";
import { checkApplication } from "../validation/check_application.ts";
import { sideJobs } from "./merge.ts";
import { isNoChange, type Restoring } from "../core/plan.ts";
import { changesTemplate, withDependencies } from "../core/releases.ts";
import type { AppChangesOptions, Change, ChangeOptions } from "./types.ts";
import { activityOf, baseOf, type Current, currentOf, findService, required, servicesOf } from "./current.ts";
import { rollbackTarget } from "./rollback_target.ts";
import { checkRoutes } from "./weaker_routes.ts";
import { Deployer } from "./deploy.ts";
import { Remover } from "./removal.ts";
import { HostDirectories } from "./host_directories.ts";
import { ChangeApplier } from "./apply.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/**
 * Changes applications. Each change creates a revision and stores it as the desired revision of the
 * application. The node that controls the application then rolls it out.
 *
 * The methods here say which services the application should have, and changes/apply.ts checks and stores the
 * result. Deployments, removals and the record of host directories have their own files in changes/.
 */
export class AppChanges {
  readonly #options: AppChangesOptions;
  readonly #applier: ChangeApplier;
  readonly #deployer: Deployer;
  readonly #remover: Remover;
  readonly #directories: HostDirectories;

  constructor(options: AppChangesOptions) {
    this.#options = options;
    this.#applier = new ChangeApplier(options);
    this.#deployer = new Deployer(options);
    this.#remover = new Remover(options);
    this.#directories = new HostDirectories(options);
  }

  /** Deploys an application by storing a new revision; see {@linkcode Deployer.deploy}. */
  deploy(...args: Parameters<Deployer["deploy"]>): Promise<Change> {
    return this.#deployer.deploy(...args);
  }

  /**
   * Returns the number of volume copies and the backup policy that the application's next deployment gets by
   * default. See {@linkcode Deployer.protection}.
   */
  protection(...args: Parameters<Deployer["protection"]>): ReturnType<Deployer["protection"]> {
    return this.#deployer.protection(...args);
  }

  /**
   * Rolls back to revision `number`, by creating a new revision with the same settings. If `number` is 0,
   * rolls back to the previous revision that received requests. Throws `precondition` if that would have no
   * effect, or would weaken a route without consent.
   */
  async rollback(
    name: string,
    number: number,
    options: ChangeOptions & Restoring & { choices?: MountChoice[]; acceptsWeakerRoutes?: boolean } = {},
  ): Promise<Change> {
    const action = `roll back "${name}"`;
    let before: Current | undefined;
    const change = await this.#applier.apply(name, { action, ...options }, (current) => {
      before = required(current, name);
      const earlier = rollbackTarget(before, { store: this.#options.store, name, number, action });
      const services = earlier.services.map(({ service }) => service);
      options.check?.(services, servicesOf(current!));
      const { choices = [] } = options;
      const problem = choiceProblem(choices, services);
      if (problem !== undefined) throw cannot(action, "invalid", problem);
      return {
        services,
        warnings: checkRoutes(services, {
          ...options,
          current: before,
          action,
          hasPrivateUrl: (service) => this.#options.urls.isPrivate(name, service),
        }),
        sources: create(MountSourcesSchema, { choices }),
        // A rollback also restores the earlier revision's Compose files. If the application has a project
        // directory on a node (its home node), restore the files only if the client is an admin. A less
        // privileged token may have stored the files, and `hypercore checkout` would write them to a host's
        // file system.
        project: isAdmin(options.client) || !this.#options.store.directories.get(name).home
          ? earlier.project
          : undefined,
        cause: `rollback to ${earlier.number}`,
        commit: earlier.commit,
        isRollback: true,
        isNamed: (service) =>
          earlier.services.some((release) =>
            release.service.name === service && changesTemplate(release, baseOf(current)!.services)
          ),
      };
    });
    if (!isNoChange(change.plan.changes)) return change;
    const { key, rollout } = before!;
    const reason = `revision ${numberOf(rollout?.serving ?? "")} is already running with these settings`;
    const advice = `"${commandLine`hypercore apps ${name}`}" lists the other revisions`;
    if (change.revision === rollout?.serving) throw cannot(action, "precondition", `${reason}; ${advice}`);
    if (change.revision !== key) {
      change.plan.notes.push(`${reason}, so this only drops the failed update; ${advice}`);
    }
    return change;
  }

  /** Changes the number of replicas of the services in `replicas`. */
  async scale(
    name: string,
    replicas: Readonly<Record<string, number>>,
    options: ChangeOptions = {},
  ): Promise<Change> {
    const action = `scale "${name}"`;
    return await this.#applier.apply(name, { action, ...options }, (current) => {
      const services = servicesOf(required(current, name));
      for (const service of Object.keys(replicas)) findService(services, service, action);
      const counts = new Map(Object.entries(replicas));
      const scaled = services.map((service) => {
        const count = counts.get(service.name);
        if (count === undefined) return service;
        if (service.schedule !== undefined && count > 0) {
          const reason =
            `"${service.name}" has a schedule instead of replicas; "hypercore run" starts it now`;
          throw cannot(action, "invalid", reason);
        }
        const { declaredReplicas = service.replicas ?? 0 } = service;
        return {
          ...service,
          schedule: undefined,
          replicas: count,
          declaredReplicas,
          isDisabled: count === 0,
        };
      });
      checkApplication({ name, services: scaled, contents: [] }, action);
      const text = Object.entries(replicas).map(([service, count]) => `${service}=${count}`).join(" ");
      return { services: scaled, cause: `scale ${text}`, isNamed: (service) => counts.has(service) };
    });
  }

  /** Reruns the completed or failed replicas with these ids, in new containers with the same images. */
  async rerun(name: string, ids: readonly string[], options: ChangeOptions = {}): Promise<Change> {
    return await this.#applier.apply(name, { action: `restart "${name}"`, ...options }, (current) => {
      const releases = baseOf(required(current, name))!.services;
      const others = releases.filter(({ replicaIds }) => !replicaIds.some((id) => ids.includes(id)));
      const { running } = activityOf(name, { ...this.#options, current, chosen: [] });
      return {
        services: servicesOf(current!),
        cause: "restart",
        isRerun: (id) => ids.includes(id),
        isStarted: () => false,
        isNamed: (name) => !others.some(({ service }) => service.name === name),
        optionalServices: others.map(({ service }) => service.name)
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
    return await this.#applier.apply(name, { action, ...options }, (current) => {
      const services = servicesOf(required(current, name));
      for (const service of only) findService(services, service, action);
      const chosen = only.length > 0 ? withDependencies(services, only) : services.map(({ name }) => name);
      const named = options.areDependencies ? [] : only.length > 0 ? only : chosen;
      const { dataImages } = this.#options;
      dataImages.requireNamed(name, { resumed: chosen.filter((each) => !named.includes(each)), action });
      // Check whether the user is explicitly starting a service that a restore left stopped because its image
      // is newer than the restored data. If so, the service's completed dependencies, such as a database
      // migration, may run again too.
      const newer = dataImages.leftStopped(name).filter((service) => named.includes(service));
      const { running, isRerun } = activityOf(name, { ...this.#options, current, chosen });
      return {
        services,
        cause: "start",
        isStarted: (service) => chosen.includes(service),
        isNamed: (service) => (newer.length > 0 ? chosen : named).includes(service),
        warnings: newer.map((service) =>
          `${service} starts with another image than the backup was made with, and may migrate the restored data`
        ),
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
    return await this.#applier.apply(name, { action, ...options }, (current) => {
      const services = servicesOf(required(current, name)).map((each) =>
        each.name === service
          ? ({ ...each, template: { ...each.template, imageRef, imageDigest: "" } })
          : each
      );
      checkApplication({ name, services, contents: [] }, action);
      const policyOf = (each: Service) => each.name === service ? updatePolicy(each) : undefined;
      const isNamed = (each: string) => each === service;
      return { services, policyOf, isNamed, updated: service, cause: `update ${service}` };
    });
  }

  /**
   * Replaces permanently stopped replicas of the desired revision. The replacements have new workload ids,
   * because a stopped workload never starts again.
   */
  async replace(name: string, ids: readonly string[]): Promise<Change> {
    return await this.#applier.apply(name, { action: `repair "${name}"`, isRepair: true }, (current) => ({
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
    const { plan } = await this.#applier.apply(name, { action, isRepair: true }, (current) => {
      const { key, rollout } = required(current, name);
      if (rollout?.revision !== key || rollout.phase === "rolling") {
        throw cannot(action, "precondition", "it is rolling out");
      }
      const isUsable = (id: string) => !ids.includes(id);
      return { services: servicesOf(current!), cause: "change of nodes", followsNodes: true, isUsable };
    });
    if (isNoChange(plan.changes)) {
      throw cannot(
        action,
        "precondition",
        "its nodes have changed back meanwhile, or its scope is at its limits",
      );
    }
  }

  /**
   * Marks an application for removal. Its replicas are then stopped and its records deleted. See {@linkcode
   * Remover.remove}.
   */
  remove(...args: Parameters<Remover["remove"]>): Promise<Removal> {
    return this.#remover.remove(...args);
  }

  /** Checks a removal and returns its plan; see {@linkcode Remover.plan}. */
  planRemoval(...args: Parameters<Remover["plan"]>): Removal {
    return this.#remover.plan(...args);
  }

  /**
   * Returns an application's managed and excluded host directories; see {@linkcode HostDirectories.folders}.
   */
  folders(...args: Parameters<HostDirectories["folders"]>): Promise<GetFoldersResponse> {
    return this.#directories.folders(...args);
  }

  /**
   * Makes a directory on this node the application's project directory. If the application has a home node,
   * this node becomes the new one. See {@linkcode HostDirectories.takeHome}.
   */
  takeHome(...args: Parameters<HostDirectories["takeHome"]>): Promise<void> {
    return this.#directories.takeHome(...args);
  }

  /**
   * Records whether the root user is about to grant host paths to an application, so that API tokens cannot
   * gain access to them; see {@linkcode HostDirectories.reservePaths}.
   */
  reservePaths(...args: Parameters<HostDirectories["reservePaths"]>): Promise<void> {
    return this.#directories.reservePaths(...args);
  }

  /**
   * Returns the Compose files of the desired revision, or of the serving revision if the rollout has failed.
   * Throws the same errors as {@linkcode readProject}.
   */
  project(name: string): GetProjectResponse {
    const action = `check out "${name}"`;
    return readProject(baseOf(required(currentOf(name, { ...this.#options, action }), name))!, {
      ...this.#options,
      action,
    });
  }
}

/**
 * Returns the pull policy for a command that asks for the newest image: "always", unless the service's own
 * policy is "never".
 */
function updatePolicy({ pullPolicy }: Service): string {
  return pullPolicy === "never" ? pullPolicy : "always";
}
