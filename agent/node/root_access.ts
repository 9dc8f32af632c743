import {
  allowCommand,
  type AllowedPath,
  allowedPath,
  Allowlist,
  subjectOf,
} from "../../runtime/allowlist.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { isWithin } from "../../runtime/volumes/names.ts";
import { missingEntries } from "../../runtime/volumes/node_paths.ts";
import { NodeSources, type SourceFacts } from "../../runtime/volumes/node_sources.ts";
import type { Mount } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { allow, disallow } from "./allowances.ts";

export { allowCommand, subjectOf };
export type { SourceFacts };

/**
 * What root on a node can do without its agent: look at any folder, and change the allowlist as `node allow` does. The
 * permissions of files decide that, and no call of the API takes part.
 */
export class RootAccess {
  constructor(private readonly dataDir: string) {}

  /**
   * Returns the entry that the allowlist lacks for a mount; undefined if it lacks none. Also undefined for what takes more than a
   * question: a path behind a workload's link, and one with the cluster's keys.
   */
  async missingEntry(
    mount: Pick<Mount, "source" | "readOnly"> & { createSource?: boolean },
  ): Promise<string | undefined> {
    const wanted = { source: mount.source, isReadOnly: mount.readOnly, createsSource: mount.createSource };
    const [entry] = await missingEntries([wanted], this.#paths()).catch((error) => {
      if (error instanceof RuntimeError) return [];
      throw error;
    });
    if (entry === undefined) return undefined;
    const path = subjectOf(entry), keysDir = await Deno.realPath(this.dataDir);
    return isWithin(keysDir, path) || isWithin(path, keysDir) ? undefined : entry;
  }

  /** Opens this machine's folders as the agent would see them with these further entries. */
  sources(entries: readonly string[]): NodeSources {
    const paths = [...this.#paths(), ...entries.flatMap((entry) => allowedPath(entry) ?? [])];
    return new NodeSources({ allowlist: { paths: () => paths }, dataDir: this.dataDir });
  }

  /** Adds entries. Returns a function that restores the allowlist's earlier entries for their paths. */
  async allow(entries: readonly string[]): Promise<() => Promise<void>> {
    const subjects = entries.map(subjectOf);
    const { stored } = new Allowlist({ dataDir: this.dataDir }).list();
    const replaced = stored.filter((entry) => subjects.includes(subjectOf(entry)));
    await allow(this.dataDir, entries);
    return async () => {
      await disallow(this.dataDir, entries);
      await allow(this.dataDir, replaced);
    };
  }

  #paths(): AllowedPath[] {
    return new Allowlist({ dataDir: this.dataDir }).recordedPaths();
  }
}
