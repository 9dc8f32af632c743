import { posix } from "node:path";
import type { AppRevision, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { writtenDirectories } from "../../spec/directories.ts";
import { exclusiveShares } from "../../spec/shares.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppStore } from "../store/app_store.ts";
import { variantsOf } from "../volumes/app_volumes.ts";
import { afterRestore, type DataUse, laterRun, type Run, withUses } from "./core/image_history.ts";
import { imageNames, imageOf, isSameImage, type RunImage } from "../core/image_versions.ts";
import { desiredReplicas, slotIdOf } from "../core/situation.ts";
import { databasesOf, runsSideBySide } from "../core/update_order.ts";
import type { ImageVersionRecords } from "./image_version_records.ts";
import { EARLIER_IMAGE, MissingConsent } from "../validation/consent.ts";

export interface DataHistoryOptions {
  store: Pick<AppStore, "record" | "rollout" | "revisions" | "desiredReleases" | "directories">;
  core: Pick<ClusterCore, "replicas" | "isStopped">;
  volumeRecords: Pick<VolumeRecords, "holders" | "declaredBy">;
  versions: Pick<ImageVersionRecords, "history" | "putHistory" | "dataImages">;
}

/** The services of a revision, and which of them are databases. */
type Layout = Pick<AppRevision, "services" | "databases">;

/** A client's consent to start earlier images. A dry run needs none. */
export interface LaterDataConsent {
  /** See `RollbackRequest.accepts_later_data`. */
  acceptsLaterData?: boolean;
  isDryRun?: boolean;
  /** Whether a dry run must have exactly the warnings and errors of the real change. */
  isPreview?: boolean;
}

/**
 * Tracks which images have run on an application's data, and keeps an earlier image from returning without
 * consent. Only the desired revision can start an image, so it is enough to store the history before each
 * change of the application. The history outlives the application, as the data does.
 */
export class DataHistory {
  readonly #options: DataHistoryOptions;

  constructor(options: DataHistoryOptions) {
    this.#options = options;
  }

  /**
   * Returns a warning for each of the services that would start an earlier image on data that a later image
   * has run on. Without consent, throws `precondition` with the tag "later-data" instead. `revision` is the
   * revision that the services belong to, by default the desired one.
   */
  check(
    application: string,
    releases: readonly ServiceRelease[],
    { action, acceptsLaterData, isDryRun, isPreview, revision }: LaterDataConsent & {
      action: string;
      revision?: AppRevision;
    },
  ): string[] {
    const history = this.#upToDate(application);
    const { services = [] } = revision ?? this.#desired(application) ?? {};
    // A new revision does not know its databases yet. Any service may be one, and the history has only those that are.
    const databases = services.map(({ service }) => service.name);
    const verb = acceptsLaterData ? "goes" : "would go";
    const risks = releases.flatMap((release) => {
      const use = this.#useOf(application, { release, services: [release, ...services], databases });
      const later = laterRun(history, use);
      if (later === undefined) return [];
      // Services that share a build have a name of their own for it.
      const own = history.find((run) => run.service === use.service && isSameImage(run, later));
      const [earlierName, laterName] = imageNames(use, own ?? later);
      return `"${use.service}" ${verb} back to ${earlierName} on data that ${laterName} may have changed`;
    });
    if (risks.length === 0 || acceptsLaterData || (isDryRun && !isPreview)) return risks;
    const explanation =
      `If you have a backup of the earlier data, restore it first with "${commandLine`hypercore backup restore ${application} --at TIME`}".`;
    const flag = revision?.isRollback ? "--yes" : `--grant ${EARLIER_IMAGE}`;
    const reason = `${risks.join("; ")}. ${explanation} ` +
      `Otherwise, accept the present data with ${flag} (in the API, acceptsLaterData)`;
    throw new MissingConsent(action, reason, { tag: "later-data", explanation });
  }

  /** Stores the images that have started so far. The caller must hold the application's lock. */
  async note(application: string): Promise<void> {
    await this.#options.versions.putHistory(application, this.#upToDate(application));
  }

  /**
   * Records that `volumes` are restored to a time at which the services had the `recorded` images. Returns a
   * function that undoes the change. The caller must hold the application's lock.
   */
  async noteRestore(
    application: string,
    { recorded, volumes }: { recorded: readonly RunImage[]; volumes: readonly string[] },
  ): Promise<() => Promise<void>> {
    const { versions } = this.#options;
    const before = this.#upToDate(application);
    const restored = volumes.flatMap((source) => this.#placesIn(application, { source, subpath: "" }))
      .flatMap((place) => [place, servedFrom(place)]);
    // A restore point that records no images may have been made with any of them.
    const after = recorded.length === 0 ? before : afterRestore(before, { recorded, restored });
    await versions.putHistory(application, after);
    return () => versions.putHistory(application, before);
  }

  /** Returns the stored history, continued with the serving revision and with the rollout in progress. */
  #upToDate(application: string): readonly Run[] {
    const { store, core, versions } = this.#options;
    const { serving: key = "", halted = [], revision, isUntouched } = store.rollout(application)?.value ?? {};
    const desiredKey = store.record(application)?.revision;
    const desired = this.#desired(application);
    const instances = new Map(core.replicas(application).map(({ workload }) => [workload.id, workload]));
    const { stopped = {} } = versions.dataImages(application) ?? {};
    const isLeftByRestore = (id: string) =>
      Object.hasOwn(stopped, id) && (instances.get(id)?.generation ?? 0n) <= stopped[id];
    const active = (releases: readonly ServiceRelease[]) =>
      releases.filter(({ service, replicaIds }) =>
        service.schedule?.isHeld === false || !replicaIds.every(isLeftByRestore)
      );
    const serving = active(store.revisions.get(application, key)?.services ?? []);
    const started = active(store.desiredReleases(application)).filter(({ service, replicaIds }) => {
      const { name, template } = service;
      const old = serving.find((each) => each.service.name === name);
      if (old && isSameImage(imageOf(name, old.service.template), imageOf(name, template))) return true;
      if (isUntouched && revision === desiredKey) return false;
      // Once the old replica is stopped, the new one can start before this node hears of it.
      return halted.some(({ id }) => old?.replicaIds.includes(id)) ||
        replicaIds.some((id) => instances.has(id) || core.isStopped(id));
    });
    // With `start-first`, the old image goes on running beside the new one, and outlasts its failure.
    const beside = serving.filter(({ service }) =>
      desired && key !== desiredKey && runsSideBySide(desired, service.name)
    );
    const stored = versions.history(application);
    const steps = [...stored.length > 0 ? [] : this.#earlierReleases(application), serving, [
      ...started,
      ...beside,
    ]];
    // Revisions of 0.6.0 name no databases, so the desired revision's list applies to all steps.
    const { services = [], databases = [] } = desired ?? {};
    return steps.reduce(
      (history: readonly Run[], releases) =>
        withUses(
          history,
          releases.map((release) =>
            this.#useOf(application, { release, services: [...releases, ...services], databases })
          ),
        ),
      stored,
    );
  }

  /**
   * Returns the services of the revisions that served before the present one, oldest first. They stand in for
   * the history of an application whose last change was stored by version 0.5.0.
   */
  #earlierReleases(application: string): ServiceRelease[][] {
    const { store } = this.#options;
    const { serving = "", failures = [] } = store.rollout(application)?.value ?? {};
    return store.revisions.list(application)
      .filter(({ key }) =>
        numberOf(key) < numberOf(serving) && !failures.some((each) => each.revision === key)
      )
      .map(({ value }) => value.services.filter(({ replicaIds }) => replicaIds.length > 0))
      .reverse();
  }

  #desired(application: string): AppRevision | undefined {
    const { store } = this.#options;
    return store.revisions.get(application, store.record(application)?.revision ?? "");
  }

  #useOf(application: string, { release, ...layout }: Layout & { release: ServiceRelease }): DataUse {
    const { name, template } = release.service;
    const served = databasesOf(layout, name).flatMap((database) =>
      this.#mountedPlaces(application, layout.services.find(({ service }) => service.name === database)!)
    );
    const places = [...this.#mountedPlaces(application, release), ...served.map(servedFrom)];
    return { ...imageOf(name, template), places: [...new Set(places)].sort() };
  }

  #mountedPlaces(application: string, release: ServiceRelease): string[] {
    const { template } = release.service;
    const declared = desiredReplicas({ services: [release] })
      .flatMap((replica) => this.#options.volumeRecords.declaredBy(slotIdOf(application, replica)))
      .map((source) => ({ source, subpath: "" }));
    const mounted = variantsOf(release).flatMap((each) => each.template.mounts)
      .filter(({ type, readOnly }) => type === "volume" && !readOnly);
    return [
      ...[...mounted, ...declared].flatMap((mount) => this.#placesIn(application, mount)),
      ...writtenDirectories(template),
      ...exclusiveShares(template).map((address) => `share:${address}`),
    ];
  }

  /**
   * Returns the places of a path in a volume. A managed directory keeps the place that it had as a plain
   * directory. Other volumes are identified by id, because a new volume can get the name of a deleted one.
   */
  #placesIn(application: string, { source, subpath }: { source: string; subpath: string }): string[] {
    const { store, volumeRecords } = this.#options;
    const managed = store.directories.get(application).volumes.find(({ volume }) => volume === source);
    const roots = managed ? [managed.path] : volumeRecords.holders(source).map(({ id }) => `volume:${id}`);
    return roots.map((root) => posix.join(root, subpath));
  }
}

/**
 * Returns the place that stands for the content of the database in `place`. It overlaps no mount, because an
 * upgrade of the database's server does not make the images of its clients outdated.
 */
function servedFrom(place: string): string {
  return `database:${place}`;
}
