import { create } from "@bufbuild/protobuf";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import {
  type AppFolders as Directories,
  type AppRevision,
  type Plan,
  PlanSchema,
  type Service,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isRoot } from "../../rpc/principal.ts";
import { withDirectoryVolumes } from "../../spec/directory_volumes.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { AppCopies } from "../volumes/app_copies.ts";
import { AppDirectories, requireCurrentVolumes } from "../managed_directories/app_directories.ts";
import { finalExitNotes } from "./final_exits.ts";
import type { InheritedNames } from "../core/host_names.ts";
import { MAX_APPLICATIONS } from "../core/limits.ts";
import { changesBetween } from "../core/plan.ts";
import { changesTemplate, withDependencies } from "../core/releases.ts";
import { updatedImages } from "../home_node/updated_images.ts";
import { dataNotes } from "../origins/data_notes.ts";
import type { ImageChoice } from "../versions/image_choice.ts";
import type { Guarded } from "../origins/mod.ts";
import { ProjectGuard } from "../home_node/project_guard.ts";
import { type Author, checkAuthor, withoutWithdrawnPaths } from "../validation/token_changes.ts";
import { homeNodeAfter, type HomeNodeChange } from "../home_node/home_choice.ts";
import { withHomeTies } from "../home_node/staying_services.ts";
import type { AppChangesOptions, ApplyOptions, ChangeOptions, Next } from "./types.ts";
import { baseOf, type Current, currentOf, inheritedNamesOf, servicesOf } from "./current.ts";
import { type NextRevision, nextRevision } from "./next_revision.ts";
import { privateUrlsAfter } from "./private_urls.ts";
import { listedAsBefore, listingWarnings } from "./listing.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** A change to an application that has been computed and checked for data loss, but not stored yet. */
export interface Draft extends NextRevision, Pick<Plan, "changes"> {
  /** Name of the application. */
  name: string;
  author: Author;
  current: Current | undefined;
  asked: Next;
  /** The record of the application's host directories after the change. */
  directories: Directories;
  /** The application's home node (the node on which it normally runs) after the change, if it has one. */
  home: ReturnType<typeof homeNodeAfter>;
  images: Awaited<ReturnType<ImageChoice["choose"]>>;
  inherited: InheritedNames;
  /** Warnings about mounts whose data changes. */
  dataWarnings: Guarded["warnings"];
  /** A warning for each service that returns to an earlier image on data that a later one has run on. */
  earlierImages: string[];
}

/**
 * Computes what a change would store, and the plan that the client sees. The caller holds the application's
 * lock.
 */
export class Drafter {
  readonly #options: AppChangesOptions;
  readonly #projects: ProjectGuard;

  constructor(options: AppChangesOptions) {
    this.#options = options;
    this.#projects = new ProjectGuard(options);
  }

  /**
   * Computes a change to the application `name`, without storing it. `next` gets the application's current
   * state, and returns the services that it should have.
   */
  async draft(
    name: string,
    options: ApplyOptions,
    next: (current: Current | undefined) => Next,
  ): Promise<Draft> {
    const { store } = this.#options;
    const { client, action, definesServices = false } = options;
    const author = { client, action, definesServices };
    // Check now that the client may make this change, although the store checks again when it writes. This
    // way a dry run fails too, and a rejected change writes no other records first.
    checkAuthor(name, { ...author, store });
    const current = currentOf(name, { ...this.#options, action });
    if (current === undefined && store.names.size >= MAX_APPLICATIONS) {
      throw cannot(
        options.action,
        "exhausted",
        `the limit of ${MAX_APPLICATIONS} applications is reached; remove unused ones`,
      );
    }
    const before = current === undefined ? [] : servicesOf(current);
    const asked = next(current);
    if (client?.scope !== undefined) asked.services = listedAsBefore(asked.services, before);
    if (!isRoot(client)) asked.services = withoutWithdrawnPaths(asked.services, store.desiredReleases(name));
    const { services, folders: guarded, warnings: dataWarnings } = await this.#guard(name, asked, options);
    const directories = {
      ...guarded,
      isFromDocker: current === undefined ? options.takeOver !== undefined : guarded.isFromDocker,
      updatedImages: updatedImages(guarded.updatedImages, {
        ...asked,
        before,
        isDeployed: asked.deployed && asked.isChosen,
      }),
      privateUrls: privateUrlsAfter(store.directories.get(name).privateUrls, {
        before,
        deployed: services.filter((service) => asked.deployed && asked.isChosen?.(service.name)),
        hasBaseUrl: this.#options.urls.arePublic,
      }),
    };
    const home = this.#homeNodeAfter(name, {
      deployed: asked.deployed,
      takeOver: options.takeOver,
      isNew: current === undefined,
      leavesPlace: isRoot(options.client) && directories.wantsCopies &&
        !store.directories.get(name).wantsCopies,
      folders: directories,
      services,
    });
    const wanted = { ...asked, services: options.isRepair ? services : withHomeTies(services, home) };
    const images = await this.#options.imageChoice.choose(name, { ...options, ...wanted, before });
    const inherited = { ...inheritedNamesOf(name, this.#options), ...options.takeOver?.hostnames };
    const revised = nextRevision(
      name,
      { inherited, current, author, ...wanted, services: images.services },
      { ...options, context: this.#options },
    );
    const { revision } = revised;
    const ids = new Set(revision.services.flatMap(({ replicaIds }) => replicaIds));
    const kept = current?.survivors.filter(({ replicaIds }) => replicaIds.some((id) => ids.has(id)));
    const changes = changesBetween(current?.bases[0]?.services ?? kept ?? [], revision.services);
    this.#requireNamed(name, { ...options, asked, revision, changes });
    return {
      ...revised,
      name,
      author,
      current,
      asked,
      changes,
      directories,
      home,
      images,
      inherited,
      dataWarnings,
      earlierImages: this.#checkImages(name, { asked, current, revision }, options),
    };
  }

  /**
   * Returns the plan that is shown to the user for a revision that is not stored yet, with its notes and
   * warnings.
   */
  async plan(
    { name, current, asked, revision, key, changes, images, dataWarnings, earlierImages }: Draft,
    options: ApplyOptions,
  ): Promise<Plan> {
    const { core, folders, leftVolumes } = this.#options;
    const notes = dataNotes(revision.services.map(({ service }) => service), {
      changes,
      uses: folders.uses().filter(({ owner }) => owner === name),
      isReachable: (id) => core.unreachable([id]).length === 0,
      isInPlace: (path, node) => leftVolumes.isInPlace(path, node),
    });
    const plan = create(PlanSchema, { revision: revision.number, changes, ...notes });
    const copies = new AppCopies(name, this.#options).explain(revision, {
      before: baseOf(current),
      given: asked.copies,
    });
    plan.notes.push(...finalExitNotes(changes), ...asked.notes ?? []);
    plan.warnings.push(...earlierImages);
    plan.warnings.push(...asked.warnings ?? []);
    plan.details.push(...copies.details);
    plan.warnings.push(...dataWarnings, ...images.warnings, ...copies.warnings);
    plan.warnings.push(...listingWarnings(name, {
      services: revision.services.map(({ service }) => service),
      changes,
      store: this.#options.store,
      isScoped: options.client?.scope !== undefined,
    }));
    plan.lastingWarnings.push(...dataWarnings, ...copies.lastingWarnings);
    if (options.isDryRun && !options.isPreview) {
      plan.warnings.push(
        ...await this.#options.preflight.checkRebuilds(name, { key, value: revision, changes, ...options }),
      );
    }
    return plan;
  }

  /**
   * Returns the services that an application will have after a change, with each mount pointed at the volume
   * that currently holds its data. Throws if the change could lose data. Every change is checked for mounts
   * of outdated volumes. Deployments and rollbacks get further checks.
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
    if (sources === undefined) {
      const volumes = all.flatMap(({ template }) => requestedVolumes(template));
      requireCurrentVolumes(volumes, { ...this.#options, own: application });
      return { services: all, folders, warnings: [] };
    }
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
   * Checks the services that get an image or mounts from the client; see {@linkcode DataHistory.check}. A
   * migration from Docker needs no check, because Docker runs the same images on the data already.
   */
  #checkImages(
    name: string,
    { asked, current, revision }: Pick<Draft, "asked" | "current" | "revision">,
    options: ApplyOptions,
  ): string[] {
    const choosesImages = asked.sources !== undefined || asked.updated !== undefined;
    if (!choosesImages || options.takeOver !== undefined) return [];
    const changed = revision.services.filter((each) =>
      changesTemplate(each, current?.bases[0]?.services ?? [])
    );
    return this.#options.dataHistory.check(name, changed, { ...options, revision });
  }

  #homeNodeAfter(name: string, change: Omit<HomeNodeChange, "node" | "nodeId" | "nowMs" | "isElsewhere">) {
    const { core, volumeRecords, nodeName: node, nodeId, nowMs } = this.#options;
    const isElsewhere = ({ name: service, template }: Service) =>
      [
        ...requestedVolumes(template).flatMap((volume) => volumeRecords.holders(volume)),
        ...core.replicas(name).filter(({ workload }) => workload.sourceRequest!.replica!.service === service),
      ].some((each) => each.nodeId !== nodeId);
    const before = volumeRecords.homes.assigned(name);
    return homeNodeAfter(before, { ...change, node, nodeId, isElsewhere, nowMs: nowMs() });
  }

  /**
   * Throws `precondition` if a change of the application would start a service that a restore has left
   * stopped, unless the user asked to start that service.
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
      .map(({ service }) => service);
    const names = active.map(({ name }) => name);
    const renewed = names.filter((name) =>
      changes.some((change) => change.service === name && !isOneOf(change.action, ["keep", "configure"]))
    );
    const started = names.filter((name) => renewed.includes(name) || isStarted?.(name));
    // Collect the services that this change starts, together with their dependencies. The list is empty for
    // `hypercore up`, and when the cluster replaces replicas on its own, because neither starts stopped
    // dependencies.
    const resumed = isRepair || deployed?.merge !== undefined ? [] : withDependencies(active, started);
    const isUnnamed = (service: string) => !isNamed?.(service);
    this.#options.dataImages.requireNamed(name, {
      resumed: resumed.filter(isUnnamed),
      renewed: renewed.filter(isUnnamed),
      action,
    });
  }
}
