import type { AppStore } from "../../scheduling/apps/app_store.ts";
import { namedNode, unprotectedPaths } from "../../spec/directories.ts";
import type { HomeNodeRecords } from "../../storage/volumes/home_node_records.ts";

/**
 * Returns the host paths to which applications write, and that are neither managed directories nor excluded.
 * No offsite backup includes these paths.
 */
export function allUnprotectedPaths(
  apps: Pick<AppStore, "names" | "releases" | "folders">,
  homes: Pick<HomeNodeRecords, "all">,
): { application: string; path: string }[] {
  return [...apps.names].sort().flatMap((application) => {
    const services = apps.releases(application).map(({ service }) => service!);
    const shared = homes.all().filter(({ node }) =>
      services.some(({ template }) => namedNode(template!) === node)
    )
      .flatMap(({ folders }) => folders.map(({ path }) => path));
    return unprotectedPaths(services, [...apps.folders(application).excluded, ...shared])
      .map((path) => ({ application, path }));
  });
}
