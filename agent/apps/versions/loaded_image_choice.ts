import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { OnBehalf } from "../../rpc/principal.ts";
import { ownerOfImage } from "../../storage/images/built_images.ts";
import type { ImageRecords, NamedImage } from "../../storage/images/image_records.ts";
import { keptDigest } from "../core/image_versions.ts";
import { ignoreFullQuota } from "./image_version_records.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { isActive } from "../core/releases.ts";

/** The records of the images that clients have built or loaded. */
export type LoadedImages = Pick<ImageRecords, "get" | "resolve" | "list" | "put">;

/** What a change of an application says about its built and loaded images. */
export interface LoadedRequest extends OnBehalf {
  /** The services before the change. */
  before: readonly Service[];
  /** Returns the effective pull policy of a service, or undefined if the service keeps its current image. */
  policyOf?: (service: Service) => string | undefined;
  /**
   * Whether services keep the built images that they already run (`--no-build`). See
   * `DeployRequest.keeps_builds`.
   */
  keepsBuilds?: boolean;
  /** Name of the service that gets a new image from `hypercore update`. */
  updated?: string;
  action: string;
}

/** Chooses the versions of images that clients have built or loaded, and that no registry has. */
export class LoadedImageChoice {
  readonly #records: LoadedImages;

  constructor(records: LoadedImages) {
    this.#records = records;
  }

  /**
   * Returns the digests of the images that were built for an application, for `ListBuildsResponse.digests`.
   * These are the images of the `deployed` services, even if they have since been untagged, unless the latest
   * build {@linkcode supersedes} them.
   *
   * If the caller is an admin, the digest is withheld for an image that a less privileged token has built and
   * that is not deployed yet. Otherwise, the admin's deployment would run the image with privileges that the
   * token lacks.
   */
  builds(
    application: string,
    { deployed, isAdmin, by }: OnBehalf & { deployed: readonly Service[]; isAdmin: boolean },
  ): Record<string, string> {
    const digests = new Map(
      deployed.filter(isActive).map((
        { template },
      ) => [template.imageRef, template.imageDigest]),
    );
    for (const latest of this.#records.list()) {
      const image = latest.name.replace(/:latest$/, "");
      const isTrusted = latest.isFromAdmin || !isAdmin;
      if (latest.isQuarantined) digests.delete(image);
      else if (
        isTrusted && supersedes(latest, { application, by, isDeployed: Boolean(digests.get(image)) })
      ) {
        digests.set(image, latest.digest);
      }
    }
    return Object.fromEntries(
      digests.entries().filter(([image, digest]) =>
        digest !== "" && ownerOfImage(parseReference(image)) === application
      ),
    );
  }

  /** Returns the digest of a service's loaded or built image, or "" if there is none yet. */
  digestOf(application: string, { name, template }: Service, request: LoadedRequest): string {
    const { keepsBuilds, before, updated, by, action } = request;
    const { imageRef } = template;
    const latestDigest = this.#records.resolve(imageRef) ?? "";
    if (updated === name) return latestDigest;
    const latest = this.#records.get(imageRef);
    const deployed = keptDigest({ name, template }, { before });
    const isNewer = latest !== undefined &&
      supersedes(latest, { application, by, isDeployed: deployed !== "" });
    if (!keepsBuilds || !isBuild(imageRef)) return isNewer ? latestDigest : deployed || latestDigest;
    if (deployed !== "" || isNewer) return deployed || latestDigest;
    const state = latest === undefined ? "was never built" : "was rolled back";
    throw cannot(
      action,
      "precondition",
      `the image of service "${name}" ${state}; deploy without --no-build`,
    );
  }

  /** Returns a warning if a deployment leaves out a newer build, because another client has made it. */
  skippedBuild(
    application: string,
    service: Service,
    { policyOf, by }: LoadedRequest,
  ): string | undefined {
    const { imageRef, imageDigest } = service.template;
    const latest = isBuild(imageRef) ? this.#records.get(imageRef) : undefined;
    if (latest === undefined || latest.digest === imageDigest || policyOf?.(service) === undefined) return;
    if (latest.loadedBy === by || latest.rolledBackIn?.includes(application)) return;
    const builder = latest.loadedBy === undefined ? "another client" : `"${latest.loadedBy}"`;
    return `"${service.name}" keeps its build, although ${builder} has made a newer one; ` +
      `to deploy that build, run "${commandLine`hypercore update ${application}/${service.name} --image ${imageRef}`}"`;
  }

  /**
   * Marks the latest versions of loaded and built images as rolled back, if `services` have other versions.
   * The marks last until an image is loaded again.
   */
  async noteRollback(application: string, services: readonly Service[]): Promise<void> {
    for (const [imageRef, users] of Map.groupBy(services, ({ template }) => template.imageRef)) {
      const latest = this.#records.get(imageRef);
      if (latest === undefined || latest.isQuarantined) continue;
      const { rolledBackIn: before = [] } = latest;
      const isLeft = users.every(({ template }) => !["", latest.digest].includes(template.imageDigest));
      if (isLeft === before.includes(application)) continue;
      const rolledBackIn = isLeft ? [...before, application] : before.filter((each) => each !== application);
      await this.#records.put({ ...latest, rolledBackIn }).catch(ignoreFullQuota);
    }
  }
}

/**
 * Returns whether a deployment by the client `by` takes the latest version of a loaded or built image. It
 * never takes a version that was rolled back. A deployed build gives way only to the client's own build,
 * because other clients build from other files.
 */
function supersedes(
  latest: NamedImage,
  { application, by, isDeployed }: OnBehalf & { application: string; isDeployed: boolean },
): boolean {
  if (latest.rolledBackIn?.includes(application)) return false;
  return !isDeployed || !isBuild(latest.name) || latest.loadedBy === by;
}

function isBuild(imageRef: string): boolean {
  return ownerOfImage(parseReference(imageRef)) !== undefined;
}
