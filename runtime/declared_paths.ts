import { ignoreMissing, makeDirectory, writeAtomically } from "./lib/files.ts";

/** Maximum number of entries for one mount. The earlier ones serve after a rollback, or a deployment that has failed. */
export const MAX_TARGETS = 32;

/** The path that a Compose file names for a mount, and where its symbolic links have led. */
export interface DeclaredPath {
  service: string;
  /** Path in the container. */
  target: string;
  /** Absolute. */
  path: string;
  /** What the service has got. */
  realPath: string;
  /** The project's directory, and whether the paths in it are the project's own. */
  folder: string;
  ownsFolder: boolean;
}

/**
 * The paths that root's deployments of an application have resolved on this node, so that `restart` can resolve them again. Root allows
 * what they lead to, so they are in a file of the data directory, which no call of the API and no other node changes.
 */
export class DeclaredPaths {
  readonly #directory: string;
  readonly #file: string;

  constructor(dataDir: string, application: string) {
    this.#directory = `${dataDir}/declared-paths`;
    this.#file = `${this.#directory}/${application}.json`;
  }

  /** Returns the entries, oldest first. */
  list(): DeclaredPath[] {
    try {
      return JSON.parse(Deno.readTextFileSync(this.#file));
    } catch (error) {
      return ignoreMissing(error) ?? [];
    }
  }

  /** Stores entries durably. Each replaces an earlier one for the same mount and real path. */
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
    const text = JSON.stringify(kept);
    if (text !== JSON.stringify(stored)) await writeAtomically(this.#file, text);
  }
}
