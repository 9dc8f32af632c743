/**
 * Keeps tokens from reading a project's files through the images that root's deployments made of them. A
 * build can contain `.env` and `.git`, which no service mounts. See docs/trust.md.
 */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isBuilt, parseReference, type Reference, repositoryOf } from "../../../runtime/image/reference.ts";
import { isAdmin, type Principal } from "../../rpc/principal.ts";
import { imagesOf } from "../../spec/mounted_images.ts";
import { builtImage, ownerOfImage } from "../../storage/images/built_images.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** The service that a spawn request is the template of. */
interface ServiceOfRequest {
  application: string;
  name: string;
  /** The service's template before the change. Absent for a new service. */
  before?: VmSpawnRequest;
}

/**
 * Throws `denied` if a client without the admin role runs or mounts an image that was built or sent for an
 * application with a home node. A service may use its own build, and any version of the images that it has.
 */
export function checkProjectImages(
  request: VmSpawnRequest,
  { store, client, service }: {
    store: { directories: { all(): ReadonlyMap<string, AppFolders> } };
    client?: Principal;
    service?: ServiceOfRequest;
  },
): void {
  if (isAdmin(client)) return;
  const own = service?.before === undefined ? [] : builtImagesOf(service.before).map(repositoryOf);
  if (service !== undefined) own.push(builtImage(service.application, service.name));
  const found = builtImagesOf(request).find((image) =>
    !own.includes(repositoryOf(image)) &&
    store.directories.all().get(ownerOfImage(image)!)?.home !== undefined
  );
  if (found === undefined) return;
  throw cannot(
    `use image "${repositoryOf(found)}"`,
    "denied",
    `it has files of the project "${ownerOfImage(found)}", and belongs to a service of that project; ` +
      "use a token with the role admin",
  );
}

function builtImagesOf(request: VmSpawnRequest): Reference[] {
  return imagesOf(request).map(({ imageRef }) => imageRef).filter(isBuilt).map(parseReference);
}
