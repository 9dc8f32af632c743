import type { Image as ImageRecord } from "../../proto/gen/containerd/services/images/v1/images_pb.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { isInRepository } from "./reference.ts";

/**
 * Returns containerd's records of the images with this digest in a repository, such as `docker.io/library/nginx`. Those of other
 * repositories do not count: digests are no secrets, so anyone could run a private image under a name that is permitted.
 */
export async function recordsOfVersion(
  client: ContainerdClient,
  { repository, digest, signal }: { repository: string; digest: string; signal?: AbortSignal },
): Promise<ImageRecord[]> {
  const filters = [`target.digest==${JSON.stringify(digest)}`];
  const { images } = await client.images.list({ filters }, { signal });
  return images.filter(({ name }) => isInRepository(name, repository));
}
