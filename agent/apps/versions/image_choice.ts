import type { Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { isAdmin, type Principal } from "../../rpc/principal.ts";
import { needsAdmin } from "../../spec/host/host_privileges.ts";
import { ownerOfImage } from "../../storage/images/built_images.ts";
import type { Images } from "../../storage/images/images.ts";
import { digestOf, distrustOf, pinIfPrivileged } from "../../storage/images/privileged_images.ts";
import {
  isPullDue,
  keptDigest,
  type KnownVersion,
  pulledVersion,
  type RunImage,
  runImages,
  servingVersions,
  takenVersions,
} from "../core/image_versions.ts";
import type { ImageVersionRecords } from "./image_version_records.ts";
import { LoadedImageChoice, type LoadedImages, type LoadedRequest } from "./loaded_image_choice.ts";
import { isActive } from "../core/releases.ts";

export interface ImageChoiceOptions {
  versions: ImageVersionRecords;
  images: Pick<Images, "resolve" | "names">;
  imageRecords: LoadedImages;
  nowMs: () => number;
}

/** Input for choosing the image versions in a change of an application. */
export interface ChoiceRequest extends LoadedRequest {
  services: readonly Service[];
  isRollback?: boolean;
  /** The client that requests the change; absent if the cluster makes it. */
  client?: Principal;
  /** See `DeployRequest.trusts_loaded_images`. */
  trustsLoadedImages?: boolean;
  isDryRun?: boolean;
  signal?: AbortSignal;
}

/** Services with the digests of their images. */
export interface ChosenImages {
  services: Service[];
  warnings: string[];
  /**
   * Records which image versions were pulled or rolled back. Call it after the application's new revision has
   * been stored. Returns whether it recorded a pull.
   */
  commit(): Promise<boolean>;
}

/** Chooses the versions of images for the next revision of an application. See docs/explanations/applications.md. */
export class ImageChoice {
  readonly loaded: LoadedImageChoice;
  readonly #options: ImageChoiceOptions;

  constructor(options: ImageChoiceOptions) {
    this.#options = options;
    this.loaded = new LoadedImageChoice(options.imageRecords);
  }

  /**
   * Chooses the image digest of each service. Throws `precondition` if a pull that is due fails, as Compose
   * does, and for a missing image whose pull policy is `never`.
   */
  async choose(application: string, request: ChoiceRequest): Promise<ChosenImages> {
    const { versions, images, imageRecords } = this.#options;
    const { before, policyOf, signal } = request;
    const nowMs = this.#options.nowMs();
    const known = (service: Service) => versions.get(application, service.template.imageRef);
    const due = request.services.filter((service) =>
      isPullDue(service, { policy: policyOf?.(service), known: known(service), nowMs })
    );
    const { digests, failures } = await this.ask(due, signal);
    for (const service of due) requirePull(service, { ...request, failures, known: known(service) });
    for (const service of request.services) {
      const { imageRef, imageDigest } = service.template;
      // If the service already specifies its image's digest, as after a migration from Docker, record that
      // digest for the image tag as if it had been pulled. The cluster then remembers the digest even after
      // the application is removed.
      if (policyOf?.(service) !== undefined && imageDigest !== "" && this.isRegistryTag(imageRef)) {
        digests.set(imageRef, imageDigest);
      }
    }
    const services = await Promise.all(request.services.map(async (service) => {
      const template = service.template;
      const { imageRef } = template;
      const policy = policyOf?.(service);
      if (policy === undefined || imageRef.includes("@")) return service;
      const imageDigest = this.isRegistryTag(imageRef)
        ? template.imageDigest || (due.includes(service) && digests.get(imageRef)) ||
          keptDigest(service, { before, known: known(service) }) ||
          (policy === "never" ? await this.#requirePresent(service, request.action) : "")
        : template.imageDigest || this.loaded.digestOf(application, service, request);
      const chosen = { ...template, imageDigest };
      // Do not resolve the image to a fixed digest in a dry run, because the image may not have been built
      // yet.
      if (request.isDryRun) return { ...service, template: chosen };
      await this.#requireTrusted({ ...service, template: chosen }, request);
      // No replica resolves the tag of a scheduled service, whose runs must not follow a later push.
      if (service.schedule !== undefined) {
        chosen.imageDigest ||= await digestOf(imageRef, { images, imageRecords, signal });
      }
      const pinned = await pinIfPrivileged(chosen, { images, imageRecords, signal }).catch(
        (error) => {
          if (!service.isDisabled || signal?.aborted || !(error instanceof RuntimeError)) throw error;
          failures.set(imageRef, reasonOf(error));
          return chosen;
        },
      );
      return { ...service, template: pinned };
    }));
    const pulled = Array.from(
      digests,
      ([imageRef, digest]) => pulledVersion({ imageRef, digest }, { nowMs, isPending: false }),
    );
    const isUnasked = ({ imageRef }: KnownVersion) => !digests.has(imageRef);
    return {
      services,
      warnings: [
        ...Array.from(failures, ([imageRef, reason]) => `${imageRef} is not updated: ${reason}`).sort(),
        ...services.flatMap((service) => this.loaded.skippedBuild(application, service, request) ?? []),
      ],
      commit: async () => {
        if (request.isRollback) await this.loaded.noteRollback(application, services);
        return await versions.put(application, [
          ...pulled,
          ...takenVersions(versions.list(application).filter(isUnasked), services),
        ], services.map(({ template }) => template.imageRef));
      },
    };
  }

  /**
   * Saves the image versions that these services run, for a redeployment after the application's removal. The
   * caller must hold the application's lock.
   */
  async keep(application: string, services: readonly Service[]): Promise<void> {
    const { versions } = this.#options;
    await versions.put(application, servingVersions(versions.list(application), services));
  }

  /**
   * Saves the services' images, so that {@linkcode serviceImages} still returns them after the application's
   * removal. The caller must hold the application's lock.
   */
  keepServiceImages(application: string, releases: readonly ServiceRelease[]): Promise<void> {
    return this.#options.versions.putLastRun(application, runImages(releases));
  }

  /**
   * Returns the images that the services in `releases` run. If `releases` is empty, as for a removed
   * application, returns the images that the application had at its removal.
   */
  serviceImages(application: string, releases: readonly ServiceRelease[]): RunImage[] {
    return releases.length > 0 ? runImages(releases) : this.#options.versions.lastRun(application);
  }

  /**
   * Resolves each distinct image tag of these services at its registry. Returns the digests and the failure
   * reasons, both by tag.
   */
  async ask(
    services: readonly Service[],
    signal?: AbortSignal,
  ): Promise<Record<"digests" | "failures", Map<string, string>>> {
    const digests = new Map<string, string>();
    const failures = new Map<string, string>();
    const tags = new Set(
      services.map(({ template }) => template.imageRef).filter((ref) => this.isRegistryTag(ref)),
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

  /**
   * Returns whether an image reference is a tag that a registry should resolve. False for a loaded or built
   * image, because a stranger may own the same name in the registry.
   */
  isRegistryTag(imageRef: string): boolean {
    const reference = parseReference(imageRef);
    return reference.digest === undefined && ownerOfImage(reference) === undefined &&
      this.#options.imageRecords.get(imageRef) === undefined;
  }

  /**
   * Returns the digest that the registry last reported for a service's image tag, or "" if the service
   * already runs that digest.
   */
  newerImage(application: string, { template, pullPolicy }: Service): string {
    const { imageRef, imageDigest } = template;
    const latest = this.#options.versions.get(application, imageRef)?.latestDigest ?? imageDigest;
    const isOutdated = imageDigest !== "" && latest !== imageDigest;
    return isOutdated && pullPolicy !== "never" && this.isRegistryTag(imageRef) ? latest : "";
  }

  /**
   * Throws `precondition` with the tag "untrusted-image" if a service would give host privileges or Docker's
   * socket to an image that a lesser token may have loaded, and that does not have them yet.
   */
  async #requireTrusted({ name, template }: Service, request: ChoiceRequest): Promise<void> {
    const { before, client, trustsLoadedImages, action } = request;
    // Clients other than administrators are rejected for their role.
    if (trustsLoadedImages || !isAdmin(client) || !needsAdmin(template)) return;
    const deployed = before.find((each) => each.name === name)?.template;
    const isKept = deployed !== undefined && needsAdmin(deployed) && deployed.imageDigest !== "" &&
      deployed.imageDigest === template.imageDigest;
    const reason = isKept ? undefined : await distrustOf(template, this.#options);
    if (reason === undefined) return;
    const why = `service "${name}" has host privileges or Docker's socket, but ${reason}. ` +
      "Build or load the image yourself, or accept it with --yes (in the API, trustsLoadedImages)";
    throw cannot(action, "precondition", why, { tag: "untrusted-image" });
  }

  async #requirePresent({ name, template }: Service, action: string): Promise<string> {
    const wanted = parseReference(template.imageRef).name;
    const image = (await this.#options.images.names()).find(({ name }) => name === wanted);
    if (image !== undefined) return image.digest;
    const reason = `service "${name}" never pulls its image, and "${wanted}" is not here; ` +
      `send it with "hypercore image push", or deploy with --pull missing`;
    throw cannot(action, "precondition", reason);
  }
}

/**
 * Throws `precondition` if the registry did not resolve a service's tag, so that the change would succeed with
 * an outdated image. `update` may continue with a tag that is new to the application, which a node may have.
 */
function requirePull(
  service: Service,
  { failures, known, before, updated, action }: ChoiceRequest & {
    failures: ReadonlyMap<string, string>;
    known: KnownVersion | undefined;
  },
): void {
  const { imageRef, imageDigest } = service.template;
  const reason = failures.get(imageRef);
  if (reason === undefined || imageDigest !== "" || !isActive(service)) return;
  const kept = keptDigest(service, { before, known });
  if (updated !== undefined && kept === "") return;
  const remedy = updated === undefined
    ? 'add "--pull missing" to use the image that the cluster has'
    : `give the image as ${imageRef}@${kept} to use the version that the cluster has`;
  throw cannot(
    action,
    "precondition",
    `${imageRef} could not be pulled (${reason}); try again, or ${remedy}`,
  );
}
