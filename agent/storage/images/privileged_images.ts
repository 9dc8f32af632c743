import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { lacksPinnedImage } from "../../spec/host/host_privileges.ts";
import type { ImageRecords } from "./image_records.ts";
import type { Images } from "./images.ts";

/** The sources from which an image's name is resolved to a digest. */
export interface ImageNames {
  images: Pick<Images, "resolve" | "names">;
  imageRecords: Pick<ImageRecords, "get" | "resolve">;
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
  try {
    return { ...request, imageDigest: await digestOf(imageRef, { images, imageRecords, signal }) };
  } catch (cause) {
    if (signal?.aborted || !(cause instanceof RuntimeError)) throw cause;
    throw cannot(
      `find the digest of image "${imageRef}", which host privileges and Docker's socket need`,
      cause.code,
      `${reasonOf(cause)}; load the image, or give it as NAME@DIGEST`,
      { cause },
    );
  }
}

/** Resolves an image's name: to a loaded image, to an image in this node's store, or else in its registry. */
export async function digestOf(
  imageRef: string,
  { images, imageRecords, signal }: ImageNames & { signal?: AbortSignal },
): Promise<string> {
  const { name } = parseReference(imageRef);
  return imageRef.split("@").at(1) ?? imageRecords.resolve(imageRef) ??
    (await images.names()).find((image) => image.name === name)?.digest ??
    await images.resolve(imageRef, signal);
}

/**
 * Throws `precondition` if a request with host privileges names, without a digest, an image that a lesser
 * token may have loaded.
 */
export async function requireTrustedImage(request: VmSpawnRequest, names: ImageNames): Promise<void> {
  const reason = lacksPinnedImage(request) ? await distrustOf(request, names) : undefined;
  if (reason === undefined) return;
  const digest = names.imageRecords.resolve(request.imageRef) ?? "DIGEST";
  const why =
    `${reason}; load the image yourself, or accept it by naming it as ${request.imageRef}@${digest}`;
  throw cannot("use host privileges", "precondition", why);
}

/** Returns why an image needs consent to get host privileges or Docker's socket; undefined if it needs none. */
export async function distrustOf(
  { imageRef, imageDigest }: Pick<VmSpawnRequest, "imageRef" | "imageDigest">,
  { images, imageRecords }: ImageNames,
): Promise<string | undefined> {
  const record = imageRecords.get(imageRef);
  if (record?.isFromAdmin) return undefined;
  if (record?.loadedBy !== undefined) {
    return `the image "${imageRef}" was loaded by the token "${record.loadedBy}", which lacks the role admin`;
  }
  if (record === undefined) {
    // A loaded image has no record if the rest of its archive has failed, or if the record was removed.
    const { name } = parseReference(imageRef);
    const local = (await images.names()).find((image) => image.name === name);
    if (local?.isPulled !== false || ![local.digest, ""].includes(imageDigest)) return undefined;
  }
  return `it is not known that an administrator has loaded the image "${imageRef}"`;
}
