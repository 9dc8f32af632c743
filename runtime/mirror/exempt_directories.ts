/**
 * Journaling by inode. With the mount option `nodelalloc`, ext4 journals the data of the files that have the
 * flag `+j`, which new files inherit from their directory. The root of a managed directory's image has that flag.
 * An *exempt* directory lacks it, so a database in it commits as fast as on a volume of its own. See "Files after
 * a crash" in docs/explanations/storage.md.
 *
 * Changing the flag on a mounted file system needs CAP_SYS_RESOURCE. So an exempt directory is created in
 * {@linkcode UNJOURNALED}, and then renamed into place.
 *
 * @module
 */
import { open, readdir } from "node:fs/promises";
import { posix } from "node:path";
import { cString, lastErrno, libc, libcAsync } from "../deno/c_library.ts";
import { isWithin, overlap } from "../lib/paths.ts";
import { type ForeignFile, OPENAT2, openRoot } from "../trees/foreign_trees.ts";
import { cannot } from "../lib/errors.ts";
import { ignoreMissing, isEmptyDirectory } from "../lib/files.ts";
import { isPartOfMount } from "../managed_directories/programs.ts";
import { EXACT_COPY } from "../volumes/rsync.ts";
import { run } from "./context.ts";
import { JOURNAL_DATA_FLAG } from "./superblock.ts";

/**
 * Name of a directory without the flag, in the file system's root. It lists the exempt directories, each as an
 * entry that is named after its file handle. A handle finds its directory after any rename, and on any node.
 */
const UNJOURNALED = "unjournaled";
/** Name of the next exempt directory in {@linkcode UNJOURNALED}, until it is renamed into place. */
const DRAFT = "draft";
/** Size of a `struct file_handle` of ext4 in bytes: length, type, inode number and generation. */
const HANDLE_BYTES = 16;
const HANDLE_NAME = /^08000000[0-9a-f]{24}$/;
const [AT_EMPTY_PATH, ESTALE, FS_IOC_GETFLAGS, EXTENTS_FLAG] = [0x1000, 116, 0x8008_6601n, 0x8_0000];

/** Makes a new, unmounted image journal by inode. */
export async function flagForJournaling(image: string): Promise<void> {
  const stdin = `mkdir ${UNJOURNALED}\nset_inode_field / flags ${EXTENTS_FLAG | JOURNAL_DATA_FLAG}\n`;
  await run(["debugfs", "-w", "-f", "-", image], { stdin });
}

/**
 * The exempt directories of a mounted file system. Paths are relative to the directory with the volume's files.
 * The content is untrusted, so no symbolic link is followed.
 */
export class ExemptDirectories {
  readonly #root: string;
  readonly #files: string;
  /** The directories that {@linkcode replaceIfEmpty} has left journaled, by inode and time of birth. */
  readonly #declined = new Set<string>();

  /** `root` is the mount point, and `files` is the name of the directory in it that has the volume's files. */
  constructor({ root, files }: { root: string; files: string }) {
    this.#root = root;
    this.#files = files;
  }

  /** Returns whether the volume's top directory is journaled, and so is everything at and below these paths. */
  async areJournaled(paths: readonly string[]): Promise<boolean> {
    using root = openRoot(this.#root);
    for (const path of ["", ...paths]) {
      using file = await openBelow(root, this.#inFiles(path));
      if (file !== undefined && !await isJournaled(file)) return false;
    }
    const exempt = await this.#list(root);
    return !paths.some((path) => exempt.some((each) => overlap(each, posix.join("/", path))));
  }

  /** Creates an exempt directory with its parents, unless the path exists. Does nothing in an image without flags. */
  async create(path: string): Promise<void> {
    using root = openRoot(this.#root);
    if (await root.stat(UNJOURNALED) === undefined) return;
    const { dir, base } = posix.parse(this.#inFiles(path));
    using parent = await openBelow(root, dir, { createsMissing: true });
    if (parent === undefined || await parent.stat(base) !== undefined) return;
    await this.#moveInto(parent, { name: base });
  }

  /**
   * Replaces an empty, journaled directory with an exempt one that has the same attributes. Call it before each
   * start of a workload. It declines a directory that is mounted anywhere, because that mount would keep the
   * replaced directory. It also declines what it has declined before, because a workload may be about to mount that.
   */
  async replaceIfEmpty(path: string): Promise<void> {
    using root = openRoot(this.#root);
    const { dir, base } = posix.parse(this.#inFiles(path));
    using parent = dir === "" ? undefined : await openBelow(root, dir);
    using old = parent && await openBelow(parent, base);
    if (parent === undefined || old === undefined) return;
    const { isDirectory, ino, birthtime } = await Deno.stat(old.path);
    const identity = `${ino} ${birthtime?.getTime()}`;
    if (!isDirectory || this.#declined.has(identity) || !await isJournaled(old)) return;
    this.#declined.add(identity);
    if (!await isEmptyDirectory(old.path) || await isPartOfMount(old)) return;
    await this.#moveInto(parent, { name: base, replaced: old });
  }

  /** Makes a new exempt directory an entry of `parent`. No file can be lost, because rename(2) replaces only an empty directory. */
  async #moveInto(
    parent: ForeignFile,
    { name, replaced }: { name: string; replaced?: ForeignFile },
  ): Promise<void> {
    using root = openRoot(this.#root);
    using unjournaled = await openBelow(root, UNJOURNALED);
    if (unjournaled === undefined) return;
    const draftPath = `${unjournaled.path}/${DRAFT}`;
    await Deno.remove(draftPath).catch(ignoreMissing);
    await unjournaled.makeDirectory(DRAFT);
    using draft = unjournaled.open(DRAFT);
    if (replaced !== undefined) {
      await run(["rsync", ...EXACT_COPY, "--exclude=*", `${replaced.path}/`, `${draft.path}/`]);
    }
    const handle = await handleOf(draft);
    // Throws on a node that may not use handles, and so could not find the directory again.
    await this.#locate(handle);
    // ext4 commits changes in order, so no crash leaves an exempt directory that is not listed.
    await unjournaled.makeDirectory(handle);
    await Deno.rename(draftPath, `${parent.path}/${name}`);
  }

  /** Returns the current paths of the exempt directories, each with a leading slash. Forgets the deleted ones. */
  async #list(root: ForeignFile): Promise<string[]> {
    using unjournaled = await openBelow(root, UNJOURNALED);
    if (unjournaled === undefined) return [];
    const files = posix.join(await Deno.readLink(root.path), this.#files);
    const paths: string[] = [];
    for (const handle of (await readdir(unjournaled.path)).filter((name) => HANDLE_NAME.test(name))) {
      const path = await this.#locate(handle);
      if (path === undefined) await Deno.remove(`${unjournaled.path}/${handle}`).catch(ignoreMissing);
      else if (isWithin(path, files)) paths.push(path.slice(files.length) || "/");
    }
    return paths;
  }

  /** Returns the absolute path of the directory with this handle, or undefined if it was deleted. */
  async #locate(handle: string): Promise<string | undefined> {
    await using mount = await open(this.#root);
    const args = [mount.fd, Uint8Array.fromHex(handle), Number(OPENAT2.flags)] as const;
    let fd = await libcAsync.open_by_handle_at(...args);
    // Only a call on this thread tells the reason. It does not block, because the first call has read the inode.
    if (fd < 0) fd = libc.open_by_handle_at(...args);
    if (fd < 0) {
      const errno = lastErrno();
      if (errno === ESTALE) return undefined;
      throw cannot('call "open_by_handle_at"', "failed", `error ${errno}`);
    }
    try {
      const link = `/proc/self/fd/${fd}`;
      return (await Deno.stat(link)).nlink === 0 ? undefined : await Deno.readLink(link);
    } finally {
      await libcAsync.close(fd);
    }
  }

  #inFiles(path: string): string {
    return posix.join(this.#files, posix.resolve("/", path).slice(1));
  }
}

/**
 * Opens a directory or regular file. Returns undefined if the path is missing, or leads through anything else.
 * Each entry is looked up on another thread first, so a stalled volume does not block the agent.
 */
async function openBelow(
  directory: ForeignFile,
  path: string,
  { createsMissing = false }: { createsMissing?: boolean } = {},
): Promise<ForeignFile | undefined> {
  const [name, ...rest] = path.split("/");
  if (createsMissing && await directory.stat(name) === undefined) await directory.makeDirectory(name);
  const entry = await directory.stat(name);
  if (!entry?.isDirectory && !(entry?.isFile && rest.length === 0)) return undefined;
  if (rest.length === 0) return directory.open(name);
  using next = directory.open(name);
  return await openBelow(next, rest.join("/"), { createsMissing });
}

async function isJournaled({ path }: ForeignFile): Promise<boolean> {
  // A workload may have put a pipe there meanwhile, which would block the open.
  const { isDirectory, isFile } = await Deno.stat(path);
  if (!isDirectory && !isFile) return false;
  await using file = await open(path);
  const flags = new Uint32Array(2);
  return await libcAsync.ioctl(file.fd, FS_IOC_GETFLAGS, flags) === 0 && (flags[0] & JOURNAL_DATA_FLAG) !== 0;
}

/** Returns the file handle of a directory, in hexadecimal; see name_to_handle_at(2). */
async function handleOf({ fd }: ForeignFile): Promise<string> {
  const handle = new Uint8Array(HANDLE_BYTES);
  handle[0] = HANDLE_BYTES - 8;
  const result = await libcAsync.name_to_handle_at(fd, cString(""), handle, new Int32Array(1), AT_EMPTY_PATH);
  if (result < 0) throw cannot('call "name_to_handle_at"', "failed", "the kernel has refused");
  return handle.toHex();
}
