import type { Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { ownerOfImage } from "../../storage/images/built_images.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { Images } from "../../storage/images/images.ts";
import { pinIfPrivileged } from "../../storage/images/privileged_images.ts";
import { refusal } from "./check_application.ts";
import {
  isPullDue,
  keptDigest,
  type KnownVersion,
  pulledVersion,
  type RunImage,
  runImages,
  servingVersions,
  takenVersions,
} from "./core/image_versions.ts";
import type { ImageVersionRecords } from "./image_version_records.ts";

export interface ImageChoiceOptions {
  versions: ImageVersionRecords;
  images: Pick<Images, "resolve" | "names">;
  imageRecords: Pick<ImageRecords, "get" | "resolve" | "list">;
  nowMs: () => number;
}

/** A change of an application whose images are chosen. */
export interface ChoiceRequest {
  services: readonly Service[];
  /** The services before the change. */
  before: readonly Service[];
  /** Returns the pull policy that applies to a service; undefined if its image stays as it is. */
  policyOf?: (service: Service) => string | undefined;
  /** See `DeployRequest.keeps_builds`. */
  keepsBuilds?: boolean;
  action: string;
  isDryRun?: boolean;
  signal?: AbortSignal;
}

/** Services with the digests of their images. */
export interface ChosenImages {
  services: Service[];
  warnings: string[];
  /** Stores what was pulled, once the change is made. Returns whether it has written a record. */
  commit(): Promise<boolean>;
}

/** Chooses the versions of images for the next revision of an application. See docs/explanations/applications.md. */
export class ImageChoice {
  readonly #options: ImageChoiceOptions;

  constructor(options: ImageChoiceOptions) {
    this.#options = options;
  }

  /**
   * A registry that fails causes a warning, unless a service with host privileges would run without a digest. Throws `precondition` for
   * a missing image whose policy is `never`.
   */
  async choose(application: string, request: ChoiceRequest): Promise<ChosenImages> {
    const { versions, images, imageRecords } = this.#options;
    const { before, policyOf, signal } = request;
    const nowMs = this.#options.nowMs();
    const known = (service: Service) => versions.get(application, service.template!.imageRef);
    const due = request.services.filter((service) =>
      isPullDue(service, { policy: policyOf?.(service), known: known(service), nowMs })
    );
    const { digests, failures } = await this.ask(due, signal);
    for (const service of request.services) {
      const { imageRef, imageDigest } = service.template!;
      // A version that is taken over counts as pulled, so that it outlives the application too.
      if (policyOf?.(service) !== undefined && imageDigest !== "" && this.isRegistryTag(imageRef)) {
        digests.set(imageRef, imageDigest);
      }
    }
    const services = await Promise.all(request.services.map(async (service) => {
      const template = service.template!;
      const { imageRef } = template;
      const policy = policyOf?.(service);
      if (policy === undefined || imageRef.includes("@")) return service;
      const imageDigest = this.isRegistryTag(imageRef)
        ? template.imageDigest || (due.includes(service) && digests.get(imageRef)) ||
          keptDigest(service, { before, known: known(service) }) ||
          (policy === "never" ? await this.#requirePresent(service, request.action) : "")
        : template.imageDigest || this.#loadedDigest(service, request);
      const chosen = { ...template, imageDigest };
      // A dry run can precede the build of the image.
      if (request.isDryRun) return { ...service, template: chosen };
      const pinned = await pinIfPrivileged(chosen, { images, imageRecords, signal }).catch((error) => {
        if (!service.isDisabled || signal?.aborted || !(error instanceof RuntimeError)) throw error;
        failures.set(imageRef, reasonOf(error));
        return chosen;
      });
      return { ...service, template: pinned };
    }));
    const pulled = Array.from(
      digests,
      ([imageRef, digest]) => pulledVersion({ imageRef, digest }, { nowMs, isPending: false }),
    );
    const isUnasked = ({ imageRef }: KnownVersion) => !digests.has(imageRef);
    return {
      services,
      warnings: Array.from(failures, ([imageRef, reason]) => `${imageRef} is not updated: ${reason}`).sort(),
      commit: () =>
        versions.put(application, [
          ...pulled,
          ...takenVersions(versions.list(application).filter(isUnasked), services),
        ], services.map(({ template }) => template!.imageRef)),
    };
  }

  /** Stores the versions that these services run, for a deployment after the application's removal. Needs its lock. */
  async keep(application: string, services: readonly Service[]): Promise<void> {
    const { versions } = this.#options;
    await versions.put(application, servingVersions(versions.list(application), services));
  }

  /** Stores {@linkcode serviceImages} for the time after an application's removal. Needs its lock. */
  keepServiceImages(application: string, releases: readonly ServiceRelease[]): Promise<void> {
    return this.#options.versions.putLastRun(application, runImages(releases));
  }

  /** Returns the images of an application's `releases`, or without any, those that it had until its removal. */
  serviceImages(application: string, releases: readonly ServiceRelease[]): RunImage[] {
    return releases.length > 0 ? runImages(releases) : this.#options.versions.lastRun(application);
  }

  /**
   * Returns `ListBuildsResponse.digests`. A `deployed` image counts too, because it can outlive its name. An administrator gets no new
   * build of a lesser token, which would run with privileges that the token lacks.
   */
  builds(
    application: string,
    { deployed, isAdmin }: { deployed: readonly Service[]; isAdmin: boolean },
  ): Record<string, string> {
    const digests = new Map(
      deployed.filter(({ isDisabled }) => !isDisabled).map((
        { template },
      ) => [template!.imageRef, template!.imageDigest]),
    );
    for (const { name, digest, isSuspended, isFromAdmin } of this.#options.imageRecords.list()) {
      const image = name.replace(/:latest$/, "");
      const isTrusted = !isSuspended && (isFromAdmin || !isAdmin || digests.get(image) === digest);
      digests.set(image, isTrusted ? digest : "");
    }
    return Object.fromEntries(
      digests.entries().filter(([image, digest]) =>
        digest !== "" && ownerOfImage(parseReference(image)) === application
      ),
    );
  }

  /** Asks the registries once about each tag of these services. Returns the digests and the reasons of failures, by tag. */
  async ask(
    services: readonly Service[],
    signal?: AbortSignal,
  ): Promise<Record<"digests" | "failures", Map<string, string>>> {
    const digests = new Map<string, string>();
    const failures = new Map<string, string>();
    const tags = new Set(
      services.map(({ template }) => template!.imageRef).filter((ref) => this.isRegistryTag(ref)),
    );
    await Promise.all(Array.from(tags, async (tag) => {
      try {
        digests.set(tag, await this.#options.images.resolve(tag, signal));
      } catch (error) {
        if (signal?.aborted || !(error instanceof RuntimeError)) throw error;
        failures.set(tag, reasonOf(error));
      }
    }));
    return { digests, failures };
  }

  /** Reports whether a registry decides what a reference means. A stranger may own the name of a loaded image there. */
  isRegistryTag(imageRef: string): boolean {
    const reference = parseReference(imageRef);
    return reference.digest === undefined && ownerOfImage(reference) === undefined &&
      this.#options.imageRecords.get(imageRef) === undefined;
  }

  /** Returns the digest that the registry had for a service's tag when it was last asked, if the service has another; else "". */
  newerImage(application: string, { template, pullPolicy }: Service): string {
    const { imageRef, imageDigest } = template!;
    const latest = this.#options.versions.get(application, imageRef)?.latestDigest ?? imageDigest;
    const isOutdated = imageDigest !== "" && latest !== imageDigest;
    return isOutdated && pullPolicy !== "never" && this.isRegistryTag(imageRef) ? latest : "";
  }

  /** Returns the digest of an image that was loaded or built; empty if there is none yet. */
  #loadedDigest({ name, template }: Service, { keepsBuilds, before, action }: ChoiceRequest): string {
    const { imageRef } = template!;
    const latest = this.#options.imageRecords.resolve(imageRef) ?? "";
    if (!keepsBuilds || ownerOfImage(parseReference(imageRef)) === undefined) return latest;
    const users = before.filter((each) => each.template!.imageRef === imageRef);
    const digest = (users.find((each) => each.name === name) ?? users.at(0))?.template?.imageDigest || latest;
    if (digest !== "") return digest;
    const reason = `the image of service "${name}" was never built; deploy without --no-build`;
    throw refusal(action, "precondition", reason);
  }

  async #requirePresent({ name, template }: Service, action: string): Promise<string> {
    const wanted = parseReference(template!.imageRef).name;
    const image = (await this.#options.images.names()).find(({ name }) => name === wanted);
    if (image !== undefined) return image.digest;
    const reason = `service "${name}" never pulls its image, and "${wanted}" is not here; ` +
      `send it with "hypercore image push", or deploy with --pull missing`;
    throw refusal(action, "precondition", reason);
  }
}
