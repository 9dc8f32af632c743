import { create } from "@bufbuild/protobuf";
import { DataImagesSchema, type ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import type { AppStore } from "../store/app_store.ts";
import { imageOf, isRecorded, type RunImage } from "../core/image_versions.ts";
import { desiredReplicas } from "../core/situation.ts";
import type { DataHistory } from "./data_history.ts";
import type { ImageVersionRecords } from "./image_version_records.ts";
import { stopReason } from "./image_advice.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";

export interface DataImagesOptions {
  store: Pick<AppStore, "record" | "releases">;
  core: Pick<ClusterCore, "replicas">;
  versions: Pick<ImageVersionRecords, "dataImages" | "putDataImages" | "lastRun">;
  dataHistory: Pick<DataHistory, "note" | "noteRestore">;
}

/** A replica and its image. */
export interface ReplicaImage extends RunImage {
  id: string;
  /** The replica's container. Absent if no node has one. */
  instance?: ListedInstance;
  /** False for a replica of an earlier revision that is about to be removed. */
  isDesired: boolean;
}

/** The services that a command would start although the user did not name them. */
export interface UnnamedStarts {
  /** Services whose stopped replicas would be started again. Completed replicas are not restarted. */
  resumed: readonly string[];
  /** Names of the services for which the command would start new replicas. */
  renewed?: readonly string[];
  action: string;
}

/**
 * Tracks which images last ran on an application's data, so that backups can record them. These are the
 * deployed images, except for services that have not started since a restore.
 */
export class DataImages {
  readonly #options: DataImagesOptions;

  constructor(options: DataImagesOptions) {
    this.#options = options;
  }

  /**
   * Returns the image that last ran on the data of each service. Also works while the application is down.
   */
  of(application: string): RunImage[] {
    const { store, versions } = this.#options;
    const noted = versions.dataImages(application)?.images;
    if (store.record(application)?.isRemoving !== false) return noted ?? versions.lastRun(application);
    const stopped = this.#unstarted(application);
    // During a rollout, a service has replicas with the old and the new image. Prefer the new image as soon
    // as a container runs it, because that container may have converted the data to a new format.
    const rank = ({ instance }: ReplicaImage) =>
      instance === undefined ? -1 : numberOf(instance.workload.sourceRequest!.replica!.revision);
    const present = this.#replicas(application).filter(({ isDesired }) => isDesired).sort((a, b) =>
      rank(a) - rank(b)
    );
    const images = new Map(
      present.map(({ service, imageRef, digest }) => [service, { service, imageRef, digest }]),
    );
    for (const service of stopped) images.delete(service);
    // If the last restore from a backup has left services stopped, take the images of all services that are
    // not running from that backup. Matching only the names of the stopped services would miss a service that
    // has been renamed since.
    const restored = stopped.length === 0 ? [] : noted!.filter(({ service }) => !images.has(service));
    return [...images.values(), ...restored].sort((a, b) => compareTexts(a.service, b.service));
  }

  /**
   * Returns the container images that an application last ran before it was removed. Restoring a backup does
   * not change the result.
   */
  lastDeployed(application: string): RunImage[] {
    return this.#options.versions.lastRun(application);
  }

  /** Returns the replicas whose images differ from the images in a restore point. */
  differing(application: string, recorded: readonly RunImage[]): ReplicaImage[] {
    return this.#replicas(application).filter((replica) => !isRecorded(replica, recorded));
  }

  /**
   * Returns the names of the services that the latest restore left stopped and that have not started since.
   */
  leftStopped(application: string): string[] {
    const completed = this.#options.core.replicas(application).filter(({ workload }) =>
      workload.status === "completed"
    )
      .map(({ workload }) => workload.sourceRequest!.replica!.service);
    return this.#unstarted(application).filter((service) => !completed.includes(service));
  }

  /** Returns why a service is stopped if the latest restore has left it stopped, and otherwise undefined. */
  stopReason(application: string, service: string): string | undefined {
    if (!this.leftStopped(application).includes(service)) return undefined;
    const present = this.#replicas(application).find((each) => each.isDesired && each.service === service)!;
    return stopReason(present, this.#options.versions.dataImages(application)!.images);
  }

  /**
   * Returns the names of the services that the latest restore has left stopped because their images had
   * changed since the backup, and that have not started since. Includes completed services.
   */
  #unstarted(application: string): string[] {
    const { stopped = {} } = this.#options.versions.dataImages(application) ?? {};
    if (Object.keys(stopped).length === 0) return [];
    const isUnstarted = ({ id, instance }: ReplicaImage) =>
      Object.hasOwn(stopped, id) && (instance?.workload.generation ?? 0n) <= stopped[id];
    const services = Map.groupBy(
      this.#replicas(application).filter(({ isDesired }) => isDesired),
      ({ service }) => service,
    );
    return [...services].filter(([, replicas]) => replicas.every(isUnstarted)).map(([service]) => service);
  }

  /**
   * Throws `precondition` if a command would start a service that a restore has left stopped, without the
   * user naming that service.
   */
  requireNamed(application: string, { resumed, renewed = [], action }: UnnamedStarts): void {
    const service = this.leftStopped(application).find((name) => resumed.includes(name)) ??
      this.#unstarted(application).find((name) => renewed.includes(name));
    if (service === undefined) return;
    const reason =
      `a restore has left "${service}" stopped, because the backup was made with another image. ` +
      `Deploy the earlier image with "hypercore up", or run "${commandLine`hypercore start ${application}/${service}`}" to start the present one`;
    throw cannot(action, "precondition", reason);
  }

  /**
   * Before an application's data is restored from a backup, records which container images the services ran
   * when that backup was made. Returns a function that undoes the change. The caller must hold the
   * application's lock.
   */
  async noteRestore(
    application: string,
    { recorded: images, volumes }: { recorded: readonly RunImage[]; volumes: readonly string[] },
  ): Promise<() => Promise<void>> {
    const { versions, dataHistory } = this.#options;
    const undoHistory = await dataHistory.noteRestore(application, { recorded: images, volumes });
    const before = versions.dataImages(application);
    const differing = images.length === 0 ? [] : this.differing(application, images);
    const stopped = Object.fromEntries(
      differing.map(({ id, instance }) => [id, instance?.workload.generation ?? 0n]),
    );
    await versions.putDataImages(application, create(DataImagesSchema, { images: [...images], stopped }));
    return async () => {
      await undoHistory();
      await versions.putDataImages(application, before);
    };
  }

  /**
   * Saves the application's current images, so that they are still known after its removal. The caller must
   * hold the application's lock.
   */
  async noteRemoval(application: string): Promise<void> {
    const { versions, dataHistory } = this.#options;
    await dataHistory.note(application);
    const images = this.of(application);
    // Keep the list of replicas that a restore has left stopped, because the application stays deployed if the
    // removal is rejected or interrupted. A later deployment has other replica ids, so the list does not apply.
    const stopped = versions.dataImages(application)?.stopped;
    await versions.putDataImages(application, create(DataImagesSchema, { images, stopped }));
  }

  #replicas(application: string): ReplicaImage[] {
    const { store, core } = this.#options;
    const releases: ServiceRelease[] = store.releases(application);
    const replicas = new Map<string, ReplicaImage>();
    for (const { id, release: { service } } of desiredReplicas({ services: releases })) {
      replicas.set(id, { ...imageOf(service.name, service.template), id, isDesired: true });
    }
    for (const instance of core.replicas(application)) {
      const { id, sourceRequest } = instance.workload;
      const image = imageOf(sourceRequest!.replica!.service, sourceRequest!);
      replicas.set(id, { ...image, id, instance, isDesired: replicas.get(id)?.isDesired ?? false });
    }
    return [...replicas.values()];
  }
}
