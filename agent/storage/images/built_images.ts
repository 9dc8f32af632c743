import {
  BUILT_REGISTRY,
  isBuilt,
  parseReference,
  type Reference,
  repositoryOf,
} from "../../../runtime/image/reference.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { unlikeMember } from "../../../runtime/volumes/names.ts";

/**
 * Returns the name of the image that is built for a service. It does not depend on the Compose file's `image`, so that a build cannot
 * replace the image of another application or of a registry.
 */
export function builtImage(application: string, service: string): string {
  return `${BUILT_REGISTRY}/${application}/${service}`;
}

/** Returns the application to which a built image belongs; undefined for other images. */
export function ownerOfImage({ registry, repository }: Reference): string | undefined {
  return registry === BUILT_REGISTRY ? unlikeMember(repository.split("/")[0]) : undefined;
}

/** Returns the repository of an image that was built for an application in a scope; undefined for other images. */
export function repositoryIn(scope: string, image: string): string | undefined {
  if (!isBuilt(image)) return undefined;
  const reference = parseReference(image);
  return scopeCovers(scope, ownerOfImage(reference) ?? "") ? repositoryOf(reference) : undefined;
}
