import { namedNode, unprotectedPaths } from "../../spec/directories.ts";
import type { HomeNodeRecords } from "../../storage/volumes/home_node_records.ts";
import type { AppStore } from "../store/app_store.ts";

interface PathSources {
  store: Pick<AppStore, "names" | "releases" | "directories">;
  homes: Pick<HomeNodeRecords, "all">;
}

/**
 * Returns the host paths to which an application writes, and that are neither managed directories nor
 * excluded. No backup includes these paths.
 */
export function unprotectedPathsOf(application: string, { store, homes }: PathSources): string[] {
  const services = store.releases(application).map(({ service }) => service);
  const managed = homes.all()
    .filter(({ node }) => services.some(({ template }) => namedNode(template) === node))
    .flatMap(({ folders }) => folders.map(({ path }) => path));
  return unprotectedPaths(services, [...store.directories.get(application).excluded, ...managed]);
}

/** Returns the {@linkcode unprotectedPathsOf} all applications. */
export function allUnprotectedPaths(sources: PathSources): { application: string; path: string }[] {
  return [...sources.store.names].sort().flatMap((application) =>
    unprotectedPathsOf(application, sources).map((path) => ({ application, path }))
  );
}
