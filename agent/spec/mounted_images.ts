/**
 * Distributes a project path that a service mounts read-only, if it is too large to be stored in a cluster
 * record. Its files become the only layer of an OCI image, which nodes share like a built image.
 */

import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { BUILT_REGISTRY } from "../../runtime/image/reference.ts";
import { sha256Hex } from "../../runtime/lib/digests.ts";

export { IMAGE_ENTRY } from "../../runtime/volumes/names.ts";

/** A version of an image. */
export type ImageVersion = Pick<VmSpawnRequest, "imageRef" | "imageDigest">;

/**
 * Returns the name of the OCI image that packages the files of a project path. It cannot collide with the
 * name of a service's built image, because it contains a dot and service names do not.
 */
export function sentImage(application: string, path: string): string {
  return `${BUILT_REGISTRY}/${application}/files.${sha256Hex(path).slice(0, 12)}`;
}

/**
 * Returns the application that a {@linkcode sentImage} reference belongs to, or undefined for any other
 * reference. The reference may have a tag or digest.
 */
export function senderOf(reference: string): string | undefined {
  const [, registry, application] =
    /^([^/]+)\/([a-z0-9-]+)\/files\.[0-9a-f]{12}(:latest|@sha256:[0-9a-f]{64})?$/.exec(reference) ?? [];
  return registry === BUILT_REGISTRY ? application : undefined;
}

/** Returns the images that a workload mounts. */
export function mountedImages({ mounts }: Pick<VmSpawnRequest, "mounts">): ImageVersion[] {
  return mounts.filter(({ type }) => type === "image").map(({ source }) => {
    const [imageRef, imageDigest] = source.split("@");
    return { imageRef, imageDigest };
  });
}

/** Returns all images that a workload needs in order to start: its own image, and the mounted ones. */
export function imagesOf(request: ImageVersion & Pick<VmSpawnRequest, "mounts">): ImageVersion[] {
  return [{ imageRef: request.imageRef, imageDigest: request.imageDigest }, ...mountedImages(request)];
}

/** Reports whether a workload runs or mounts the image with this digest. */
export function usesImage(request: VmSpawnRequest | undefined, digest: string): request is VmSpawnRequest {
  return request !== undefined && imagesOf(request).some(({ imageDigest }) => imageDigest === digest);
}
