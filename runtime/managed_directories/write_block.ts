/**
 * The write block makes writes to a directory fail from its last copy into a volume until no program can reach
 * it any more. The services are down meanwhile, so the block never visits all files:
 *
 * - A read-only bind mount of the directory onto itself stops every program that comes by the path.
 * - A program whose working directory is inside does not pass that mount. So each entry and each ancestor of a
 *   working directory gets such a mount too, and the working directory itself becomes immutable.
 * - Nothing stops the writes to a file that is already open, so such a file prevents the block.
 */

import { existsSync, lstatSync, readdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { type ForeignFile, openWithoutLinks, PathError } from "../files/foreign_trees.ts";
import { RuntimeError } from "../lib/errors.ts";
import { retry } from "../lib/retry.ts";
import { readWriteBlocks } from "../volumes/mount_table.ts";
import { isWithin } from "../volumes/names.ts";
import { openMount } from "./layers.ts";
import type { ManagedMounts } from "./mod.ts";
import { CLOSING, enteredDirectories, programsIn } from "./programs.ts";
import { evictShells } from "./stale_shells.ts";
import type { ManagedDirectory } from "./store.ts";

/** Maximum number of mounts of one write block. */
export const MAX_BLOCK_MOUNTS = 2_000;

/** Imposes and lifts write blocks. The caller of each method must hold the managed directory's lock. */
export class WriteBlocks {
  readonly #mounts: Pick<ManagedMounts, "calls" | "store">;

  constructor(mounts: Pick<ManagedMounts, "calls" | "store">) {
    this.#mounts = mounts;
  }

  /**
   * Blocks writes to a directory whose conversion has not begun, unless they are blocked already. Throws
   * `precondition`, and leaves the directory writable, if a program could still write there.
   */
  async impose(managed: ManagedDirectory): Promise<void> {
    const { id, path } = managed;
    const { store } = this.#mounts;
    if (isCovered(path)) return;
    await retry(async () => {
      try {
        const entered = await this.#apply((await store.get(id))!);
        await requireNoWriters(path);
        using tree = openWithoutLinks(path);
        const later = (await enteredDirectories(tree)).find((each) => !entered.includes(each));
        if (later !== undefined) {
          throw refusal(path, `a program keeps entering ${join(path, later)}; stop it`);
        }
      } catch (error) {
        await this.lift((await store.get(id))!);
        throw error;
      }
    }, CLOSING);
  }

  /** Completes a stored write block again, after a boot or a failed conversion has removed its mounts. */
  async restore(managed: ManagedDirectory): Promise<ManagedDirectory> {
    const { id, path, writeBlock } = managed;
    if (writeBlock === undefined || isCovered(path) || !isInPlace(managed)) return managed;
    await this.#apply(managed);
    return (await this.#mounts.store.get(id))!;
  }

  /**
   * Makes the directory writable again, and stores that. While the directory's disk is not mounted, the
   * block stays stored, because immutable attributes outlast a reboot and must be cleared later.
   */
  async lift(managed: ManagedDirectory): Promise<void> {
    if (managed.writeBlock === undefined) return;
    this.remove(managed);
    if (managed.writeBlock.immutable.length > 0 && !isInPlace(managed)) return;
    await this.#mounts.store.put({ ...managed, writeBlock: undefined });
  }

  /** Makes the directory writable again, wherever it is now. Stores nothing, and so needs no free space. */
  remove(managed: ManagedDirectory): void {
    if (managed.original !== undefined) this.removeAt(managed.original, managed);
    if (!managed.isTaken) this.removeAt(managed.path, managed);
  }

  /** Like {@linkcode remove}, but only if the directory is at `path`. */
  removeAt(path: string, { writeBlock, original }: ManagedDirectory): void {
    if (writeBlock === undefined) return;
    // An interrupted eviction of shells leaves entries beside the old directory.
    const root = path === original ? dirname(path) : path;
    this.#detach((mountPoint) => isWithin(mountPoint, root));
    this.#makeMutable(path, writeBlock.immutable);
  }

  /** Calls `rename`, which may move the directory. The block moves along. */
  whileMovable({ path, writeBlock }: ManagedDirectory, rename: () => void): void {
    if (writeBlock === undefined) return rename();
    const { calls } = this.#mounts;
    const isImmutable = writeBlock.immutable.includes(".");
    this.#detach((mountPoint) => mountPoint === path);
    using tree = openWithoutLinks(path);
    if (isImmutable) calls.setImmutable(tree, false);
    try {
      rename();
    } finally {
      if (isImmutable) calls.setImmutable(tree, true);
      calls.bindAsWriteBlock(tree);
    }
  }

  /**
   * Ends the write block of an old directory that was renamed aside, so that its owner can delete it. First
   * cuts off the shells that are still inside. Throws, and keeps the block, if that fails.
   */
  async finish(managed: ManagedDirectory): Promise<void> {
    const { original, writeBlock } = managed;
    if (writeBlock === undefined) return;
    if (original !== undefined && existsSync(original)) {
      await evictShells(original).catch(async (error) => {
        using tree = openWithoutLinks(original);
        if ((await enteredDirectories(tree)).length > 0) throw error;
      });
    }
    await this.lift(managed);
  }

  /** Sets the flags and makes the mounts. Returns the working directories that they protect. */
  async #apply(managed: ManagedDirectory): Promise<string[]> {
    const { calls, store } = this.#mounts;
    const { path } = managed;
    this.removeAt(path, managed);
    using held = new DisposableStack();
    const tree = held.use(openWithoutLinks(path));
    const entered = [...new Set(await enteredDirectories(tree))];
    // Open everything before the first mount, which would hide what is below it.
    const open = (inner: string) => held.use(tree.open(inner));
    const mutable = entered.map((inner) => ({ inner, directory: open(inner) }))
      .filter(({ directory }) => !calls.isImmutable(directory));
    await store.put({ ...managed, writeBlock: { immutable: mutable.map(({ inner }) => inner) } });
    for (const { inner, directory } of mutable) {
      calls.setImmutable(directory, true);
      if (calls.isImmutable(directory)) continue;
      const reason = "its file system cannot block the writes of the programs that work in";
      throw refusal(path, `${reason} ${join(path, inner)}; ${LEAVE}`);
    }
    const covered = new Set(
      entered.flatMap((inner) => [...entriesOf(open(inner), inner), ...ancestorsOf(inner)]),
    );
    if (covered.size > MAX_BLOCK_MOUNTS) {
      const directories = entered.map((inner) => join(path, inner)).join(", ");
      throw refusal(path, `programs work in ${directories}, with over ${MAX_BLOCK_MOUNTS} entries; ${LEAVE}`);
    }
    // The mount of the whole directory comes last, so it proves that the block is complete.
    for (const target of [...Array.from(covered, open), tree]) calls.bindAsWriteBlock(target);
    return entered;
  }

  /** Unmounts from the top down, because each mount hides the ones below it. */
  #detach(isChosen: (mountPoint: string) => boolean): void {
    const chosen = readWriteBlocks().filter(({ path }) => isChosen(path));
    for (const mount of chosen.sort((a, b) => a.path.length - b.path.length)) {
      using opened = openMount(mount);
      this.#mounts.calls.detach(opened);
    }
  }

  #makeMutable(path: string, directories: readonly string[]): void {
    for (const inner of directories) {
      try {
        using directory = openWithoutLinks(join(path, inner));
        this.#mounts.calls.setImmutable(directory, false);
      } catch (error) {
        if (!(error instanceof PathError)) throw error; // Ignore a directory that is gone.
      }
    }
  }
}

const LEAVE = 'leave that directory in all shells, and name the project with "-f" or "--project-directory"';

/**
 * Throws `precondition` if a program has a file in a directory open for writing. With `ignoresServices`, only
 * programs on the host count.
 */
export async function requireNoWriters(path: string, { ignoresServices = false } = {}): Promise<void> {
  const writers = await programsIn(path, { isWriting: true, isOnHost: ignoresServices });
  if (writers.length === 0) return;
  const reason = `${
    writers.join(", ")
  } has a file there open for writing, and its later writes would be lost`;
  const remedy = "stop that program or let it write elsewhere, and try again. " +
    'To save the output of "hypercore" with ">" or "tee", name a file outside that directory';
  throw refusal(path, `${reason}; ${remedy}`);
}

/**
 * Whether the directory with the write block is at its stored path. It is not while its disk is unmounted,
 * even if the mount point or a directory beneath it has that path.
 */
function isInPlace({ path, inode, original, isTaken }: ManagedDirectory): boolean {
  // The eviction of shells gives an old directory a new inode, and its owner may have deleted it.
  if (isTaken) return original === undefined || existsSync(dirname(dirname(original)));
  const found = lstatSync(path, { throwIfNoEntry: false });
  return found !== undefined && (inode === undefined || found.ino === inode);
}

function isCovered(path: string): boolean {
  return readWriteBlocks().some((mount) => mount.path === path);
}

/**
 * Returns the relative paths of the files and directories in the directory `inner`. Omits names that are not
 * UTF-8, because their mounts could not be found again.
 */
function entriesOf(directory: ForeignFile, inner: string): string[] {
  return readdirSync(directory.path, { withFileTypes: true })
    .filter((entry) => (entry.isFile() || entry.isDirectory()) && !entry.name.includes("\ufffd"))
    .map(({ name }) => join(inner, name));
}

/** Returns the ancestors of a relative path, without ".". */
function ancestorsOf(inner: string): string[] {
  const parent = dirname(inner);
  return parent === "." ? [] : [parent, ...ancestorsOf(parent)];
}

function refusal(path: string, reason: string): RuntimeError {
  return new RuntimeError("precondition", `Cannot block writes to "${path}": ${reason}`);
}
