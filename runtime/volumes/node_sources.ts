/** Reads the folders and files of the node that become volumes. It reads only what a container could mount read-only. */

import { posix } from "node:path";
import type { AllowedPath } from "../allowlist.ts";
import { openRoot, openWithoutLinks } from "../files/foreign_trees.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, isEmptyDirectory } from "../lib/files.ts";
import { COMPLETE } from "../lib/tar_options.ts";
import { FileHelper } from "./file_helper.ts";
import { LiveCopy, type StagedCopy } from "./live_copy.ts";
import { LiveFileCopy } from "./live_file_copy.ts";
import { mountsAt } from "./mount_table.ts";
import { isWithin } from "./names.ts";
import { allowedFolder, follow, resolveSources } from "./node_paths.ts";
import { contentsPattern } from "./rsync.ts";
import { openedPath } from "./sandbox.ts";
import type { OnProgress } from "../lib/progress.ts";

const NETWORK_FILE_SYSTEM = /^(nfs4?|cifs|smb3|9p|ceph|lustre|fuse\..+)$/;

/** See the message `NodeSource`. */
export interface NodeSource {
  path: string;
  excluded: readonly string[];
  /** The application for which it is read, whose allowed paths count too. */
  application?: string;
}

/** See the message `SourcePart`. */
export interface SourcePart extends NodeSource {
  subpath: string;
}

/** See the message `SourceFacts`. */
export interface SourceFacts {
  kind: string;
  realPath: string;
  refusal: string;
  sizeBytes: number;
  networkMounts: Record<string, string>;
}

export interface NodeSourcesOptions {
  allowlist: { paths(application?: string): AllowedPath[] };
  /** The agent's data directory, which is never read. */
  dataDir: string;
}

/** The folders and files of this node that can be copied into volumes. */
export class NodeSources {
  readonly #options: NodeSourcesOptions;

  constructor(options: NodeSourcesOptions) {
    this.#options = options;
  }

  /** Returns what is at a path, without its size. Of a path that is not allowed it tells nothing, not even whether it exists. */
  async inspect(source: string, application?: string): Promise<SourceFacts> {
    const allowed = this.#options.allowlist.paths(application);
    const facts = { kind: "refused", realPath: "", refusal: "", sizeBytes: 0, networkMounts: {} };
    try {
      const { path } = await follow(source, allowed);
      // Throws the usual refusal.
      if (allowedFolder({ path, access: "ro" }, allowed) === undefined) {
        await resolveSources([{ source, isReadOnly: true }], allowed);
      }
      const mounts = mountsAt(path).filter(({ type }) => NETWORK_FILE_SYSTEM.test(type));
      const networkMounts = Object.fromEntries(mounts.map(({ path, type }) => [path, type]));
      return { ...facts, kind: await this.#kindOf(path), realPath: path, networkMounts };
    } catch (error) {
      if (!(error instanceof RuntimeError)) throw error;
      return { ...facts, refusal: reasonOf(error).replace(/^Cannot mount ".*?": /, "") };
    }
  }

  /** Returns the disk usage of a folder or file, with the file systems that are mounted in it; bytes. Throws like {@linkcode pack}. */
  async measure(source: NodeSource, signal: AbortSignal): Promise<number> {
    using tree = await this.#open(source);
    const args = ["--summarize", "--block-size=1", ...tree.exclusions, "--", tree.name];
    await using du = new FileHelper("env", [`--chdir=${tree.directory}`, "du", ...args], {
      ...tree.access,
      signal,
    });
    const text = await new Response(du.output).text();
    // Files that a running service deletes meanwhile lead to the code 1.
    await du.end({ accepted: text === "" ? [] : [1] });
    return parseInt(text);
  }

  /**
   * Yields one tar archive after the other, each with a part at its subpath. It has owners, modes, attributes and links, and the
   * file systems that are mounted in the folder. Throws `precondition` if there is neither or the path has a symbolic link, which may have
   * changed since the user agreed, and `failed` if files change meanwhile.
   */
  async *pack(parts: readonly SourcePart[], signal: AbortSignal): AsyncGenerator<Uint8Array> {
    for (const part of parts) {
      using tree = await this.#openExactly(part);
      const place = part.subpath === "" ? "." : `./${part.subpath.replace(/[\\&,]/g, "\\$&")}`;
      const format = [
        ...COMPLETE,

        `--transform=s,${tree.name === "." ? "^\\." : ".*"},${place},S`,
      ];
      const selection = [
        "--directory",
        tree.directory,
        "--anchored",
        ...tree.exclusions,
        "--no-unquote",
        tree.name,
      ];
      const args = ["--create", "--warning=no-file-ignored", ...format, ...selection];
      await using tar = new FileHelper("tar", args, { ...tree.access, signal });
      yield* tar.output;
      await tar.end();
    }
  }

  /** Returns the copy of a part to the volume whose data will be at `root`. Throws `precondition` like {@linkcode pack}. */
  async copy(
    part: SourcePart,
    { root, ...rest }: { root: string; onProgress?: OnProgress },
  ): Promise<StagedCopy> {
    using opening = new DisposableStack();
    const { name, access: { opened } } = opening.use(await this.#openExactly(part));
    const isFile = name !== ".";
    const options = { root, target: posix.join(root, part.subpath), excluded: part.excluded, ...rest };
    const copy = opening.use(
      isFile
        ? new LiveFileCopy({ folder: opened, name: posix.basename(name) }, options)
        : new LiveCopy(opened, options),
    );
    const folderOf = (path: string) => isFile ? posix.dirname(path) : path;
    const stack = opening.move();
    return {
      begin: (signal) => {
        using volume = openRoot(root);
        using _created = volume.openOrCreate(folderOf(part.subpath));
        return copy.begin(signal);
      },
      catchUp: (signal) => copy.catchUp(signal),
      finish: async (signal) => {
        using present = openWithoutLinks(folderOf(part.path));
        const [was, is] = await Promise.all([opened, present].map(({ path }) => Deno.stat(path)));
        if (was.dev === is.dev && was.ino === is.ino) return await copy.finish(signal);
        throw new RuntimeError(
          "precondition",
          `Cannot read "${part.path.slice(0, 256)}": it was replaced meanwhile; deploy again`,
        );
      },
      [Symbol.dispose]: () => stack.dispose(),
    };
  }

  async #kindOf(path: string): Promise<string> {
    const dataDir = await Deno.realPath(this.#options.dataDir);
    if (isWithin(path, dataDir) || isWithin(dataDir, path)) return "agent";
    const info = await Deno.lstat(path).catch(ignoreMissing);
    if (info === undefined) return "absent";
    if (info.isDirectory) return await isEmptyDirectory(path) ? "empty" : "folder";
    return info.isFile ? "file" : "other";
  }

  async #openExactly(source: NodeSource) {
    const tree = await this.#open(source);
    if (tree.realPath === source.path) return tree;
    tree[Symbol.dispose]();
    throw new RuntimeError(
      "precondition",
      `Cannot read "${source.path.slice(0, 256)}": it leads to "${tree.realPath}" now; deploy again`,
    );
  }

  /** Opens a folder, or the folder of a file, without following links: a workload may replace any part of the path by one. */
  async #open({ path, excluded, application }: NodeSource) {
    const { kind, realPath, refusal } = await this.inspect(path, application);
    if (!["folder", "empty", "file"].includes(kind)) {
      const reason = refusal ||
        (kind === "agent" ? "it has files of the agent" : "there is no such folder or file");
      throw new RuntimeError("precondition", `Cannot read "${path.slice(0, 256)}": ${reason}`);
    }
    const opened = openWithoutLinks(kind === "file" ? posix.dirname(realPath) : realPath);
    return {
      realPath,
      access: { opened, isOpenedReadOnly: true },
      directory: openedPath(opened),
      name: kind === "file" ? `./${posix.basename(realPath)}` : ".",
      // The folders themselves stay, as mount points.
      exclusions: excluded.map((each) => `--exclude=./${contentsPattern(each)}`),
      [Symbol.dispose]: () => opened[Symbol.dispose](),
    };
  }
}
