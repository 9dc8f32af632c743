import { basename, dirname } from "node:path";
import { fileURLToPath } from "node:url";
import { HELPER_PATH } from "../contract/helper.ts";
import { bundle } from "../deno/bundle.ts";
import { moduleUrl } from "../deno/modules.ts";
import { sha256Hex } from "../lib/digests.ts";
import { bareReason, cannot, isDiskFull } from "../lib/errors.ts";
import { directories, exists, removeAll, syncDirectory, syncTree } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import type { SpecMount } from "../oci/spec.ts";
import { writeReadOnlyDisk } from "../vm/modules_disk.ts";
import { librariesOf } from "../vm/programs.ts";

/** Name of the bundled program, both beside the executable's other scripts and in a copy. */
const SCRIPT = "sandbox_helper.js";
/** Name of the file in which a copy says how it is started. An upgraded agent can thus restart an older helper. */
const LAUNCH_FILE = "launch.json";
/** The directory of a copy is named by a hash of its files' versions, once it is complete. */
const COPY_NAME = /^([0-9a-f]{16}|draft)$/;

/**
 * Deno's arguments for the helper. A small young generation and a single thread of V8 save memory and processes, which
 * count against the sandbox's limits.
 */
export const DENO_ARGUMENTS = [
  ...["run", "--allow-all", "--no-config", "--no-lock", "--no-remote", "--no-npm", "--no-code-cache"],
  "--v8-flags=--max-semi-space-size=1,--single-threaded,--expose-gc",
];
export const DENO_VARIABLES = ["DENO_DIR=/dev/null", "DENO_NO_UPDATE_CHECK=1", "NO_COLOR=1"];

/** How a helper is started in a container. */
export interface Launch {
  args: string[];
  env: string[];
}

/**
 * The copies of the helper that containers mount. A copy has the node's Deno, its loader and libraries, and the program,
 * so that it needs nothing from an image. A copy never changes: an upgrade adds one, and running containers keep theirs.
 */
export class HelperCopies {
  readonly #root: string;
  readonly #lock = new Semaphore(1);
  /** Directory of this agent's copy, once a container has needed it. */
  #current: string | undefined;

  constructor(dataDir: string) {
    this.#root = `${dataDir}/helpers`;
  }

  /**
   * Returns the mount of this agent's copy, which the first call writes. With `asDisk`, its source is a disk image with the
   * files, for a virtual machine that cannot mount directories.
   */
  mount({ asDisk }: { asDisk: boolean }): Promise<SpecMount> {
    return this.#lock.run(async () => {
      try {
        this.#current ??= await this.#write();
        if (asDisk) await writeDisk(this.#current);
      } catch (cause) {
        const code = isDiskFull(cause) ? "exhausted" : "failed";
        throw cannot(`copy the helper of sandboxes to "${this.#root}"`, code, bareReason(cause), { cause });
      }
      const options = ["bind", "rprivate", "ro", "nosuid", "nodev"];
      const source = `${this.#current}/${asDisk ? "disk" : "files"}`;
      return { type: "bind", source, destination: HELPER_PATH, options };
    });
  }

  /** Returns how to start the helper of a container with these mounts, or undefined if it has none. */
  async launch(mounts: readonly SpecMount[]): Promise<Launch | undefined> {
    const [copy] = this.#mountedBy(mounts);
    return copy && JSON.parse(await Deno.readTextFile(`${copy}/${LAUNCH_FILE}`));
  }

  /** Removes the copies of earlier agents that no container mounts. `allMounts` is called only if there are such copies. */
  collectGarbage(allMounts: () => Promise<SpecMount[]>): Promise<void> {
    return this.#lock.run(async () => {
      const names = (await directories(this.#root)).filter((name) => COPY_NAME.test(name));
      const others = names.map((name) => `${this.#root}/${name}`).filter((copy) => copy !== this.#current);
      const used = others.length === 0 ? [] : this.#mountedBy(await allMounts());
      for (const copy of others.filter((each) => !used.includes(each))) {
        // A copy must not keep its name while it is incomplete.
        if (copy !== this.#draft) await removeAll(this.#draft).then(() => Deno.rename(copy, this.#draft));
        await removeAll(this.#draft);
      }
    });
  }

  get #draft(): string {
    return `${this.#root}/draft`;
  }

  #mountedBy(mounts: readonly SpecMount[]): string[] {
    return mounts.filter(({ destination }) => destination === HELPER_PATH)
      .map(({ source }) => `${this.#root}/${basename(dirname(source))}`);
  }

  /** Writes this agent's copy, unless an earlier agent has written the same one. Returns its directory. */
  async #write(): Promise<string> {
    const files = `${this.#draft}/files`;
    await removeAll(this.#draft);
    await Deno.mkdir(files, { recursive: true });
    const url = moduleUrl(import.meta);
    const here = fileURLToPath(new URL(".", url));
    if (url.endsWith(".ts")) await bundle(`${here}program/main.ts`, `${files}/${SCRIPT}`);
    else await Deno.writeFile(`${files}/${SCRIPT}`, await Deno.readFile(`${here}${SCRIPT}`));

    const sources = await denoFiles();
    const launch = JSON.stringify(launchOf(Object.keys(sources)));
    const versions = Object.values(sources).map((path) => Deno.statSync(path)).map((
      { size, mtime },
    ) => [size, mtime]);
    const script = await Deno.readTextFile(`${files}/${SCRIPT}`);
    const copy = `${this.#root}/${
      sha256Hex(JSON.stringify([Deno.version, versions, launch, script])).slice(0, 16)
    }`;
    if (await exists(copy)) return await removeAll(this.#draft).then(() => copy);

    for (const [name, path] of Object.entries(sources)) await Deno.copyFile(path, `${files}/${name}`);
    for (const name of [SCRIPT, ...Object.keys(sources)]) await Deno.chmod(`${files}/${name}`, 0o555);
    await Deno.chmod(files, 0o755);
    await Deno.writeTextFile(`${this.#draft}/${LAUNCH_FILE}`, launch);
    await syncTree(this.#draft);
    await Deno.rename(this.#draft, copy);
    await syncDirectory(this.#root);
    return copy;
  }
}

/** Adds a disk image with its files to a copy, unless it has one. */
async function writeDisk(copy: string): Promise<void> {
  const [path, draft] = [`${copy}/disk`, `${copy}/disk.draft`];
  if (await exists(path)) return;
  await removeAll(draft);
  await writeReadOnlyDisk(path, { root: `${copy}/files`, draft, find: (name) => name });
}

/** Returns the paths of this process's executable, its loader and its libraries, by their names in a copy. */
async function denoFiles(): Promise<Record<string, string>> {
  // This path works even after an upgrade has replaced the executable.
  const executable = `${await Deno.realPath("/proc/self")}/exe`;
  const libraries = (await librariesOf([executable], (name) => name)).map((path) => [basename(path), path]);
  return { helper: executable, ...Object.fromEntries(libraries) };
}

/** Starts Deno through its loader, which then uses no library of the image. A compiled executable has the program in it. */
function launchOf(names: string[]): Launch {
  const loader = names.find((name) => name.startsWith("ld-"));
  const program = Deno.build.standalone
    ? ["sandbox-helper"]
    : [...DENO_ARGUMENTS, `${HELPER_PATH}/${SCRIPT}`];
  const options = ["--inhibit-cache", "--library-path", HELPER_PATH];
  return {
    args: [`${HELPER_PATH}/${loader}`, ...options, `${HELPER_PATH}/helper`, ...program],
    env: DENO_VARIABLES,
  };
}
