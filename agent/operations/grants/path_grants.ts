/**
 * Withdraws the host paths that deploys have allowed an application on this node, and finds those that a
 * rollback needs again. A *need* is a host path that a service mounts, with the access that it must keep.
 */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type AllowedPath,
  allowedPath,
  type Allowlist,
  entryFor,
  pathEntry,
  pathsFor,
  subjectOf,
} from "../../../runtime/access/allowlist.ts";
import { DeclaredPaths } from "../../../runtime/access/declared_paths.ts";
import { DeployedPaths } from "../../../runtime/access/deployed_paths.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { allowedDirectory, follow } from "../../../runtime/volumes/node_paths.ts";
import { hostPathOf } from "../../spec/home/project_home.ts";

export interface PathGrantsOptions {
  dataDir: string;
  allowlist: Pick<Allowlist, "list" | "paths" | "add" | "remove">;
}

/** The host paths of one application in this node's allowlist. Entries are written without `app:NAME:`. */
export class PathGrants {
  readonly #options: PathGrantsOptions;
  readonly #application: string;
  readonly #deployed: DeployedPaths;

  constructor(application: string, options: PathGrantsOptions) {
    this.#options = options;
    this.#application = application;
    this.#deployed = new DeployedPaths(options.dataDir, application);
  }

  /**
   * Reduces the deployed entries to `needs`, and to the paths that `otherServices` mounted when they were last
   * deployed or run. Never allows more than before. Returns the entries that it has withdrawn.
   */
  async withdrawUnused(needs: readonly AllowedPath[], otherServices: readonly string[]): Promise<string[]> {
    const { allowlist } = this.#options;
    const { stored, flags } = allowlist.list();
    const present = this.#deployed.list().filter((entry) => stored.includes(this.#inAllowlist(entry)));
    if (present.length === 0) return [];
    const others = pathsFor(
      this.#application,
      [...flags, ...stored].filter((entry) => !present.some((each) => this.#inAllowlist(each) === entry)),
    );
    const parts = partsOf(present, [...await this.#resolved(needs), ...this.#lastMountedBy(otherServices)]);
    const kept = parts.filter((part) =>
      present.includes(pathEntry(part)) ||
      allowedDirectory(part, [...others, ...parts.filter((each) => each !== part)]) === undefined
    ).map(pathEntry);
    const gone = present.filter((entry) => !kept.includes(entry));
    if (gone.length === 0) return [];
    const added = kept.filter((entry) => !present.includes(entry));
    await this.#deployed.add(added);
    // Add the parts of a directory before withdrawing it, so that a service can start at any moment.
    await allowlist.add(added.map((entry) => this.#inAllowlist(entry)));
    const unreplaced = gone.filter((entry) => !added.map(subjectOf).includes(subjectOf(entry)));
    await allowlist.remove(unreplaced.map((entry) => this.#inAllowlist(entry)));
    return gone;
  }

  /** Returns the entries that would restore those of the `needs` that a deploy had allowed earlier. */
  async withdrawnFrom(needs: readonly AllowedPath[]): Promise<string[]> {
    const allowed = this.#options.allowlist.paths(this.#application);
    return partsOf(this.#deployed.list(), await this.#resolved(needs))
      .filter(({ path, access }) =>
        !allowedDirectory({ path, access: access === "ro" ? "ro" : "rw" }, allowed)
      )
      .map(pathEntry);
  }

  /** Forgets which entries were deployed, because the application is purged. */
  async forget(): Promise<void> {
    const listed = this.#deployed.list();
    if (listed.length > 0) await this.#deployed.remove(listed);
  }

  /** Follows the symbolic links that a start would follow. Other paths stay as they are. */
  #resolved(needs: readonly AllowedPath[]): Promise<AllowedPath[]> {
    const allowed = this.#options.allowlist.paths(this.#application);
    return Promise.all(
      needs.map((need) =>
        follow(need.path, allowed).then(({ path }) => ({ ...need, path }), (error) => {
          if (error instanceof RuntimeError) return need;
          throw error;
        })
      ),
    );
  }

  #lastMountedBy(services: readonly string[]): AllowedPath[] {
    const declared = new DeclaredPaths(this.#options.dataDir, this.#application).list()
      .filter(({ service }) => services.includes(service));
    const latest = new Map(
      declared.map(({ service, target, realPath }) => [`${service}:${target}`, realPath]),
    );
    return Array.from(latest.values(), (path) => ({ path, access: "rw" }));
  }

  #inAllowlist(entry: string): string {
    return entryFor(this.#application, entry);
  }
}

/** Returns the host paths that a request mounts, including those inside the application's managed directories. */
export function neededPaths(
  { mounts, privileged, capAdd }: VmSpawnRequest,
  directories: Pick<AppFolders, "volumes"> = { volumes: [] },
): AllowedPath[] {
  // Even a read-only mount can need more than `:ro`: to create its source, or if the container could remount it.
  const mayRemount = privileged || capAdd.length > 0;
  return mounts.flatMap((mount) => {
    const path = hostPathOf(mount, directories);
    const access = mount.readOnly && !mount.createSource && !mayRemount ? "ro" : "rw";
    return path === undefined ? [] : { path, access };
  });
}

/** Returns each needed path that lies within one of the entries, with the access that the entries give it. */
function partsOf(entries: readonly string[], needs: readonly AllowedPath[]): AllowedPath[] {
  const allowed = entries.map((entry) => allowedPath(entry)!);
  return Array.from(Map.groupBy(needs, ({ path }) => path)).flatMap(([path, same]) => {
    const given = allowed.filter((each) => isWithin(path, each.path)).map(({ access }) => access);
    const widest = (["suid", "rw", "ro"] as const).find((access) => given.includes(access));
    if (widest === undefined) return [];
    return { path, access: same.every(({ access }) => access === "ro") ? "ro" : widest };
  });
}
