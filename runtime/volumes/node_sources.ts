import { isWithin } from "../lib/paths.ts";
import { type ForeignFile, openWithoutLinks } from "../trees/foreign_trees.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import { LiveCopy, type LiveCopyOptions, type StagedCopy } from "./live_copy.ts";
import { DISK_ENTRIES } from "./names.ts";
import { follow } from "./node_paths.ts";
import { mountsAt } from "./mount_table.ts";
import type { FormerCtimes } from "./rsync.ts";

export interface NodeSourcesOptions {
  /** The agent's data directory, which must never be the source of a copy. */
  dataDir: string;
  /** Returns the ctimes that a write block has overwritten in a directory. */
  formerCtimesOf?(directory: ForeignFile): Promise<FormerCtimes | undefined>;
}

/** Copies host directories that are converted to volumes. Only root may choose these directories. */
export class NodeSources {
  readonly #options: NodeSourcesOptions;

  constructor(options: NodeSourcesOptions) {
    this.#options = options;
  }

  /**
   * Returns an operation that copies a host directory. Throws `precondition` if the path contains a symbolic
   * link, which may have been created after the user confirmed the path.
   */
  async copy(
    { path }: { path: string },
    options: Pick<LiveCopyOptions, "target" | "onProgress">,
  ): Promise<StagedCopy> {
    await this.#check(path);
    using opening = new DisposableStack();
    const opened = opening.use(openWithoutLinks(path));
    const omitted = mountsAt(path)[0].path === path ? DISK_ENTRIES : [];
    const copy = opening.use(new LiveCopy(opened, { ...options, omitted }));
    const stack = opening.move();
    return {
      begin: (signal) => copy.begin(signal),
      catchUp: (signal) => copy.catchUp(signal),
      finish: async (signal) => {
        using present = openWithoutLinks(path);
        const [was, is] = await Promise.all([opened, present].map(({ path }) => Deno.stat(path)));
        if (was.dev !== is.dev || was.ino !== is.ino) {
          throw refusal(path, "it was replaced meanwhile; deploy again");
        }
        return await copy.finish(signal, { formerCtimes: await this.#options.formerCtimesOf?.(opened) });
      },
      [Symbol.dispose]: () => stack.dispose(),
    };
  }

  async #check(path: string): Promise<void> {
    const real = (await follow(path, [])).path;
    if (real !== path) throw refusal(path, `it leads to "${real}" now; deploy again`);
    const dataDir = await Deno.realPath(this.#options.dataDir);
    if (isWithin(path, dataDir) || isWithin(dataDir, path)) {
      throw refusal(path, "it overlaps with the agent's data directory");
    }
    if (!(await Deno.lstat(path).catch(ignoreMissing))?.isDirectory) {
      throw refusal(path, "there is no such directory");
    }
  }
}

function refusal(path: string, reason: string): RuntimeError {
  return cannot(`read "${path.slice(0, 256)}"`, "precondition", reason);
}
