import { makeDirectory } from "../lib/files.ts";
import { JsonFile } from "../lib/json_file.ts";

/**
 * Maximum number of resolved paths that are stored for one mount whose host path contains symbolic links.
 * Earlier resolutions are kept because the service may still mount one of them after a rollback or a failed
 * deployment.
 */
export const MAX_TARGETS = 32;

/**
 * The host path that a Compose file declares for a mount, and the path that its symbolic links resolved to.
 */
export interface DeclaredPath {
  service: string;
  /** Path in the container. */
  target: string;
  /** Absolute host path as declared, before symbolic links are resolved. */
  path: string;
  /** The host path that the service mounts: `path` with symbolic links resolved. */
  realPath: string;
  /**
   * The project directory. `ownsFolder` says whether the paths inside that directory belong to the project.
   */
  folder: string;
  ownsFolder: boolean;
}

/**
 * Stores the host paths that an application's Compose file declared when root deployed it on this node, so
 * that `restart` can resolve their symbolic links again.
 *
 * The resolved paths are added to the allowlist, so whoever can change this list can mount any path. The list
 * is therefore a file in the data directory, which neither the API nor another node can change.
 */
export class DeclaredPaths {
  readonly #directory: string;
  readonly #file: JsonFile<DeclaredPath[]>;

  constructor(dataDir: string, application: string) {
    this.#directory = `${dataDir}/declared-paths`;
    this.#file = new JsonFile(`${this.#directory}/${application}.json`, { onDamage: "throw" });
  }

  /** Returns the host paths that were declared for this application, oldest first. */
  list(): DeclaredPath[] {
    return this.#file.readSync() ?? [];
  }

  /**
   * Durably records what the host paths of services' mounts resolve to. Each entry replaces an earlier entry
   * with the same mount and `realPath`.
   */
  async add(entries: readonly DeclaredPath[]): Promise<void> {
    if (entries.length === 0) return;
    await makeDirectory(this.#directory, { mode: 0o700 });
    using lock = await Deno.open(`${this.#directory}/lock`, { create: true, write: true, mode: 0o600 });
    await lock.lock(true);
    const stored = this.list();
    const byMount = Map.groupBy([...stored, ...entries], ({ service, target }) => `${service}:${target}`);
    const kept = [...byMount.values()].flatMap((own) =>
      own.filter((each) => each === own.findLast(({ realPath }) => realPath === each.realPath)).slice(
        -MAX_TARGETS,
      )
    );
    if (JSON.stringify(kept) !== JSON.stringify(stored)) await this.#file.write(kept);
  }
}
