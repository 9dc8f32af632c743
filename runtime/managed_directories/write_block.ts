/**
 * The write block makes writes to a directory fail from its last copy into a volume until no program can reach
 * it any more.
 *
 * - The directory is frozen; see `frozen_tree.ts`.
 * - A read-only bind mount of the directory onto itself keeps workloads from starting on it, and stops the
 *   programs that come by the path on a file system without the immutable attribute.
 * - A file that is already open for writing may ignore both, so such a file prevents the block.
 * - Nothing immutable can be renamed, so the conversion clears the attribute of single files for an instant.
 *   Before the block ends, a comparison finds every edit that has slipped in.
 */

import { Buffer } from "node:buffer";
import { existsSync, lstatSync } from "node:fs";
import { basename, dirname } from "node:path";
import { type ForeignFile, openWithoutLinks } from "../trees/foreign_trees.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, removeAll, writeAtomically } from "../lib/files.ts";
import { retry } from "../lib/retry.ts";
import { mountsAt, readWriteBlocks } from "../volumes/mount_table.ts";
import type { FormerCtimes } from "../volumes/rsync.ts";
import { editsSince, findImmutable, formerCtimesIn, freeze, thaw } from "./frozen_tree.ts";
import { openMount } from "./layers.ts";
import type { ManagedMounts } from "./mod.ts";
import { CLOSING, otherMountsOf, programsIn } from "./programs.ts";
import { evictShells, repairTree } from "./stale_shells.ts";
import type { ManagedDirectory, ManagedDirectoryStore } from "./store.ts";

/** Number of late edits that messages name. */
const MAX_EXAMPLES = 3;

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
    if (this.#isComplete(managed, path)) return;
    // The files of that file system would stay frozen if it were unmounted.
    const inner = mountsAt(path).at(1);
    if (inner !== undefined) throw refusal(path, `a file system is mounted at ${inner.path}; unmount it`);
    const awaitWriters = () => retry(() => requireNoWriters(path), CLOSING);
    await this.lift((await store.get(id))!);
    await awaitWriters();
    try {
      await this.#apply((await store.get(id))!, path);
      await awaitWriters();
      await this.#requireNoBypass(path);
    } catch (error) {
      await this.lift((await store.get(id))!);
      throw error;
    }
  }

  /** Completes a stored write block again, after a boot or a failed conversion has removed its mount. */
  async restore(managed: ManagedDirectory): Promise<ManagedDirectory> {
    const path = this.#locate(managed);
    if (path === undefined || this.#isComplete(managed, path)) return managed;
    return await this.#apply(managed, path);
  }

  /**
   * Makes the directory writable again, and stores that. While the directory's disk is not mounted, the
   * block stays stored, because immutable attributes outlast a reboot and must be cleared later.
   */
  async lift(managed: ManagedDirectory): Promise<void> {
    if (managed.writeBlock !== undefined && await this.remove(managed)) await this.#forget(managed);
  }

  /** Returns whether a directory has a write block that cannot be lifted now, because its disk is not mounted. */
  isOutOfReach(managed: ManagedDirectory): boolean {
    return this.#locate(managed) === undefined && mayBeBlocked(managed);
  }

  /** Like {@linkcode lift}, for the disk that is hidden below a managed mount point. */
  async liftBelow(managed: ManagedDirectory, disk: ForeignFile): Promise<void> {
    if (managed.writeBlock?.frozen === undefined) return;
    const isMounted = (await Deno.stat(disk.path)).ino === managed.writeBlock.frozen.inode;
    if (!isMounted) return;
    await thaw(disk, managed.writeBlock.frozen.kept);
    await this.#forget(managed);
  }

  /**
   * Makes the directory writable again, wherever it is now. Returns false if it is out of reach. Stores nothing,
   * and so needs no free space.
   */
  async remove(managed: ManagedDirectory): Promise<boolean> {
    const path = this.#locate(managed);
    if (path === undefined) return !mayBeBlocked(managed);
    this.uncover(path);
    if (path === managed.original) await repairTree(path);
    const { frozen } = managed.writeBlock!;
    using tree = openWithoutLinks(path);
    if (frozen === undefined) return true;
    // `tree` is writable below the new mount, which keeps workloads from starting on files that are still frozen.
    this.#mounts.calls.bindAsWriteBlock(tree);
    await thaw(tree, frozen.kept);
    this.uncover(path);
    return true;
  }

  /** Removes only the block's read-only mount. */
  uncover(path: string): void {
    for (const mount of readWriteBlocks().filter((each) => each.path === path)) {
      using opened = openMount(mount);
      this.#mounts.calls.detach(opened);
    }
  }

  /** Calls `rename`, which may move the directory at `path`. The directory stays frozen. */
  whileMovable(path: string, rename: () => void): void {
    const { calls } = this.#mounts;
    this.uncover(path);
    using tree = openWithoutLinks(path);
    if (!calls.isImmutable(tree)) return rename();
    calls.setImmutable(tree, false);
    try {
      rename();
    } finally {
      calls.setImmutable(tree, true);
    }
  }

  /**
   * Ends the write block of an old directory that was renamed aside, so that its owner can delete it. First
   * cuts off the programs that still reach it, and stores the edits that have slipped in. Throws, and keeps the
   * block, if that fails. A disk below a managed mount point cannot be cut off, and so stays frozen.
   */
  async finish(managed: ManagedDirectory): Promise<void> {
    const { original, writeBlock } = managed;
    if (writeBlock === undefined || original === undefined) return;
    if (!existsSync(original)) return await this.lift(managed);
    using tree = openWithoutLinks(original);
    const ofFile = (await otherMountsOf(tree)).find(({ isDirectory }) => !isDirectory);
    if (ofFile !== undefined) {
      throw new RuntimeError("precondition", `${ofFile.program} has one of its files mounted`);
    }
    await evictShells(original);
    using renewed = openWithoutLinks(original);
    await this.lift(await this.#recordLateEdits(managed, renewed));
  }

  async #apply(managed: ManagedDirectory, path: string): Promise<ManagedDirectory> {
    const { calls, store } = this.#mounts;
    this.uncover(path);
    using tree = openWithoutLinks(path);
    const { dev: device, ino: inode } = lstatSync(path);
    const kept = managed.writeBlock?.frozen?.kept ?? await findImmutable(tree);
    const frozen = { device, inode, handle: calls.handleOf(tree), kept };
    const listingFile = store.listing(managed.id);
    if (managed.writeBlock === undefined) await removeAll(listingFile);
    const stored = await store.put({ ...managed, writeBlock: { frozen } });
    calls.bindAsWriteBlock(tree);
    const listing = await freeze(tree);
    // Keep an earlier listing, because the last copy was made from that state.
    if (!existsSync(listingFile)) await writeAtomically(listingFile, listing);
    return stored;
  }

  #isComplete({ id, writeBlock }: ManagedDirectory, path: string): boolean {
    return writeBlock !== undefined && readWriteBlocks().some((mount) => mount.path === path) &&
      existsSync(this.#mounts.store.listing(id));
  }

  /** Throws `precondition` if only the mount blocks the directory, and programs do not pass that mount. */
  async #requireNoBypass(path: string): Promise<void> {
    using tree = openWithoutLinks(path);
    if (this.#mounts.calls.isImmutable(tree)) return;
    const mounting = (await otherMountsOf(tree)).map(({ program }) => program);
    const programs = new Set([...await programsIn(path), ...mounting]);
    if (programs.size === 0) return;
    throw refusal(
      path,
      `its file system lacks the immutable attribute, and it is in use by ${[...programs].join(", ")}; ` +
        "stop what mounts it, leave it in all shells, " +
        'and name the project with "-f" or "--project-directory"',
    );
  }

  async #recordLateEdits(managed: ManagedDirectory, tree: ForeignFile): Promise<ManagedDirectory> {
    const { store } = this.#mounts;
    const listing = await Deno.readFile(store.listing(managed.id)).catch(ignoreMissing);
    const edits = listing === undefined ? [] : await editsSince(tree, listing);
    if (edits.length === 0) return managed;
    const paths = edits.map(({ path }) => Buffer.from(path.replace(/^\.\//, ""), "latin1").toString()).sort();
    const directories = edits.filter(({ isDirectory }) => isDirectory).length;
    await writeAtomically(store.editList(managed.id), paths.map((path) => `${path}\n`).join(""));
    const lateEdits = { files: edits.length - directories, directories };
    return await store.put({ ...managed, lateChanges: paths.slice(0, MAX_EXAMPLES), lateEdits });
  }

  async #forget(managed: ManagedDirectory): Promise<void> {
    const { store } = this.#mounts;
    await store.put({ ...managed, writeBlock: undefined });
    await removeAll(store.listing(managed.id));
  }

  /**
   * Returns the current path of the directory with the write block, also after an ancestor was renamed. Returns
   * undefined while its disk is unmounted, even if the mount point or a directory beneath it has that path.
   */
  #locate({ path, original, isTaken, writeBlock }: ManagedDirectory): string | undefined {
    if (writeBlock === undefined) return undefined;
    // The eviction of shells gives an old directory a new inode.
    if (original !== undefined && existsSync(original)) return original;
    if (isTaken || writeBlock.frozen === undefined) return undefined;
    const { device, inode, handle } = writeBlock.frozen;
    const isIt = (candidate: string) =>
      basename(candidate) === basename(path) && existsSync(candidate) && lstatSync(candidate).ino === inode;
    if (isIt(path)) return path;
    // The mount follows a rename on every file system. The handle also outlasts a reboot.
    const covered = readWriteBlocks().find(({ path }) => isIt(path) && lstatSync(path).dev === device);
    if (covered !== undefined || handle === undefined) return covered?.path;
    let ancestor = dirname(path);
    while (!existsSync(ancestor)) ancestor = dirname(ancestor);
    const found = this.#mounts.calls.pathOfHandle(handle, { near: ancestor });
    return found !== undefined && isIt(found) ? found : undefined;
  }
}

/** Returns whether a directory that cannot be found may still have a write block, and was not just deleted. */
function mayBeBlocked({ writeBlock, isTaken, original }: ManagedDirectory): boolean {
  const isDeleted = isTaken && original !== undefined && existsSync(dirname(dirname(original)));
  return writeBlock !== undefined && !isDeleted;
}

/** Returns the ctimes that a write block has overwritten in a directory, if the directory has a block. */
export async function formerCtimesOf(
  directory: ForeignFile,
  store: ManagedDirectoryStore,
): Promise<FormerCtimes | undefined> {
  const { dev, ino } = await Deno.stat(directory.path);
  const managed = (await store.list()).find(({ writeBlock }) =>
    writeBlock?.frozen?.device === dev && writeBlock.frozen.inode === ino
  );
  const listing = managed && await Deno.readFile(store.listing(managed.id)).catch(ignoreMissing);
  return listing && formerCtimesIn(listing);
}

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

function refusal(path: string, reason: string): RuntimeError {
  return cannot(`block writes to "${path}"`, "precondition", reason);
}
