import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { lacksPinnedImage } from "../../spec/host/host_privileges.ts";
import type { ImageRecords } from "./image_records.ts";
import type { Images } from "./images.ts";

/** The sources from which an image's name is resolved to a digest. */
export interface ImageNames {
  images: Pick<Images, "resolve" | "names">;
  imageRecords: Pick<ImageRecords, "resolve">;
}

/**
 * Pins the image of a request with host privileges or Docker's socket to the digest that its name currently
 * resolves to. The digest comes from an image that was loaded from an archive, from this node's image store,
 * or from the registry. Returns other requests unchanged. Throws `RuntimeError` if the name cannot be resolved.
 *
 * Call this only during the API call that chooses the image, because a client with the role `operate` can
 * point the name to another image at any later time.
 */
export async function pinIfPrivileged(
  request: VmSpawnRequest,
  { images, imageRecords, signal }: ImageNames & { signal?: AbortSignal },
): Promise<VmSpawnRequest> {
  if (!lacksPinnedImage(request)) return request;
  const { imageRef } = request;
  const { name } = parseReference(imageRef);
  const known = imageRecords.resolve(imageRef) ??
    (await images.names()).find((image) => image.name === name)?.digest;
  try {
    return { ...request, imageDigest: known ?? await images.resolve(imageRef, signal) };
  } catch (cause) {
    if (signal?.aborted || !(cause instanceof RuntimeError)) throw cause;
    throw new RuntimeError(
      cause.code,
      `Cannot find the digest of image "${imageRef}", which host privileges and Docker's socket need: ${
        reasonOf(cause)
      }; ` +
        "load the image, or give it as NAME@DIGEST",
      { cause },
    );
  }
}
