import { Buffer } from "node:buffer";
import type { ForeignFile } from "../files/foreign_trees.ts";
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
  listChanges,
  LIVE_ATTEMPTS,
  parentOf,
  type PassStart,
  VANISHED,
} from "./rsync.ts";
import { type Access, openedPath } from "./sandbox.ts";
import { type ChangedPlaces, UnsyncedChanges } from "./sync_changes.ts";
import type { OnProgress } from "../lib/progress.ts";

/** Shell script that prints something if a file at or below those of the paths $1… that exist has several names. */
const FIND_LINKS =
  /* sh */ `for path; do shift; if [ -e "$path" ] || [ -L "$path" ]; then set -- "$@" "$path"; fi; done
[ $# = 0 ] || find "$@" ! -type d -links +1 -printf 1 -quit`;
/** The folder without permissions that each mount of an overlayfs creates. Older kernels report no write through such a mount. */
const OVERLAY_WORK = "work";
/** Exit codes of rsync that are to be expected while the writers run. */
const WHILE_WRITTEN = [...CHANGED, BROKEN_OFF];
/** Options of rsync for {@linkcode LiveCopyOptions.isDisarmed}. */
const DISARMED = ["--no-devices", "--chmod=Fug-s,Du-s", "--filter=-x security.capability"];

/** A copy of files that are in use, in the three steps of {@linkcode LiveCopy}. */
export interface StagedCopy extends Disposable {
  begin(signal: AbortSignal): Promise<void>;
  catchUp(signal: AbortSignal): Promise<void>;
  finish(signal: AbortSignal): Promise<unknown>;
}

export interface LiveCopyOptions {
  /** Absolute path of an existing directory that nothing else writes. */
  target: string;
  /** A directory around `target`, if only the path of that one is sure to have no link. Nothing outside it is written. */
  root?: string;
  /** Whether `target` is in a volume's disk image. Not needed if the image is mounted at `target` itself. */
  isInImage?: boolean;
  /** Whether devices, and the setuid bits, setgid bits and capabilities of files, are left out. */
  isDisarmed?: boolean;
  /** Names of entries of the source itself that are left out. */
  omitted?: readonly string[];
  /** Receives the bytes that a pass over all files has copied. Only the first one copies everything; later ones report the total as zero. */
  onProgress?: OnProgress;
}

/**
 * Copies a directory that is in use to another one on this node, with owners, modes, times, links, extended attributes and holes. Call
 * {@linkcode prepare} while its writers run, and {@linkcode finish} once they have ended. All programs run in the sandbox. The methods
 * throw `exhausted` if the disk is full; after any failure, a new instance must continue.
 */
export class LiveCopy implements StagedCopy {
  /** Paths of the source for this process, and in the sandbox. */
  readonly #source: { outside: string; inside: string };
  readonly #target: string;
  readonly #root: string;
  readonly #isInImage: boolean;
  /** Options of rsync for what is left out. */
  readonly #omissions: readonly string[];
  readonly #access: Access;
  readonly #onProgress: OnProgress | undefined;
  readonly #changed = new ChangedFiles();
  /** Began before a pass that has copied everything else. */
  #watch: ChangeWatch | undefined;
  /** Whether the whole target is on the disk. */
  #isSynced = false;

  /** `source` is the absolute path of a directory of the agent, or any opened directory with the file systems that are mounted in it. */
  constructor(
    source: string | ForeignFile,
    { target, root = target, isInImage = false, isDisarmed, omitted = [], onProgress }: LiveCopyOptions,
  ) {
    const isPath = typeof source === "string";
    this.#source = isPath
      ? { outside: source, inside: source }
      : { outside: source.path, inside: openedPath(source) };
    this.#access = isPath ? { readable: [source] } : { opened: source, isOpenedReadOnly: true };
    this.#target = target;
    this.#root = root;
    this.#isInImage = isInImage;
    this.#omissions = [...isDisarmed ? DISARMED : [], ...omitted.map((name) => `--exclude=/${name}`)];
    this.#onProgress = onProgress;
  }

  async prepare(signal: AbortSignal): Promise<void> {
    await this.begin(signal);
    await this.catchUp(signal);
  }

  /** Copies all files. Syncs them, which would otherwise be left to {@linkcode finish}. */
  async begin(signal: AbortSignal): Promise<void> {
    await this.#copyWhileWritten(signal);
    await this.#syncTarget(signal);
  }

  /** Copies what has changed meanwhile, and begins to note further changes. */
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
   * Makes the target equal to the source, durably. Returns which files it has visited: all if there was no {@linkcode prepare}, if the
   * kernel has not reported every change, or if a changed file has hard links. A changed file is read whole, and written where it differs.
   * After {@linkcode prepare}, it syncs only what it has changed, and so does not wait for the writes of other programs.
   */
  async finish(signal: AbortSignal): Promise<"changed" | "all"> {
    using watch = this.#watch;
    this.#watch = undefined;
    // A disk image has no other writers, and one sync of it is faster than many.
    const isShared = !this.#isInImage && await imageUsage(this.#target) === undefined;
    const unsynced = this.#isSynced && isShared
      ? new UnsyncedChanges(this.#target, { root: this.#root })
      : undefined;
    this.#isSynced = false;
    const changes = (await this.#innerMounts()).length === 0 ? await watch?.end() : undefined;
    const places = changes && await this.#copyChanges(changes, signal);
    if (places === undefined) {
      await this.#copyAll(passStart(), { signal });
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

  /** Runs a pass over all files that another pass will follow. Returns like `#copyAll`. */
  async #copyWhileWritten(signal: AbortSignal): Promise<boolean> {
    this.#isSynced = false;
    const start = passStart();
    // Only the first write to a memory-mapped page updates the file's times. After the flush, the next write updates them again.
    for (const path of [this.#source.outside, ...await this.#innerMounts()]) {
      await syncFileSystem(path, signal);
    }
    return await this.#copyAll(start, { accepted: WHILE_WRITTEN, signal });
  }

  /** Runs a pass like that of a move. Returns whether it has missed nothing but the changes during it. */
  async #copyAll(start: PassStart, { accepted, signal }: Run): Promise<boolean> {
    const { inside } = this.#source;
    const changed = this.#changed;
    const { sinceMs } = changed;
    const list = listChanges(`${inside}/.`, {
      sinceMs,
      access: this.#access,
      signal,
    });
    await changed.read(list, start).finally(() => list.return(undefined));
    await changed.distrust(this.#target, { root: this.#root, signal });
    let doneBytes = 0;
    const onBytes = (bytes: number) =>
      this.#onProgress?.({ doneBytes: doneBytes = bytes, ...sinceMs > 0 && { totalBytes: 0 } });
    const code = await this.#rsync(["--delete", "--info=progress2"], { accepted, onBytes, signal });
    // The expected total counts whole blocks and folders, so it would leave a rest.
    if (doneBytes > 0) this.#onProgress?.({ doneBytes, totalBytes: doneBytes });
    return [0, VANISHED].includes(code) && changed.isComplete;
  }

  /**
   * Copies only these changes, and returns where the target has changed. Returns undefined, and does nothing, if hard links tie the
   * changes to other files, or an overlayfs may hide some.
   */
  async #copyChanges(changes: Changes, signal: AbortSignal): Promise<ChangedPlaces | undefined> {
    const { inside } = this.#source;
    const target = this.#target;
    if (changes.replaced.keys().some((path) => path.endsWith(`/${OVERLAY_WORK}`))) return undefined;
    const skipped = new Set(changes.replaced.keys());
    // The parents of the other paths are directories on both sides, so none leads through a link.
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
    // rsync removes an inherited ACL from a new directory or special file only when it finds that again.
    await this.#rsync(["--recursive"], {
      paths: copied.filter((path) => changes.replaced.has(path)),
      signal,
    });
    await this.#rsync([], { paths: directories.map((path) => path || "."), signal });
    // rsync would visit all entries of the root.
    await this.#run(["touch", `--reference=${inside}`, target], { signal });
    return { trees: copied, directories: [...new Set(["", ...directories, ...copied.map(parentOf)])] };
  }

  /** Returns the mount points of the other file systems that are copied. */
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

/** One run of a program. */
interface Run {
  /** Its input, as Latin-1 strings. If the list is empty, it does not run. */
  paths?: readonly string[];
  /** Exit codes that are no error, besides zero. */
  accepted?: readonly number[];
  /** Receives the counts of `rsync --info=progress2`, in place of the output. */
  onBytes?: (bytes: number) => void;
  signal: AbortSignal;
}

/** Reports the latest count of each chunk. rsync writes each, such as `\r  1,234,567  12% …`, at once. */
async function readProgress(
  output: AsyncIterable<Uint8Array>,
  onBytes: (bytes: number) => void,
): Promise<undefined> {
  const decoder = new TextDecoder();
  for await (const chunk of output) {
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
