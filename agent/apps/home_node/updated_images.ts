/** Remembers which images `hypercore update` has set, so that `up` can ask the user before reverting one. */

import { create } from "@bufbuild/protobuf";
import {
  type Service,
  type UpdatedImage,
  UpdatedImageSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";

/** A change of an application's services. */
interface ImageChange {
  before: readonly Service[];
  services: readonly Service[];
  /** Name of the service that gets a new image from `hypercore update`. */
  updated?: string;
  /**
   * Returns whether the change sets a service's image to the one in its Compose file, as opposed to keeping
   * an image set by `hypercore update`.
   */
  isDeployed?: (service: string) => boolean;
}

/**
 * Returns the new value of `AppFolders.updated_images`, the list of services whose image was updated since
 * they were deployed, after a change of the application.
 */
export function updatedImages(
  known: readonly UpdatedImage[],
  { before, services, updated, isDeployed }: ImageChange,
): UpdatedImage[] {
  const added = before.filter(({ name }) =>
    name === updated && !known.some(({ service }) => service === name)
  )
    .map(({ name, template }) => create(UpdatedImageSchema, { service: name, deployed: template.imageRef }));
  return withPresentImages([...known, ...added].filter(({ service }) => !isDeployed?.(service)), services);
}

/**
 * Returns the entries for the images that `hypercore update` has changed, with `present` set to the image
 * that each service has now. A failed update or a rollback can have changed that image since.
 */
export function withPresentImages(
  known: readonly UpdatedImage[],
  services: readonly Service[],
): UpdatedImage[] {
  return known.map((each) => ({
    ...each,
    present: services.find(({ name }) => name === each.service)?.template.imageRef ?? each.present,
  }));
}
