import { BUILT_REGISTRY, type Reference } from "../../../runtime/image/reference.ts";

/**
 * Returns the name of the image that is built for a service. It does not depend on the Compose file's `image`, so that a build cannot
 * replace the image of another application or of a registry.
 */
export function builtImage(application: string, service: string): string {
  return `${BUILT_REGISTRY}/${application}/${service}`;
}

/** Returns the application to which a built image belongs; undefined for other images. */
export function ownerOfImage({ registry, repository }: Reference): string | undefined {
  return registry === BUILT_REGISTRY ? repository.split("/")[0] : undefined;
}
