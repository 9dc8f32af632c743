import type { SharedLogins } from "../../../runtime/image/mod.ts";
import type { Records } from "../../cluster/records/records.ts";
import type { RegistryLogins } from "../../cluster/secrets/registry_logins.ts";
import { storedTokens } from "../../cluster/secrets/token_records.ts";
import { repositoryPattern } from "../../trust/policy/pattern.ts";

/**
 * Returns the cluster's registry logins for the image store. A pull does not know for whom it runs, and its
 * image then serves everybody. So a node's own login is no fallback for any image that a scoped token lists.
 */
export function sharedLogins(
  logins: Pick<RegistryLogins, "find">,
  records: Pick<Records, "list" | "read">,
): SharedLogins {
  return {
    find: (registry) => logins.find(registry),
    allowsFallback: (image) =>
      !storedTokens(records).some(({ images }) =>
        images.some((pattern) => repositoryPattern(pattern)(image))
      ),
  };
}
