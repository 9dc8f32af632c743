/**
 * Ensures that an image builder gets the same files that were checked for consent. Builders open their inputs
 * and walk a context by path, so a workload could redirect them with a symbolic link. Any input that a
 * workload can write is therefore passed to the builder through a private directory.
 */

import { basename } from "node:path";
import { removeAll } from "../../../../runtime/lib/files.ts";
import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import { fileProblem } from "../../../compose/local_files.ts";
import { type OpenedPath, openPath } from "../../../../runtime/trees/resolved_paths.ts";
import type { BuildInput, ImageBuild } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { extract } from "../../../file_transfer/extract.ts";
import { pack } from "../../../file_transfer/pack.ts";
import { printable } from "../../../output/mod.ts";
import { type ConsentContext, Writers } from "./writers.ts";

/**
 * Shell script that bind-mounts build contexts and then runs a command. It is run in a new mount namespace.
 * `$0` holds extra mount options. The arguments are pairs of a file descriptor path and a mount point, then
 * `--` and the command.
 *
 * A descriptor cannot be mounted in another namespace, so the script enters each directory by its current
 * name and compares it with the descriptor.
 */
const WITH_CONTEXTS = /* sh */ `set -e
while [ "$1" != -- ]; do
  (
    if ! cd -P -- "$(readlink "$1")" 2>/dev/null || ! env test . -ef "$1"; then
      echo "a build context was removed or replaced after it was checked" >&2; exit 1
    fi
    mount -nci --rbind . "$2"
    [ -z "$0" ] || findmnt -Rnlo TARGET "$2" | while read -r target; do mount -nci -o "remount,bind,$0" "$target"; done
  )
  shift 2
done
shift; exec "$@"`;

/**
 * An image build whose arguments refer to private copies or mounts of its input files, so that workloads
 * cannot swap those files after they were checked.
 */
export interface StagedBuild extends ImageBuild {
  /** Command prefix that runs the builder in a private mount namespace. Absent if no mounts are needed. */
  wrapper?: readonly string[];
}

/** Holds open the build inputs that workloads can write, from before the first build until disposal. */
export class BuildInputs implements AsyncDisposable {
  readonly #held = new AsyncDisposableStack();
  readonly #opened = new Map<BuildInput, OpenedPath>();
  #directory = "";

  private constructor() {}

  /**
   * Opens the inputs that workloads can write. Throws {@linkcode CommandError} if an input is missing, or has
   * been replaced by a symbolic link.
   */
  static async open(builds: readonly ImageBuild[], inquiry: ConsentContext): Promise<BuildInputs> {
    const all = builds.flatMap(({ inputs = [] }) => inputs);
    const writers = await Writers.of(all.map(({ resolved }) => resolved), inquiry);
    await using opening = new AsyncDisposableStack();
    const result = opening.use(new BuildInputs());
    for (const { image, inputs = [], arguments: words } of builds) {
      if (!writers.isNode || !inputs.some(({ resolved }) => writers.couldWriteInside(resolved))) continue;
      // Fail if the local build context has no Dockerfile now. Otherwise the builder could pick up a
      // Dockerfile that was created after the build's inputs were checked.
      const isLocal = inputs.some(({ argument }) => argument === words.at(-1));
      if (isLocal && !words.includes("--file") && !inputs.some(({ role }) => role === "default-dockerfile")) {
        throw new CommandError(
          printable(`Cannot build "${image}": ${words.at(-1)} has no Dockerfile`, Infinity),
        );
      }
      for (const input of inputs) {
        if (input.role === "direct" && !writers.couldWriteInside(input.resolved)) continue;
        result.#open(input, image);
      }
    }
    if (result.#opened.size > 0) {
      // For root, create the private directory for the build inputs in the data directory, because workloads
      // may have /tmp mounted.
      const dir = Deno.uid() === 0 ? inquiry.options.dataDir : undefined;
      const created = await Deno.makeTempDir({ dir, prefix: "draft-" });
      result.#directory = result.#held.adopt(await Deno.realPath(created), removeAll);
    }
    opening.move();
    return result;
  }

  /**
   * Prepares an image build to read the files and directories that have already been opened. Returns the
   * build with the path of each such input replaced by a path in a private temporary directory. For root, the
   * build contexts are bind-mounted at these paths. For other users, they are copied.
   */
  async stage(
    build: ImageBuild,
    { isBuildah, signal }: { isBuildah: boolean; signal: AbortSignal },
  ): Promise<StagedBuild> {
    const inputs = build.inputs?.filter((each) => this.#opened.has(each)) ?? [];
    if (inputs.length === 0) return build;
    const directory = await Deno.makeTempDir({ dir: this.#directory });
    const defaults = inputs.filter(({ role }) => role === "default-dockerfile");
    const dockerfile = isBuildah ? defaults.at(-1) : defaults.at(0);
    const mounts: string[] = [];
    let words = [...build.arguments];
    for (const [index, input] of inputs.entries()) {
      const opened = this.#opened.get(input)!;
      const isDockerfile = isOneOf(input.role, ["dockerfile", "default-dockerfile", "ignore-file"]);
      // Stage Dockerfiles and ignore files together, because builders look for the ignore file beside the
      // Dockerfile.
      const parent = `${directory}/${isDockerfile ? "dockerfile" : index}`;
      const staged = `${parent}/${basename(input.resolved.path) || "root"}`;
      await Deno.mkdir(input.role === "context" ? staged : parent, { recursive: true });
      if (input.role !== "context") await Deno.writeFile(staged, opened.stream());
      else if (Deno.uid() === 0) mounts.push(opened.path, staged);
      else await copyDirectory(opened, { target: staged, image: build.image, signal });
      if (input === dockerfile) words = ["--file", staged, ...words];
      const { argument, text = argument } = input;
      words = words.map((word) => word === argument ? word.slice(0, -text!.length) + staged : word);
    }
    const namespace = ["unshare", "--mount", "--propagation=private", "--"];
    // With nosymfollow, Docker can still copy symbolic links, but the kernel never follows them. Buildah has
    // to follow links, and does so inside a chroot.
    const mountOptions = isBuildah ? "" : "nosymfollow";
    const wrapper = [...namespace, "sh", "-c", WITH_CONTEXTS, mountOptions, ...mounts, "--"];
    return { ...build, arguments: words, ...mounts.length > 0 && { wrapper } };
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#held.disposeAsync();
  }

  #open(input: BuildInput, image: string): void {
    const { role, resolved } = input;
    try {
      if (role === "direct") {
        throw new Error(
          "workloads can write there, and could redirect the builder; use a path that no workload mounts",
        );
      }
      const opened = this.#held.use(openPath(resolved));
      if (opened.stat.isDirectory !== (role === "context") || opened.stat.isFifo || opened.stat.isSocket) {
        throw new Error(`it is not a ${role === "context" ? "directory" : "regular file"}`);
      }
      this.#opened.set(input, opened);
    } catch (cause) {
      const message = `Cannot build "${image}" with ${resolved.path}: ${fileProblem(cause)}`;
      throw new CommandError(printable(message, Infinity), undefined, { cause });
    }
  }
}

/** Copies a directory without following a link in it. */
async function copyDirectory(
  source: OpenedPath,
  { target, image, signal }: { target: string; image: string; signal: AbortSignal },
): Promise<void> {
  const archive = pack(source, { name: ".", keepsOwners: false, signal });
  await extract(archive, target, { keepsOwners: false, keepsModes: true, signal }).catch((cause) => {
    signal.throwIfAborted();
    const message =
      `Cannot build "${image}": workloads can write to its context, and copying that context failed: ${cause.message}`;
    throw new CommandError(message, undefined, { cause });
  });
}
