import { fileURLToPath } from "node:url";
import { runCommand } from "../../runtime/lib/command.ts";
import { exists, removeAll } from "../../runtime/lib/files.ts";

const ROOT = fileURLToPath(new URL("../../", import.meta.url));
/** The commit of each earlier release. */
export const RELEASES = {
  "0.4.0": "c2491d438db6322a201b30a96aac6701e917ab3d",
  "0.5.0": "03efb9ec1214189d8f3fa1a4ae6899e4cb111cff",
  "0.6.0": "f0399b211624121fd15ecdfb87e325e630187086",
};
/** The build from which nodes must be able to upgrade. After each release, name that release. */
export const EARLIER_BUILD = RELEASES["0.6.0"];
const BUILD_TIMEOUT_MS = 15 * 60_000;

/** Bundles of an earlier commit and of the working tree, and which of them each node runs. */
export class MixedBuilds implements AsyncDisposable {
  readonly #dir = Deno.makeTempDirSync({ prefix: "hc-builds-" });

  private constructor() {}

  /** Builds the working tree, and the commit `from` if a node begins with it. `isEarlier` says that for each node. */
  static async create(
    { from, isEarlier }: { from: string; isEarlier: readonly boolean[] },
  ): Promise<MixedBuilds> {
    await using undo = new AsyncDisposableStack();
    const builds = undo.use(new MixedBuilds());
    const dir = builds.#dir;
    if (isEarlier.includes(true)) {
      await Deno.mkdir(`${dir}/source`);
      await run("git", "archive", "--output", `${dir}/source.tar`, from).catch((cause) => {
        throw new Error(`Cannot find the commit "${from}"; in a shallow clone, run "git fetch --unshallow"`, {
          cause,
        });
      });
      await run("tar", "-xf", `${dir}/source.tar`, "-C", `${dir}/source`);
      // This installs the commit's own Deno, if that is another version than the one on the PATH.
      await run(`${dir}/source/tools/setup.sh`, "build");
      await run("env", "HYPERCORE_BUILD=bundle", `${dir}/source/tools/build.sh`, `${dir}/earlier`);
      const deno = `${dir}/source/.tools/bin/deno`;
      if (await exists(deno)) await Deno.rename(deno, `${dir}/earlier/deno`);
    }
    await run("env", "HYPERCORE_BUILD=bundle", "tools/build.sh", `${dir}/current`);
    for (const node of isEarlier.keys()) {
      await Deno.symlink(isEarlier[node] ? "earlier" : "current", builds.bundleOf(node));
    }
    undo.move();
    return builds;
  }

  /** Returns the path of a node's bundle, which stays the same when its build changes. */
  bundleOf(node: number): string {
    return `${this.#dir}/node-${node}`;
  }

  /** Reports whether a node runs the working tree. */
  isCurrent(node: number): boolean {
    return Deno.readLinkSync(this.bundleOf(node)) === "current";
  }

  /** Gives a node whose agent is stopped the other build. Returns which one that is. */
  async switch(node: number): Promise<"earlier" | "current"> {
    const link = this.bundleOf(node), other = this.isCurrent(node) ? "earlier" : "current";
    await Deno.remove(link);
    await Deno.symlink(other, link);
    return other;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return removeAll(this.#dir);
  }
}

async function run(program: string, ...args: string[]): Promise<string> {
  const request = { program, args, cwd: ROOT, env: Deno.env.toObject(), timeoutMs: BUILD_TIMEOUT_MS };
  const { code, stdout, stderr } = await runCommand(request);
  if (code !== 0) throw new Error(`Cannot run "${program} ${args.join(" ")}": ${stderr.trim()}`);
  return stdout.trim();
}
