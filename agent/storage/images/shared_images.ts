import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { type Image, isDigest } from "../../../runtime/image/mod.ts";
import { MAX_ASKED_BLOBS } from "./blob_service.ts";
import type { ImageRecords, LoadedImage } from "./image_records.ts";
import type { Images } from "./images.ts";
import type { Scope } from "../../rpc/scope.ts";

/** Maximum number of workloads to list in the error message for an image in use. */
const MAX_USERS_SHOWN = 16;

export interface SharedImagesOptions {
  /** Images of this node. */
  images: Images;
  imageRecords: Pick<ImageRecords, "get" | "resolve" | "put" | "remove">;
  node: { id: string; name: string };
  /** Returns the names of the cluster's workloads that run an image with this digest. */
  usersOf: (digest: string) => string[];
}

/**
 * Image operations for clients. When an image is loaded from an archive, its name and digest are also published as a record, so
 * that all members can pull it. The record is removed together with the image, or when a client pulls the registry's version.
 */
export class SharedImages implements Pick<Images, "pull" | "load" | "list" | "remove"> {
  readonly #options: SharedImagesOptions;

  constructor(options: SharedImagesOptions) {
    this.#options = options;
  }

  /**
   * Pulls the registry's version of an image. If that fails, pulls the version that was last loaded from an
   * archive on any node. With `requiresRegistry`, throws if the registry cannot resolve the name.
   */
  async pull(
    reference: string,
    { requiresRegistry, ...options }: Parameters<Images["pull"]>[1] & { requiresRegistry?: boolean },
  ): Promise<Image> {
    const { images, imageRecords } = this.#options;
    if (requiresRegistry) await images.resolve(reference, options.signal);
    const loaded = imageRecords.get(reference);
    try {
      const image = await images.pull(reference, options);
      if (loaded !== undefined) await imageRecords.remove(reference);
      return image;
    } catch (error) {
      if (loaded === undefined || options.signal.aborted || !(error instanceof RuntimeError)) throw error;
      return await images.pull(reference, { ...options, digest: imageRecords.resolve(reference) }).catch(
        () => {
          throw error;
        },
      );
    }
  }

  async load(
    archive: AsyncIterable<Uint8Array>,
    { isFromAdmin, loadedBy, ...options }:
      & Parameters<Images["load"]>[1]
      & Pick<LoadedImage, "isFromAdmin" | "loadedBy">,
  ): Promise<Image[]> {
    const { images, imageRecords, node } = this.#options;
    const loaded = await images.load(archive, options);
    for (const { name, digest } of loaded) {
      if (name.includes("@")) continue; // only tags need a cluster record, because a name with a digest already identifies its image
      await imageRecords.put({ name, digest, nodeId: node.id, nodeName: node.name, isFromAdmin, loadedBy });
    }
    return loaded;
  }

  /**
   * Returns the subset of `digests` whose blobs exist on at least one node. A client can omit these blobs from an archive that it
   * uploads.
   */
  async findBlobs(digests: readonly string[], signal?: AbortSignal): Promise<string[]> {
    if (digests.length > MAX_ASKED_BLOBS) {
      throw cannot("find blobs", "invalid", `more than ${MAX_ASKED_BLOBS} are requested`);
    }
    return await this.#options.images.findBlobs?.(digests.filter(isDigest), signal) ?? [];
  }

  list(signal?: AbortSignal): Promise<Image[]> {
    return this.#options.images.list(signal);
  }

  /**
   * Removes an image from this node. Also removes the image's record from the cluster if the image was loaded on this node, or if
   * this node does not have the image.
   *
   * Throws `precondition` if the image was loaded on this node and is used by workloads, because other nodes could no longer pull
   * it. A client with a scope does not choose nodes, so for it every node acts like the one that loaded the image.
   */
  async remove(
    reference: string,
    signal?: AbortSignal,
    scope?: Pick<Scope, "coversWorkload">,
  ): Promise<void> {
    const { images, imageRecords, node, usersOf } = this.#options;
    const loaded = imageRecords.get(reference);
    const isOrigin = loaded !== undefined && (loaded.nodeId === node.id || scope !== undefined);
    const users = isOrigin ? usersOf(loaded.digest) : [];
    if (users.length > 0) {
      const names = users.filter((user) => scope?.coversWorkload(user) ?? true).slice(0, MAX_USERS_SHOWN)
        .join(", ");
      const origin = scope === undefined ? "was loaded here from an archive, and " : "";
      const reason = `it ${origin}is used by ${names || "another workload"}`;
      throw cannot(`remove image "${reference}"`, "precondition", reason);
    }
    try {
      await images.remove(reference, signal);
      if (!isOrigin) return;
    } catch (error) {
      if (loaded === undefined || !(error instanceof RuntimeError) || error.code !== "not-found") throw error;
    }
    await imageRecords.remove(reference);
  }
}
