import { Buffer } from "node:buffer";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import { inLargeChunks } from "../lib/chunks.ts";
import { syncFileSystem } from "../lib/files.ts";
import { type Changes, ChangeWatch } from "./change_watch.ts";
import { FileHelper } from "./file_helper.ts";
import { imageUsage } from "./file_tools.ts";
import { mountsAt } from "./mount_table.ts";
import {
  BROKEN_OFF,
  CHANGED,
  ChangedFiles,
  EXACT_COPY,
  type FormerCtimes,
  isOnlyFrozen,
  listChanges,
  LIVE_ATTEMPTS,
  parentOf,
  type PassStart,
  VANISHED,
} from "./rsync.ts";
import { type Access, openedPath } from "./sandbox.ts";
import { type ChangedPlaces, UnsyncedChanges } from "./sync_changes.ts";
import type { OnProgress } from "../lib/progress.ts";

/**
 * Shell script that prints something if any file at or below the paths $1… has several hard links. Skips
 * paths that do not exist.
 */
const FIND_LINKS =
  /* sh */ `for path; do shift; if [ -e "$path" ] || [ -L "$path" ]; then set -- "$@" "$path"; fi; done
[ $# = 0 ] || find "$@" ! -type d -links +1 -printf 1 -quit`;
/**
 * Name of the directory with mode 0 that each overlayfs mount creates in its work directory. If a copied tree
 * has such a directory, it contains an overlay, and older kernels do not report writes through an overlay to
 * fanotify.
 */
const OVERLAY_WORK = "work";
/** Exit codes of rsync that are expected while the source is still being written. */
const WHILE_WRITTEN = [...CHANGED, BROKEN_OFF];
/**
 * Options that keep rsync from copying device files, setuid bits and file capabilities. See {@linkcode
 * LiveCopyOptions.omitsSetuidAndDevices}.
 */
const WITHOUT_SETUID_AND_DEVICES = ["--no-devices", "--chmod=Fug-s,Du-s", "--filter=-x security.capability"];

/**
 * An operation that copies files while they are in use. Like {@linkcode LiveCopy}, it copies everything, then
 * the changes since, and finally the last changes after the writers have stopped.
 */
export interface StagedCopy extends Disposable {
  begin(signal: AbortSignal): Promise<void>;
  catchUp(signal: AbortSignal): Promise<void>;
  finish(signal: AbortSignal): Promise<unknown>;
}

export interface LiveCopyOptions {
  /**
   * Absolute path of the directory into which the files are copied. It must exist, and nothing else may write
   * to it.
   */
  target: string;
  /**
   * An ancestor directory of `target`. Set it if the path from this ancestor to `target` might contain
   * symbolic links. Nothing outside of `root` is written, wherever such links lead.
   */
  root?: string;
  /** Whether `target` is in a volume's disk image. Not needed if the image is mounted at `target` itself. */
  isInImage?: boolean;
  /** Whether to leave out device files, and to strip setuid bits, setgid bits and capabilities from files. */
  omitsSetuidAndDevices?: boolean;
  /** Paths in the source that are not copied. Changes below them can be, if they happen during the copy. */
  omitted?: readonly string[];
  /**
   * Receives the number of bytes that the current pass over all files has copied. Only the first pass copies
   * everything; later passes report the total as zero.
   */
  onProgress?: OnProgress;
}

/**
 * Copies a directory that is in use to another directory on this node, with owners, modes, times, links,
 * extended attributes and holes. Call {@linkcode prepare} while the source is still being written, and
 * {@linkcode finish} once the writers have exited. All programs run in the sandbox. The methods throw
 * `exhausted` if the disk is full. After any failure, continue with a new instance.
 */
export class LiveCopy implements StagedCopy {
  /**
   * Path of the directory to copy from, as this process sees it (`outside`), and as programs in the sandbox
   * see it (`inside`).
   */
  readonly #source: { outside: string; inside: string };
  readonly #target: string;
  readonly #root: string;
  readonly #isInImage: boolean;
  /** rsync options that exclude the files and attributes that are not copied. */
  readonly #omissions: readonly string[];
  readonly #access: Access;
  readonly #onProgress: OnProgress | undefined;
  readonly #changed = new ChangedFiles();
  /**
   * Watches the source directory for changes. Set only if all files were copied once after the watch started,
   * so that the watch knows everything that remains to be copied.
   */
  #watch: ChangeWatch | undefined;
  /** Whether all files in the target directory have been flushed to disk. */
  #isSynced = false;

  /**
   * `source` is either the absolute path of a directory that belongs to the agent, or any opened directory.
   * An opened directory is copied including the file systems that are mounted in it.
   */
  constructor(
    source: string | ForeignFile,
    { target, root = target, isInImage = false, omitsSetuidAndDevices, omitted = [], onProgress }:
      LiveCopyOptions,
  ) {
    const isPath = typeof source === "string";
    this.#source = isPath
      ? { outside: source, inside: source }
      : { outside: source.path, inside: openedPath(source) };
    this.#access = isPath ? { readable: [source] } : { opened: source, isOpenedReadOnly: true };
    this.#target = target;
    this.#root = root;
    this.#isInImage = isInImage;
    this.#omissions = [
      ...omitsSetuidAndDevices ? WITHOUT_SETUID_AND_DEVICES : [],
      // rsync treats a backslash as an escape only in a pattern with a wildcard.
      ...omitted.map((path) => `--exclude=/${/[*?[]/.test(path) ? path.replace(/[*?[\\]/g, "\\$&") : path}`),
    ];
    this.#onProgress = onProgress;
  }

  async prepare(signal: AbortSignal): Promise<void> {
    await this.begin(signal);
    await this.catchUp(signal);
  }

  /**
   * Makes the first copy of all files while the source directory is still in use. Syncs the copies to disk,
   * so that {@linkcode finish} has less to sync.
   */
  async begin(signal: AbortSignal): Promise<void> {
    await this.#copyWhileWritten(signal);
    await this.#syncTarget(signal);
  }

  /**
   * Copies the files that have changed since the directory was last copied, and starts watching for further
   * changes.
   */
  async catchUp(signal: AbortSignal): Promise<void> {
    for (let left = LIVE_ATTEMPTS; left > 0 && this.#watch === undefined; left--) {
      this.#watch = new ChangeWatch(this.#source.outside);
      if (!await this.#copyWhileWritten(signal)) this[Symbol.dispose]();
    }
    const overlays = [
      "find",
      this.#target,
      "-name",
      OVERLAY_WORK,
      "-type",
      "d",
      "-perm",
      "0",
      "-print",
      "-quit",
    ];
    if ((await this.#run(overlays, { signal })).output !== "") this[Symbol.dispose]();
    await this.#syncTarget(signal);
  }

  /**
   * Makes the target directory identical to the source, durably. Returns "changed" if it had to visit only
   * the changed files, and "all" if it visited all files.
   *
   * It visits all files if {@linkcode prepare} was not called, if the kernel has not reported every change,
   * or if a changed file has hard links. A changed file is read in full, and written only where it differs.
   * After {@linkcode prepare}, only the changed files are synced, so this does not wait for the writes of
   * other programs. Pass `formerCtimes` if the source was made immutable.
   */
  async finish(
    signal: AbortSignal,
    { formerCtimes }: { formerCtimes?: FormerCtimes } = {},
  ): Promise<"changed" | "all"> {
    using watch = this.#watch;
    this.#watch = undefined;
    // Sync individual files only on a file system that other programs share. A disk image has no other
    // writers, so one sync of the whole image is faster.
    const isShared = !this.#isInImage && await imageUsage(this.#target) === undefined;
    const unsynced = this.#isSynced && isShared
      ? new UnsyncedChanges(this.#target, { root: this.#root })
      : undefined;
    this.#isSynced = false;
    const { sinceMs } = this.#changed;
    const changes = (await this.#innerMounts()).length === 0
      ? await watch?.end({ isOnlyFrozen: (path) => isOnlyFrozen(path.slice(1), { formerCtimes, sinceMs }) })
      : undefined;
    const places = changes && await this.#copyChanges(changes, signal);
    if (places === undefined) {
      await this.#copyAll(passStart(), { formerCtimes, signal });
      if (this.#changed.mayCreateNonRegular) await this.#rsync([], { signal });
    }
    if (unsynced === undefined) await syncFileSystem(this.#root, signal);
    else await unsynced.sync(signal, places);
    return places === undefined ? "all" : "changed";
  }

  [Symbol.dispose](): void {
    this.#watch?.[Symbol.dispose]();
    this.#watch = undefined;
  }

  async #syncTarget(signal: AbortSignal): Promise<void> {
    await syncFileSystem(this.#root, signal);
    this.#isSynced = true;
  }

  /**
   * Copies all changed files with rsync while the source directory is still being written. The result may be
   * inconsistent, so another rsync run must follow. Returns the result of `#copyAll`.
   */
  async #copyWhileWritten(signal: AbortSignal): Promise<boolean> {
    this.#isSynced = false;
    const start = passStart();
    // Flush the source's file systems before copying, so that later writes can be detected. Only the first
    // write to a memory-mapped page updates the file's times. After the flush, the next write updates them
    // again.
    for (const path of [this.#source.outside, ...await this.#innerMounts()]) {
      await syncFileSystem(path, signal);
    }
    return await this.#copyAll(start, { accepted: WHILE_WRITTEN, signal });
  }

  /**
   * Runs one rsync pass over all files, in the same way as a move between nodes. Returns true if the pass
   * missed nothing except the changes made while it ran.
   */
  async #copyAll(
    start: PassStart,
    { accepted, formerCtimes, signal }: Run & { formerCtimes?: FormerCtimes },
  ): Promise<boolean> {
    const { inside } = this.#source;
    const changed = this.#changed;
    const { sinceMs } = changed;
    const list = listChanges(`${inside}/.`, {
      sinceMs,
      access: this.#access,
      signal,
    });
    await changed.read(list, start, { formerCtimes }).finally(() => list.return(undefined));
    await changed.markForComparison(this.#target, { root: this.#root, signal });
    let doneBytes = 0;
    const onBytes = (bytes: number) =>
      this.#onProgress?.({ doneBytes: doneBytes = bytes, ...sinceMs > 0 && { totalBytes: 0 } });
    const code = await this.#rsync(["--delete", "--info=progress2"], { accepted, onBytes, signal });
    // Report completion explicitly. The expected total counts whole blocks and directories, so the progress
    // would stop short of 100%.
    if (doneBytes > 0) this.#onProgress?.({ doneBytes, totalBytes: doneBytes });
    return [0, VANISHED].includes(code) && changed.isComplete;
  }

  /**
   * Copies only the changed paths from the source directory to the target directory, and returns the paths
   * that it has changed in the target. Does nothing and returns undefined if a changed file has hard links,
   * or if an overlayfs may have hidden some changes.
   */
  async #copyChanges(changes: Changes, signal: AbortSignal): Promise<ChangedPlaces | undefined> {
    const { inside } = this.#source;
    const target = this.#target;
    if (changes.replaced.keys().some((path) => path.endsWith(`/${OVERLAY_WORK}`))) return undefined;
    const skipped = new Set(changes.replaced.keys());
    // Returns whether a changed path must be copied by itself. A path below a directory that was created,
    // deleted or renamed need not be, because that directory is copied as a whole. For all remaining paths,
    // the parents are directories in both source and target, so no path leads through a symbolic link.
    const isDue = (path: string): boolean =>
      path === "" || (!skipped.has(parentOf(path)) && isDue(parentOf(path)));
    const replaced = [...changes.replaced.keys()].filter(isDue);
    const copied = [...new Set([...replaced.filter((path) => changes.replaced.get(path)), ...changes.files])]
      .filter(isDue);
    const directories = [
      ...new Set([...replaced.map(parentOf).filter((path) => path !== ""), ...changes.directories]),
    ].filter(isDue);
    const below = (root: string, paths: string[]) => paths.map((path) => latin1(root) + path);
    const linked = [...below(inside, copied), ...below(target, [...replaced, ...copied])];
    const { output } = await this.#run(["xargs", "--null", "--max-args=200", "sh", "-c", FIND_LINKS, "sh"], {
      paths: linked,
      signal,
    });
    if (output !== "") return undefined;
    await this.#run(["xargs", "--null", "rm", "--recursive", "--force", "--"], {
      paths: below(target, replaced),
      signal,
    });
    await this.#rsync(["--recursive", "--ignore-times"], { paths: copied, signal });
    // Copy the newly created entries a second time. A new directory or special file inherits its parent's
    // ACL, and rsync removes that ACL only from an entry that already exists.
    await this.#rsync(["--recursive"], {
      paths: copied.filter((path) => changes.replaced.has(path)),
      signal,
    });
    await this.#rsync([], { paths: directories.map((path) => path || "."), signal });
    // Copy the top directory's modification time with `touch`. Doing that with rsync would be slow, because
    // rsync would visit all entries of the directory.
    await this.#run(["touch", `--reference=${inside}`, target], { signal });
    return { trees: copied, directories: [...new Set(["", ...directories, ...copied.map(parentOf)])] };
  }

  /** Returns the mount points inside the source whose file systems are copied too. */
  async #innerMounts(): Promise<string[]> {
    if (this.#access.opened === undefined) return [];
    const root = await Deno.realPath(this.#source.outside);
    return mountsAt(root).slice(1).map(({ path }) => path);
  }

  async #rsync(options: string[], run: Run): Promise<number> {
    const selection = [
      ...this.#omissions,
      ...run.paths === undefined ? [] : ["--from0", "--files-from=-"],
    ];
    const places = [`${this.#source.inside}/`, `${this.#target}/`];
    return (await this.#run(
      ["rsync", ...EXACT_COPY, "--no-whole-file", ...options, ...selection, ...places],
      run,
    )).code;
  }

  async #run(
    [program, ...args]: string[],
    { paths, accepted, onBytes, signal }: Run,
  ): Promise<{ code: number; output: string }> {
    if (paths?.length === 0) return { code: 0, output: "" };
    await using helper = new FileHelper(program, args, { ...this.#access, writable: [this.#root], signal });
    const input = ReadableStream.from(paths ? [Buffer.from(`${paths.join("\0")}\0`, "latin1")] : []);
    const read = onBytes ? readProgress(helper.output, onBytes) : new Response(helper.output).text();
    const [output = ""] = await Promise.all([read, helper.feed(input)]);
    return { code: await helper.end({ accepted }), output };
  }
}

/** Options for one run of a program. */
interface Run {
  /**
   * Paths to pass on the program's stdin, as Latin-1 strings. If the list is empty, the program is not run.
   */
  paths?: readonly string[];
  /** Exit codes besides zero that count as success. */
  accepted?: readonly number[];
  /** Receives the byte counts that `rsync --info=progress2` prints. If set, the output is not returned. */
  onBytes?: (bytes: number) => void;
  signal: AbortSignal;
}

/**
 * Calls `onBytes` with the last byte count in each chunk of rsync's output. rsync writes each progress line,
 * such as `\r 1,234,567 12% …`, in a single write.
 */
async function readProgress(
  output: ReadableStream<Uint8Array>,
  onBytes: (bytes: number) => void,
): Promise<undefined> {
  const decoder = new TextDecoder();
  // rsync prints a line for each file. `inLargeChunks` reuses its buffer, whereas Deno would allocate 64 KiB
  // for each line, and so cause one full garbage collection after another.
  for await (const chunk of inLargeChunks(output)) {
    const [, count] = /^.*\r *([1-9][\d,]*) +\d+%/s.exec(decoder.decode(chunk)) ?? [];
    if (count !== undefined) onBytes(Number(count.replaceAll(",", "")));
  }
}

function passStart(): PassStart {
  return { senderMs: Date.now(), askedMs: performance.now(), answeredMs: performance.now() };
}

function latin1(path: string): string {
  return Buffer.from(path).toString("latin1");
}
