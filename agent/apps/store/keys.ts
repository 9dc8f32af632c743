/** The prefixes of the record keys of applications. The application's name follows each. */

export const APP = "app/";
export const REVISION = "app-revision/";
export const ROLLOUT = "app-rollout/";
export const HOSTNAMES = "app-hostnames/";
export const CONTENT = "content/";
export const DIRECTORIES = "app-folders/";
export const VERSIONS_PREFIX = "app-images/";

/** Returns the name of the application to which a record belongs. */
export function ownerOf(key: string): string {
  return key.split("/", 2)[1];
}
