import { fileURLToPath } from "node:url";
import { runCommand } from "../../runtime/lib/command.ts";
import { removeAll } from "../../runtime/lib/files.ts";

const ROOT = fileURLToPath(new URL("../../", import.meta.url));
const BUILD_TIMEOUT_MS = 15 * 60_000;

/** Bundles of an earlier commit and of the working tree, and which of them each node runs. */
export class MixedBuilds implements AsyncDisposable {
  readonly #dir = Deno.makeTempDirSync({ prefix: "hc-builds-" });

  private constructor(readonly earlierCommit: string) {}

  /** Builds both. `from` is by default the commit that introduced the versions. Nodes with an even index get the earlier build. */
  static async create({ from, nodes }: { from?: string; nodes: number }): Promise<MixedBuilds> {
    await using undo = new AsyncDisposableStack();
    const builds = undo.use(new MixedBuilds(from ?? await firstVersionedCommit()));
    const dir = builds.#dir;
    await Deno.mkdir(`${dir}/source`);
    await run("git", "archive", "--output", `${dir}/source.tar`, builds.earlierCommit);
    await run("tar", "-xf", `${dir}/source.tar`, "-C", `${dir}/source`);
    await run("env", "HYPERCORE_BUILD=bundle", `${dir}/source/tools/build.sh`, `${dir}/earlier`);
    await run("env", "HYPERCORE_BUILD=bundle", "tools/build.sh", `${dir}/current`);
    for (let node = 0; node < nodes; node++) {
      await Deno.symlink(node % 2 === 0 ? "earlier" : "current", builds.bundleOf(node));
    }
    undo.move();
    return builds;
  }

  /** Returns the path of a node's bundle, which stays the same when its build changes. */
  bundleOf(node: number): string {
    return `${this.#dir}/node-${node}`;
  }

  /** Gives a node whose agent is stopped the other build. Returns which one that is. */
  async switch(node: number): Promise<"earlier" | "current"> {
    const link = this.bundleOf(node), other = await Deno.readLink(link) === "earlier" ? "current" : "earlier";
    await Deno.remove(link);
    await Deno.symlink(other, link);
    return other;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return removeAll(this.#dir);
  }
}

async function firstVersionedCommit(): Promise<string> {
  // There, the oldest commit seems to add every file.
  if (await run("git", "rev-parse", "--is-shallow-repository") === "true") {
    throw new Error('Cannot find the earlier build: this clone is shallow; run "git fetch --unshallow"');
  }
  const commits = await run("git", "log", "--diff-filter=A", "--format=%h", "--", "runtime/lib/formats.ts");
  return commits.split("\n").at(-1)!;
}

async function run(program: string, ...args: string[]): Promise<string> {
  const request = { program, args, cwd: ROOT, env: Deno.env.toObject(), timeoutMs: BUILD_TIMEOUT_MS };
  const { code, stdout, stderr } = await runCommand(request);
  if (code !== 0) throw new Error(`Cannot run "${program} ${args.join(" ")}": ${stderr.trim()}`);
  return stdout.trim();
}
