/** A read-only path that is too large for a record travels as a built image does: as an image whose only layer has that path. */

import { createHash } from "node:crypto";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { BUILT_REGISTRY } from "../../runtime/image/reference.ts";

export { IMAGE_ENTRY } from "../../runtime/volumes/names.ts";

/** A version of an image. */
export type ImageVersion = Pick<VmSpawnRequest, "imageRef" | "imageDigest">;

/** Returns the name of the image for a path within a project. It differs from all builds, because no service has a dot in its name. */
export function sentImage(application: string, path: string): string {
  return `${BUILT_REGISTRY}/${application}/files.${
    createHash("sha256").update(path).digest("hex").slice(0, 12)
  }`;
}

/** Returns the application of a {@linkcode sentImage}, which may have a tag or digest; undefined for any other text. */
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

/** Returns all images that a workload needs for its start: its own, and the mounted ones. */
export function imagesOf(request: ImageVersion & Pick<VmSpawnRequest, "mounts">): ImageVersion[] {
  return [{ imageRef: request.imageRef, imageDigest: request.imageDigest }, ...mountedImages(request)];
}

/** Reports whether a workload runs or mounts the image with this digest. */
export function usesImage(request: VmSpawnRequest | undefined, digest: string): request is VmSpawnRequest {
  return request !== undefined && imagesOf(request).some(({ imageDigest }) => imageDigest === digest);
}
