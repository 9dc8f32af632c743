import { basename, dirname } from "node:path";
import { removeAll, syncDirectory, syncFile } from "../lib/files.ts";
import { type FindProgram, modulesDir } from "./kernel.ts";
import { librariesOf, outputOf } from "./programs.ts";

/**
 * Matches the entries to copy from a kernel package's module directory: everything except links to sources
 * and the indexes that depmod writes.
 */
const PACKAGED = /^(kernel|updates|extra|modules\.(order|builtin|builtin\.modinfo))$/;

/**
 * Programs that guest/docker_disk.sh needs. They are stored on the disk with the kernel modules, which only
 * privileged guests get. In the initramfs, every guest would have to unpack them.
 */
const TOOLS = ["mke2fs", "resize2fs"];

/**
 * Writes the disk that privileged guests mount at /lib/modules: an ext4 image with all modules of the kernel at the path `source`, and
 * their indexes. Replaces the file atomically. Throws `precondition`.
 */
export async function writeModulesDisk(
  path: string,
  { source, release, find }: { source: string; release: string; find: FindProgram },
): Promise<void> {
  const [depmod, tools] = [find("depmod"), TOOLS.map(find)];
  const draft = `${path}.draft`;
  const root = `${draft}/lib/modules`;
  await removeAll(draft);
  try {
    for (const name of [release, ".tools"]) await Deno.mkdir(`${root}/${name}`, { recursive: true });
    const dir = modulesDir(source, release);
    for await (const { name } of dir === undefined ? [] : Deno.readDir(dir)) {
      if (PACKAGED.test(name)) await outputOf(find("cp"), ["-r", `${dir}/${name}`, `${root}/${release}`]);
    }
    // Call the program through a link named depmod. It is really kmod, which chooses its function by the name
    // with which it is called.
    await Deno.symlink(depmod, `${draft}/depmod`);
    await outputOf(`${draft}/depmod`, ["-b", draft, release]);
    for (const file of [...tools, ...await librariesOf(tools, find)]) {
      await Deno.copyFile(file, `${root}/.tools/${basename(file)}`);
    }
    await outputOf(find("chmod"), ["-R", "a+rX", root]);
    await writeReadOnlyDisk(path, { root, draft: `${draft}/image`, find });
  } finally {
    await removeAll(draft);
  }
}

/** Writes an ext4 image with the files in `root` to the path `draft`, and then renames it. Throws `precondition`. */
export async function writeReadOnlyDisk(
  path: string,
  { root, draft, find }: { root: string; draft: string; find: FindProgram },
): Promise<void> {
  const usedMiB = parseInt(await outputOf(find("du"), ["-sm", "--apparent-size", root]));
  const format = ["-q", "-t", "ext4", "-b", "4096", "-i", "16384", "-O", "^has_journal"];
  await outputOf(find("mkfs.ext4"), [...format, "-d", root, draft, `${2 * usedMiB + 64}M`]);
  await Deno.chmod(draft, 0o444);
  await syncFile(draft);
  await Deno.rename(draft, path);
  await syncDirectory(dirname(path));
}
