/** Seeds volumes with their initial content: the files of an image, or a file of the project. */

import { dirname, posix } from "node:path";
import { createReadStream } from "node:fs";
import { buffer } from "node:stream/consumers";
import type { RamFile } from "../contract/container_options.ts";
import { sha256Hex } from "../lib/digests.ts";
import { type ForeignFile, openRoot } from "../trees/foreign_trees.ts";
import { runCommand } from "../lib/command.ts";
import { cannot } from "../lib/errors.ts";
import {
  exists,
  isEmptyDirectory,
  isSameMount,
  removeAll,
  syncDirectory,
  syncFile,
  syncFileSystem,
  syncTree,
} from "../lib/files.ts";
import { findLayeredDirectory, type LayerAccess } from "../oci/layered_fs.ts";
import { type Command, OPENED_DIRECTORY, sandboxed } from "./sandbox.ts";
import { isEdited, isWritten, markName, markOf } from "./seed_mark.ts";

/**
 * Number of bytes that are read from a file in a volume, to compare it with the project file that was
 * deployed there. Reading more is unnecessary, because deployed project files are always smaller.
 */
const COMPARED_BYTES = 1 << 20;

/**
 * Shell script that mounts the layers $2, relative to the directory $1, at $3, and copies their files to $4, with owners, modes and
 * attributes. It runs in a mount namespace of its own, so the mount ends with the script.
 *
 * mount(8) of util-linux 2.39 and later must use mount(2), because fsconfig(2) limits each option to 255 bytes.
 */
const COPY = /* sh */ `cd -- "$1" &&
  LIBMOUNT_FORCE_MOUNT2=always mount -t overlay -o "ro,lowerdir=$2" overlay "$3" && cp -aT -- "$3" "$4"`;

export interface SeedOptions {
  /** Directories of the image's layers, topmost first. */
  layers: readonly string[];
  /** Path of the directory in the image. */
  source: string;
  layerFiles: LayerAccess;
  signal?: AbortSignal;
}

/**
 * Creates the data directory `path` of a volume atomically and durably. It contains a copy of the image's directory `source`, or is empty if
 * the image has no such directory.
 */
export async function seedVolume(path: string, options: SeedOptions): Promise<void> {
  const { layers, source, layerFiles, signal } = options;
  const [draft, image, links] = [`${path}.new`, `${path}.image`, `${path}.layers`];
  for (const each of [draft, image, links]) await removeAll(each);
  const found = await findLayeredDirectory(layers, source, layerFiles);
  if (found === undefined) await Deno.mkdir(draft, { mode: 0o755 });
  else {
    await Deno.mkdir(image);
    await Deno.mkdir(links);
    // Refer to the image layers by short symbolic links, because the kernel limits the length of the
    // overlay's mount options. Also add an empty directory as a layer, because a read-only overlay needs at
    // least two.
    for (const [index, directory] of [...found, image].entries()) {
      await Deno.symlink(directory, `${links}/${index}`);
    }
    const names = Array.from({ length: found.length + 1 }, (_, index) => index).join(":");
    const args = ["--mount", "sh", "-c", COPY, "sh", links, names, image, draft];
    await copy({ program: "unshare", args }, options);
    await syncTree(draft, signal);
  }
  await Deno.rename(draft, path);
  await syncDirectory(dirname(path));
  for (const each of [image, links]) await removeAll(each);
}

/**
 * Seeds an empty directory in a volume with the files, owner and mode of the image's directory, as Docker
 * does. The directory is not replaced, because other containers may have it mounted. The files are staged in
 * `draft`, outside the volume, so that the next call can continue after a crash.
 */
export async function seedIfEmpty(
  directory: ForeignFile,
  { draft, ...options }: SeedOptions & { draft: string },
): Promise<void> {
  const { layers, source, layerFiles } = options;
  const { path } = directory;
  if (!await exists(draft)) {
    if (!await isEmptyDirectory(path)) return;
    if (await findLayeredDirectory(layers, source, layerFiles) === undefined) return;
    await seedVolume(draft, options);
  }
  const { uid, gid, mode } = await Deno.stat(draft);
  // Append `/.`, so that these calls fail if a container has replaced the directory with a file. A regular
  // file must not get the setgid bit that the image's directory may have.
  await Deno.chown(`${path}/.`, uid, gid);
  await Deno.chmod(`${path}/.`, mode! & 0o7777);
  const forEntries = (...command: string[]) => ({
    program: "find",
    args: [draft, "-mindepth", "1", "-maxdepth", "1", "-exec", ...command, "{}", "+"],
  });
  if (await isSameMount(draft, path)) {
    await copy(forEntries("mv", "--no-clobber", "-t", path), options);
    await syncDirectory(path);
  } else {
    // Use cp, because the mv of uutils loses modes and times across mounts. Run it in the sandbox, because cp
    // works with paths, and a running container could replace a directory with a symbolic link.
    const command = forEntries("cp", "--archive", "--update", "-t", OPENED_DIRECTORY);
    await copy(sandboxed(command, { readable: [draft], opened: directory }), options);
    await syncFileSystem(path, options.signal);
  }
  await removeAll(draft);
}

/**
 * Writes a file from the Compose project into a volume, unless a container has modified the volume's existing
 * version of that file. The new file is first written to the path `draft`, outside the volume.
 */
export async function seedFile(
  volume: ForeignFile,
  { name, file, draft }: { name: string; file: RamFile; draft: string },
): Promise<void> {
  using present = await volume.stat(name) && volume.openUnresolved(name);
  const mark = await readMark(volume, name);
  if (present !== undefined && mark.startsWith(markOf(file))) return;
  const found = present && await describe(present);
  const wasWritten = found !== undefined && isWritten(found, mark);
  const isEqual = found?.content === sha256Hex(file.data);
  const setAccess = async (path: string) => {
    await Deno.chown(path, file.uid, file.gid);
    await Deno.chmod(path, file.mode);
    await syncFile(path);
  };
  await removeAll(draft);
  if (wasWritten) {
    if (!isEqual && isEdited(file, mark)) return;
  } else if (isEqual) {
    // Change the owner and mode in place, because another container may have the file mounted.
    await setAccess(present!.path);
  } else {
    await Deno.writeFile(draft, file.data, { mode: 0o600 });
    await setAccess(draft);
    await volume.moveIn(draft, name);
  }
  await Deno.symlink(markOf(file, { wasWritten }), draft);
  await volume.moveIn(draft, markName(name));
}

/**
 * Inspects the file that {@linkcode seedFile} has written at `path` in the directory `root`. Returns whether
 * a container has modified the file, and the digests of the deployed and the current content.
 */
export async function inspectSeededFile(
  root: string,
  path: string,
): Promise<{ isWritten: boolean; digests: string[] }> {
  const name = posix.basename(path);
  using volume = openRoot(root);
  using directory = volume.open(posix.dirname(path));
  using file = await directory.stat(name) && directory.openUnresolved(name);
  if (file === undefined) return { isWritten: false, digests: [] };
  const found = await describe(file);
  const mark = await readMark(directory, name);
  return { isWritten: isWritten(found, mark), digests: [mark.split(" ")[0], found.content] };
}

async function readMark(directory: ForeignFile, name: string): Promise<string> {
  if (!(await directory.stat(markName(name)))?.isSymlink) return "";
  using link = directory.openUnresolved(markName(name));
  return link.readLink();
}

/**
 * Returns the digest of a file's content, for {@linkcode isWritten}. The digest is empty for anything but a
 * regular file, which is never opened.
 */
async function describe({ path }: ForeignFile): Promise<{ content: string }> {
  const { isFile } = await Deno.stat(path);
  if (!isFile) return { content: "" };
  const data = await buffer(createReadStream(path, { end: COMPARED_BYTES }));
  return { content: sha256Hex(data) };
}

async function copy(
  command: Command,
  { source, signal }: SeedOptions,
): Promise<void> {
  const { code, stderr } = await runCommand({ ...command, timeoutMs: Infinity, signal });
  if (code !== 0) throw cannot(`copy "${source}" of the image to a volume`, "failed", stderr.trim());
}
