import { allowedPath, Allowlist, splitEntry } from "./allowlist.ts";
import { DeclaredPaths } from "./declared_paths.ts";
import { makeDirectory } from "../lib/files.ts";
import { JsonFile } from "../lib/json_file.ts";

/**
 * Lists the allowlist entries for host paths that root's deploys and jobs have given to an application on this
 * node, without `app:NAME:`. Only these entries are withdrawn when they are no longer needed; those from
 * `node allow` stay. A withdrawn entry remains in the list, so that a rollback offers no path that root has
 * never allowed.
 */
export class DeployedPaths {
  readonly #dataDir: string;
  readonly #application: string;
  readonly #directory: string;
  readonly #file: JsonFile<string[]>;

  constructor(dataDir: string, application: string) {
    this.#dataDir = dataDir;
    this.#application = application;
    this.#directory = `${dataDir}/deployed-paths`;
    this.#file = new JsonFile(`${this.#directory}/${application}.json`, { onDamage: "throw" });
  }

  list(): string[] {
    return this.#file.readSync() ?? this.#inferred();
  }

  /** Adds entries. Call this before the allowlist changes. */
  add(entries: readonly string[]): Promise<void> {
    return this.#update((listed) => [...new Set([...listed, ...entries])]);
  }

  remove(entries: readonly string[]): Promise<void> {
    return this.#update((listed) => listed.filter((entry) => !entries.includes(entry)));
  }

  async #update(change: (listed: string[]) => string[]): Promise<void> {
    await makeDirectory(this.#directory, { mode: 0o700 });
    using lock = await Deno.open(`${this.#directory}/lock`, { create: true, write: true, mode: 0o600 });
    await lock.lock(true);
    await this.#file.write(change(this.list()));
  }

  /** Release 0.5.0 kept no such list. An entry counts as deployed if a deploy has mounted exactly its path. */
  #inferred(): string[] {
    const mounted = new DeclaredPaths(this.#dataDir, this.#application).list().map(({ realPath }) =>
      realPath
    );
    return new Allowlist({ dataDir: this.#dataDir }).list().stored.map(splitEntry)
      .filter(({ application, what }) =>
        application === this.#application && mounted.includes(allowedPath(what)?.path ?? "")
      )
      .map(({ what }) => what);
  }
}
