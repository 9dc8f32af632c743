import type { ForeignFile } from "../files/foreign_trees.ts";
import { syncFileSystem } from "../lib/files.ts";
import { FileHelper } from "./file_helper.ts";
import type { LiveCopyOptions, StagedCopy } from "./live_copy.ts";
import { CHANGED, EXACT_COPY } from "./rsync.ts";
import { openedPath } from "./sandbox.ts";

/** Age from which a further write is sure to change a file's times, milliseconds. */
const SETTLED_MS = 2_000;

/** Like `LiveCopy`, for a single file, which may also be replaced meanwhile. `target` is the path of its copy, within `root`. */
export class LiveFileCopy implements StagedCopy {
  /** Inode and change time of the file that the copy is known to equal. */
  #copied: string | undefined;

  constructor(
    private readonly source: { folder: ForeignFile; name: string },
    private readonly options: LiveCopyOptions & { root: string },
  ) {}

  begin(signal: AbortSignal): Promise<void> {
    return this.#pass(CHANGED, signal);
  }

  catchUp(signal: AbortSignal): Promise<void> {
    return this.#pass(CHANGED, signal);
  }

  finish(signal: AbortSignal): Promise<void> {
    return this.#pass([], signal);
  }

  [Symbol.dispose](): void {}

  async #pass(accepted: readonly number[], signal: AbortSignal): Promise<void> {
    const { folder, name } = this.source;
    const { target, root } = this.options;
    const info = await folder.stat(name);
    const changedMs = info?.ctime?.getTime() ?? Infinity;
    const version = `${info?.ino} ${changedMs}`;
    const isSettled = changedMs < Date.now() - SETTLED_MS;
    if (version === this.#copied) return;
    // After a flush, the next write to a mapped page changes the file's times again.
    await syncFileSystem(folder.path, signal);
    const args = [
      ...EXACT_COPY,
      "--no-whole-file",
      "--ignore-times",
      `${openedPath(folder)}/${name}`,
      target,
    ];
    await using rsync = new FileHelper("rsync", args, {
      opened: folder,
      isOpenedReadOnly: true,
      writable: [root],
      signal,
    });
    this.#copied = await rsync.end({ accepted }) === 0 && isSettled ? version : undefined;
    await syncFileSystem(root, signal);
  }
}
