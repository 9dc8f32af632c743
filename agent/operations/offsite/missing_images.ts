import { create } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  ImageDecision,
  type MissingImage,
  MissingImageSchema,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { isBuilt, parseReference } from "../../../runtime/image/reference.ts";
import { tagOf } from "../../../runtime/lib/error_tags.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { Images } from "../../storage/images/images.ts";
import { isActive } from "../../apps/core/releases.ts";

export interface MissingImagesOptions {
  images: Pick<Images, "resolve" | "checkPlatform">;
  imageRecords: Pick<ImageRecords, "get">;
  decision: ImageDecision;
  signal: AbortSignal;
}

/**
 * Finds the images of a backup that neither a node nor their registry has any more, and applies the client's
 * decision to the services and workloads that run them. Some registries delete a digest when its tag is
 * overwritten.
 */
export class MissingImages {
  /** The missing images so far, with one entry for each service or workload. */
  readonly found: MissingImage[] = [];
  readonly #options: MissingImagesOptions;
  /** Results of {@linkcode #lookUp}, by image name and digest. */
  readonly #lookups = new Map<string, Promise<string | undefined>>();

  constructor(options: MissingImagesOptions) {
    this.#options = options;
  }

  /** Whether an application or workload has not been started, because the client must decide first. */
  get needsDecision(): boolean {
    return this.found.some((image) => this.#isUndecided(image));
  }

  /** Returns the services with which to recover an application; undefined if the client must decide first. */
  async ofApplication(
    name: string,
    releases: readonly ServiceRelease[],
  ): Promise<ServiceRelease[] | undefined> {
    const chosen = await Promise.all(releases.map(async (release) => {
      const service = release.service;
      // A disabled service does not start, so it is no reason to ask.
      if (!isActive(service) && this.#options.decision !== ImageDecision.CURRENT) return release;
      const template = await this.ofWorkload(`${name}/${service.name}`, service.template);
      return template && { ...release, service: { ...service, template } };
    }));
    return chosen.every((release) => release !== undefined) ? chosen : undefined;
  }

  /** Returns the request with which to recover a workload; undefined if the client must decide first. */
  async ofWorkload(workload: string, request: VmSpawnRequest): Promise<VmSpawnRequest | undefined> {
    const { imageRef } = request;
    const digest = request.imageDigest || parseReference(imageRef).digest;
    if (digest === undefined) return request;
    const key = `${imageRef} ${digest}`;
    const currentDigest = await this.#lookups.getOrInsertComputed(key, () => this.#lookUp(imageRef, digest));
    if (currentDigest === undefined) return request;
    const isReplaced = currentDigest !== "" && this.#options.decision === ImageDecision.CURRENT;
    const image = create(MissingImageSchema, { workload, imageRef, digest, currentDigest, isReplaced });
    this.found.push(image);
    if (this.#isUndecided(image)) return undefined;
    return isReplaced ? { ...request, imageDigest: currentDigest } : request;
  }

  /** Returns how to start the services of an application whose images stay missing; undefined if it has none. */
  advice(application: string): string | undefined {
    const commands = this.found
      .filter(({ workload, isReplaced }) => !isReplaced && workload.startsWith(`${application}/`))
      .map(({ workload, imageRef, currentDigest }) =>
        `"${commandLine`hypercore update ${workload} --image ${currentDigest === "" ? "IMAGE" : imageRef}`}"`
      );
    if (commands.length === 0) return undefined;
    return `the registry no longer has the version in the backup, so choose another with ${
      commands.join(" and ")
    }`;
  }

  #isUndecided({ currentDigest }: MissingImage): boolean {
    return currentDigest !== "" && this.#options.decision === ImageDecision.ASK;
  }

  /**
   * Returns undefined unless a version of an image is known to be gone. Otherwise returns the digest that the
   * image's tag has now, or "" if the tag is gone too or the image's name includes the digest.
   */
  async #lookUp(imageRef: string, digest: string): Promise<string | undefined> {
    const { images, imageRecords, signal } = this.#options;
    // A stranger may own the name of a loaded or built image in the registry.
    if (isBuilt(imageRef) || imageRecords.get(imageRef) !== undefined) return undefined;
    try {
      const current = await images.resolve(imageRef, signal).catch((error) => {
        if (!isGone(error)) throw error;
        return "";
      });
      if (current === digest) return undefined;
      return await images.checkPlatform?.(imageRef, { digest, signal }).then(() => undefined, (error) => {
        if (!isGone(error)) throw error;
        return current;
      });
    } catch (error) {
      if (signal.aborted || !(error instanceof RuntimeError)) throw error;
      // The registry may still have the image. The workload's start reports why the image cannot be pulled.
      return undefined;
    }
  }
}

function isGone(error: unknown): boolean {
  return error instanceof RuntimeError && error.code === "not-found" && tagOf(error) !== "other-platform";
}
