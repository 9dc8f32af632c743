import { cannot } from "../../../runtime/lib/errors.ts";
import { howToSave, namedNode, unprotectedPaths } from "../../spec/directories.ts";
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

/** Throws `precondition` if a stored restore point lacks any `unprotected` paths. */
export function requireAllPaths(application: string, unprotected: readonly string[]): void {
  if (unprotected.length === 0) return;
  const reason = `the restore point is stored, but it lacks the files in ${unprotected.join(", ")}. ` +
    `As root in the project's directory, ${howToSave(unprotected[0])}`;
  throw cannot(`back up all data of "${application}"`, "precondition", reason);
}

/** Returns the {@linkcode unprotectedPathsOf} all applications. */
export function allUnprotectedPaths(sources: PathSources): { application: string; path: string }[] {
  return [...sources.store.names].sort().flatMap((application) =>
    unprotectedPathsOf(application, sources).map((path) => ({ application, path }))
  );
}
