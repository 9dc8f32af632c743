import { Buffer } from "node:buffer";
import { AbortScope } from "../lib/async.ts";
import { CHUNK_BYTES } from "../lib/chunks.ts";
import { type RunCommand, runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { syncFileSystem } from "../lib/files.ts";
import { FileHelper } from "./file_helper.ts";
import type { Access } from "./sandbox.ts";
import { UnsyncedChanges } from "./sync_changes.ts";

/**
 * Options that the sending and the receiving rsync must both have. Each transferred file is verified by its
 * digest.
 */
const COMMON = ["--checksum-choice=xxh128", "--numeric-ids", "--inplace"];
/**
 * Options of the sending rsync. They are exactly those that an rsync with the options {@linkcode RECEIVER} would pass to its sender
 * through a remote shell.
 */
const SENDER = ["--server", "--sender", "-lHogDtpXrSe.LsfxCIvu", ...COMMON];
/**
 * rsync options that preserve all metadata. Incremental recursion is disabled, because rsync may never finish
 * if a file with several hard links is deleted during the pass.
 */
export const EXACT_COPY = [
  "-aHXS",
  // Copy ACLs as plain extended attributes. With `--acls` of rsync 3.5.0, the group of a new sticky directory
  // can lose its permissions.
  "--filter=+x system.posix_acl_*",
  "--filter=-x system.*",
  "--no-inc-recursive",
  "--modify-window=-1",
  ...COMMON,
];
const RECEIVER = ["--blocking-io", "--delete", ...EXACT_COPY];
/**
 * Options for both ends of a compressed transfer. rsync sends holes as zeros, which even the fastest regular
 * level of zstd compresses away.
 */
const COMPRESSED = ["--compress-choice=zstd", "--compress-level=1"];

/**
 * Command that the receiving rsync starts instead of a remote shell. It relays rsync's data through descriptors 3 and 4, the
 * standard input and output of the script {@linkcode RECEIVE}.
 */
const RELAY = "sh -c 'exec 5<&0; cat <&5 >&4 & exec cat <&3'";
const RECEIVE = /* sh */ 'exec 3<&0 4>&1 </dev/null >/dev/null; exec rsync "$@"';

/** Exit code of rsync if it has copied all files, except for some that were deleted during the transfer. */
export const VANISHED = 24;
/**
 * Exit codes of rsync if files changed during the transfer: some could not be read (23), or have vanished
 * (24). If such a file had several hard links, rsync copies all other files and then reports a protocol error
 * (2).
 */
export const CHANGED = [2, 23, VANISHED];
/**
 * Exit code of the receiving rsync if the sending rsync exited early. In rare cases, this also happens
 * because files change.
 */
export const BROKEN_OFF = 12;
/** Maximum number of attempts for an rsync pass that is interrupted while the workload is running. */
export const LIVE_ATTEMPTS = 3;
/** Timeout of `rsync --version`, in milliseconds. */
const VERSION_MS = 60_000;

/**
 * The kind of an rsync run while a volume is copied to another node. `live` runs happen while the workload is
 * still running. The `final` run happens after it has stopped. An `attributes` run can follow, to fix
 * metadata without comparing any content.
 */
type Pass = "live" | "final" | "attributes";

/** Byte stream between the sending and the receiving node during one rsync run. */
export interface PassStream {
  data(): AsyncIterable<Uint8Array>;
  send(data: AsyncIterable<Uint8Array>): Promise<void>;
}

/** What the receiving node asks of the sending node for one rsync run of a volume's transfer. */
export interface PassRequest {
  /**
   * The sender lists the files that have changed since this time, in milliseconds since the epoch on the
   * sender's clock. Zero in the first rsync run of a transfer.
   */
  sinceMs: number;
  /** Whether this is the final rsync run of the transfer, made after the workload has stopped. */
  isFinal: boolean;
  /**
   * Whether the transfer is compressed. The rsync on both nodes must support this; see {@linkcode
   * requireRsync}.
   */
  isCompressed: boolean;
}

/**
 * Asks the sending node for one rsync run, which lasts until `signal` aborts. Yields once, with the stream
 * and `startedAtMs`: the sender's clock time just before it called {@linkcode sendFiles}, in milliseconds
 * since the epoch. Ends when the sender has finished.
 */
export type OpenPass = (
  request: PassRequest,
  signal: AbortSignal,
) => AsyncIterable<{ stream: PassStream; startedAtMs: number }>;

/** Returns whether this node's rsync can compress a transfer. Throws `precondition` if rsync is not installed. */
export async function requireRsync(run: RunCommand = runCommand): Promise<{ canCompress: boolean }> {
  const { stdout } = await run({ program: "rsync", args: ["--version"], timeoutMs: VERSION_MS });
  return { canCompress: /\bzstd\b/.test(stdout) };
}

/**
 * Runs the sending side of one rsync run to a {@linkcode FileReceiver} on another node. Sends the list of
 * files that have changed since `sinceMs`, and then the files.
 */
export async function sendFiles(
  path: string,
  peer: PassStream,
  { sinceMs, isFinal, isCompressed, signal }: PassRequest & { signal: AbortSignal },
): Promise<void> {
  // Flush first, so that later writes to memory-mapped files can be detected. Such a write updates the file's
  // timestamps only if the page is not dirty yet. The final copy needs no flush, because no writes follow,
  // and the flush would only prolong the workload's downtime.
  if (!isFinal) await syncFileSystem(path, signal);
  const args = [...SENDER, ...isCompressed ? COMPRESSED : [], ".", `${path}/`];
  await using process = new FileHelper("rsync", args, { readable: [path], signal });
  void process.feed(peer.data());
  await peer.send(async function* () {
    yield* listChanges(path, { sinceMs, signal });
    yield* process.output;
  }());
  await process.end({ accepted: CHANGED });
}

/**
 * Makes a directory identical to a directory on another node, in several passes, including owners, modes,
 * times, links, extended attributes and holes. The first pass compares the content of all files that already
 * exist locally, wherever they came from.
 */
export class FileReceiver {
  readonly #path: string;
  readonly #open: OpenPass;
  readonly #isCompressed: boolean;
  readonly #changes = new ChangedFiles();
  /**
   * Whether the files that the sender has listed as changed were already marked locally, with a dummy
   * modification time that makes rsync compare them. The sender lists each change only once, so a failed
   * rsync run may be retried only after the marking.
   */
  #isMarked = false;
  /** Whether the whole local copy has been synced to disk. */
  #isSynced = false;

  constructor(path: string, open: OpenPass, { isCompressed = false } = {}) {
    this.#path = path;
    this.#open = open;
    this.#isCompressed = isCompressed;
  }

  /**
   * Runs rsync once to update the local directory from the sending node. Throws `exhausted` if the disk is
   * full. With `isFinal`, also throws if files changed during the run, and returns only when the data is on
   * disk. After a failure, continue with a new receiver.
   */
  async receive({ isFinal, signal }: { isFinal: boolean; signal: AbortSignal }): Promise<void> {
    const unsynced = isFinal && this.#isSynced ? new UnsyncedChanges(this.#path) : undefined;
    this.#isSynced = false;
    if (isFinal) await this.#receiveFinal(signal);
    else await this.#receiveLive(signal);
    // Sync the whole file system after each rsync run during which the workload is still running. The final
    // run, during the workload's downtime, then has to sync only its own changes.
    if (unsynced === undefined) await syncFileSystem(this.#path, signal);
    else await unsynced.sync(signal);
    this.#isSynced = true;
  }

  async #receiveLive(signal: AbortSignal): Promise<void> {
    for (let left = LIVE_ATTEMPTS - 1;; left--) {
      if (await this.#attempt("live", { canRepeat: left > 0, signal })) return;
    }
  }

  async #receiveFinal(signal: AbortSignal): Promise<void> {
    await this.#attempt("final", { signal });
    // Run another pass to fix ACLs. New directories and special files inherit their parent's default ACL,
    // which rsync removes only from entries that already exist.
    if (this.#changes.mayCreateNonRegular) await this.#attempt("attributes", { signal });
  }

  /** Runs rsync once. Returns false if the pass was interrupted and may be retried. */
  async #attempt(
    pass: Pass,
    { canRepeat = false, signal }: { canRepeat?: boolean; signal: AbortSignal },
  ): Promise<boolean> {
    this.#isMarked = false;
    const options = [...RECEIVER, ...this.#isCompressed ? COMPRESSED : []];
    const args = ["-c", RECEIVE, "sh", ...options, "--rsh", RELAY, "source:/", `${this.#path}/`];
    const done = new AbortController();
    using scope = new AbortScope([signal, done.signal]);
    await using process = new FileHelper("sh", args, { writable: [this.#path], signal });
    const fed = process.feed(this.#exchange(pass, process.output, scope.signal));
    try {
      const accepted = pass === "live" ? CHANGED : [];
      const code = await process.end({ accepted: [...accepted, BROKEN_OFF] });
      if (code === BROKEN_OFF && canRepeat && this.#isMarked) return false;
      await process.end({ accepted });
      await fed;
      return true;
    } finally {
      done.abort();
    }
  }

  /**
   * Connects the local rsync with the rsync on the sending node: forwards the local output, and yields the
   * sender's output. The sender's list of changed files is processed before anything is yielded, and the
   * local rsync waits for input before it examines any file.
   */
  async *#exchange(
    pass: Pass,
    output: AsyncIterable<Uint8Array>,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const askedMs = performance.now();
    const request = {
      sinceMs: this.#changes.sinceMs,
      isFinal: pass !== "live",
      isCompressed: this.#isCompressed,
    };
    for await (const { stream, startedAtMs: senderMs } of this.#open(request, signal)) {
      stream.send(output).catch(() => {}); // ignore a failure to send to the other node, because rsync itself reports a broken stream
      const data = stream.data()[Symbol.asyncIterator]();
      const rest = await this.#changes.read(data, { senderMs, askedMs, answeredMs: performance.now() });
      if (rest === undefined) continue; // the stream ended before the list of changed files was complete; the RPC or rsync reports the error
      if (pass !== "attributes") await this.#changes.markForComparison(this.#path, { signal });
      this.#isMarked = true;
      yield rest;
      yield* { [Symbol.asyncIterator]: () => data };
    }
  }
}

/**
 * Maximum number of entries that the receiver of a file transfer keeps from the sender's list of changed
 * files. If the list is longer, the receiver compares all files instead.
 */
export const MAX_CHANGES = 2_000_000;
/**
 * Maximum length of an entry in a list of changes, in bytes. This is far longer than any path that rsync can
 * copy.
 */
export const MAX_ENTRY_BYTES = 65_536;
/**
 * Coarsest expected resolution of file timestamps, and also the largest tolerated adjustment of the sender's
 * clock, in milliseconds.
 */
const TIME_STEP_MS = 1_000;
/**
 * A modification time that no real file has. Setting it on a received file keeps rsync from skipping the file
 * as unchanged.
 */
const NEVER = "@0.123456789";

/**
 * Yields the list of a directory's changes, for {@linkcode ChangedFiles.read}. Each entry ends with a zero byte:
 *
 * - `d INODE CTIME MTIME PATH` for each directory, with times in seconds since the epoch;
 * - `f PATH` for each other file whose inode has changed since `sinceMs`, unless that is zero;
 * - `special` for each FIFO, socket and device;
 * - at the end `complete`, or `incomplete` if some directories could not be read.
 */
export async function* listChanges(
  path: string,
  { sinceMs, access = { readable: [path] }, signal }: {
    sinceMs: number;
    access?: Access;
    signal: AbortSignal;
  },
): AsyncGenerator<Uint8Array> {
  const directories = ["-type", "d", "-printf", "d %i %C@ %T@ %P\\0"];
  const files = sinceMs === 0 ? [] : ["-o", "-newerct", `@${sinceMs / 1_000}`, "-printf", "f %P\\0"];
  const specials = ["-type", "b,c,p,s", "-printf", "special\\0", ","];
  const listed = ["(", ...specials, ...directories, ...files, ")"];
  const args = [path, "-ignore_readdir_race", "-mindepth", "1", ...listed];
  await using find = new FileHelper("find", args, { ...access, signal });
  yield* find.output;
  yield Buffer.from(await find.end({ accepted: [1] }) === 0 ? "complete\0" : "incomplete\0");
}

/**
 * The ctimes that files had before they were made immutable, which is no change that a copy needs. The keys are
 * relative paths in Latin-1, and the values are seconds since the epoch, as `find` prints them.
 */
export type FormerCtimes = ReadonlyMap<string, string>;

/** Returns whether nothing has happened to a file since `sinceMs`, except that it was made immutable. */
export function isOnlyFrozen(
  path: string,
  { formerCtimes, sinceMs }: { formerCtimes?: FormerCtimes; sinceMs: number },
): boolean {
  const ctime = formerCtimes?.get(path);
  return ctime !== undefined && Number(ctime) * 1_000 <= sinceMs;
}

/**
 * Tracks which received files may differ from the sender's files, over the rsync runs of one volume transfer.
 *
 * rsync skips a file if its size and modification time are the same on both sides. But programs can set
 * modification times, rename files with equal size and time, or write to memory-mapped pages. So the sender
 * lists its changes by the inode change time (ctime), which no program can set. Renaming a directory does not
 * change the ctime of its files, so the inode numbers of directories are compared too. Comparing all content
 * instead would make the downtime grow with the volume.
 *
 * One sequence goes unnoticed. During a run, a directory is swapped with another that has the same file
 * names. Before the next run, it is swapped back and gains or loses an entry. Only a snapshot of the file
 * system could rule that out.
 *
 * Paths are Latin-1 strings, because file names can contain any bytes.
 */
export class ChangedFiles {
  readonly #maxChanges: number;
  /**
   * Start time of the last rsync run for which the sender's list of changed files was complete, on the
   * sender's clock and on this process's monotonic clock.
   */
  #last: PassStart | undefined;
  /**
   * Inode numbers that the source directories had during the last rsync run, by path. They are used to detect
   * renamed directories.
   */
  #inodes = new Map<string, string>();
  #hasAllDirectories = false;
  #hasSpecialFiles = false;
  #lacksDirectories = false;
  #changedFiles = new Set<string>();
  /**
   * The sender's directories that have not been renamed since the last rsync run. The root directory is the
   * empty path.
   */
  #steadyDirectories = new Set<string>();

  constructor({ maxChanges = MAX_CHANGES } = {}) {
    this.#maxChanges = maxChanges;
  }

  /**
   * Time from which the sender must list changed files for the next rsync run, in milliseconds since the
   * epoch on the sender's clock. Zero before the first run.
   */
  get sinceMs(): number {
    return this.#last === undefined ? 0 : this.#last.senderMs - 2 * TIME_STEP_MS;
  }

  /**
   * Whether the latest list of changed files, from the node that sends the volume, included all directories.
   */
  get isComplete(): boolean {
    return this.#hasAllDirectories;
  }

  /**
   * Whether the rsync run that {@linkcode markForComparison} has prepared may create directories, FIFOs,
   * sockets or devices.
   */
  get mayCreateNonRegular(): boolean {
    return !this.#hasAllDirectories || this.#lacksDirectories || this.#hasSpecialFiles;
  }

  /**
   * Reads from `data` the sender's list of the files that have changed since the last rsync run. Returns the
   * bytes that follow the list in the last chunk that was read, or undefined if the data ends before the list
   * does.
   */
  async read(
    data: AsyncIterator<Uint8Array>,
    start: PassStart,
    { formerCtimes }: { formerCtimes?: FormerCtimes } = {},
  ): Promise<Uint8Array | undefined> {
    const [last, former, { sinceMs }] = [this.#last, this.#inodes, this];
    // Do not trust the list of changed files if the sending node's clock was set back. A changed file could
    // then have a ctime before `sinceMs`, and be missing from the list.
    const isComparable = last !== undefined &&
      start.senderMs - last.senderMs > start.askedMs - last.answeredMs - TIME_STEP_MS;
    this.#inodes = new Map();
    this.#hasSpecialFiles = false;
    this.#changedFiles = new Set();
    this.#steadyDirectories = new Set(isComparable ? [""] : []);
    const entries = new Entries(data);
    for (let count = 1;; count++) {
      const entry = await entries.next();
      if (entry === undefined) return undefined;
      if (entry === "complete") this.#last = start;
      if (entry === "complete" || entry === "incomplete") {
        this.#hasAllDirectories = entry === "complete" && count <= this.#maxChanges;
        return entries.rest;
      }
      if (count > this.#maxChanges) this.#steadyDirectories.clear();
      else if (entry === "special") this.#hasSpecialFiles = true;
      else if (entry.startsWith("f ")) {
        if (!isOnlyFrozen(entry.slice(2), { formerCtimes, sinceMs })) this.#changedFiles.add(entry.slice(2));
      } else {
        const [, inode, listedCtime, mtime, path] = /^d (\S+) (\S+) (\S+) (.*)$/s.exec(entry) ?? [];
        if (path === undefined) throw new RuntimeError("failed", "the list of changed files is damaged");
        this.#inodes.set(path, inode);
        const ctime = formerCtimes?.get(path) ?? listedCtime;
        // A directory counts as renamed if its path now has another inode. It also counts if its ctime has
        // changed without its mtime, which happens when it is renamed and then renamed back.
        const isRenamed = former.get(path) !== inode || (Number(ctime) * 1_000 > sinceMs && ctime !== mtime);
        if (!isRenamed && this.#steadyDirectories.has(parentOf(path))) this.#steadyDirectories.add(path);
      }
    }
  }

  /**
   * Makes the next rsync pass compare by content all files in the destination directory `path` that may
   * differ from the sender's. Also removes all but one hard link of each such file: rsync never breaks hard
   * links, so it would write one file's content into another.
   *
   * Paths from the sender are never opened, because they could lead through symbolic links in the
   * destination. Symbolic links in `path` itself cannot lead outside `root`.
   */
  async markForComparison(
    path: string,
    { root = path, signal }: { root?: string; signal: AbortSignal },
  ): Promise<void> {
    await using find = new FileHelper("find", [path, "-mindepth", "1", "-printf", "%y%n %P\\0"], {
      readable: [root],
      signal,
    });
    const entries = new Entries(find.output[Symbol.asyncIterator]());
    const [changed, steady, directories] = [this.#changedFiles, this.#steadyDirectories, this.#inodes];
    const goneDirectories: string[] = [];
    let hasLinks = false;
    let keptDirectories = 0;
    const distrusted = async function* () {
      for (let entry; (entry = await entries.next()) !== undefined;) {
        const file = entry.slice(entry.indexOf(" ") + 1);
        const parent = parentOf(file);
        if (entry.startsWith("d")) {
          if (directories.has(file)) keptDirectories++;
          else if (parent === "" || directories.has(parent)) goneDirectories.push(file);
        } else if (!steady.has(parent) || changed.has(file)) {
          hasLinks ||= !entry.startsWith("1 ", 1);
          yield file;
        }
      }
    };
    await runOn(distrusted(), ["touch", "--no-dereference", `--date=${NEVER}`], { path, root, signal });
    await find.end();
    this.#lacksDirectories = keptDirectories < directories.size;
    // Delete the directories that the sender no longer has, because rsync can fail if it must replace a
    // directory with a hard link.
    if (this.#hasAllDirectories && goneDirectories.length > 0) {
      await runOn(goneDirectories, ["rm", "--recursive"], { path, root, signal });
    }
    if (!hasLinks) return;
    // `find` conditions that select received files with more than one hard link, so that the extra links are
    // deleted. find reads the link count again for each name, so the last remaining link of each file is
    // kept.
    const linked = ["!", "-type", "d", "-links", "+1", "!", "-newermt", NEVER];
    await using unlink = new FileHelper("find", [path, ...linked, "-delete"], { writable: [root], signal });
    await unlink.end();
  }
}

/** Time at which the sending node began an rsync run. */
export interface PassStart {
  /** Start of the rsync run on the sending node's clock, in milliseconds since the epoch. */
  senderMs: number;
  /**
   * Local `performance.now()` times just before this node asked the sending node for its clock, and just
   * after the answer arrived.
   */
  askedMs: number;
  answeredMs: number;
}

/** Reader of entries that end with a zero byte. */
class Entries {
  readonly #data: AsyncIterator<Uint8Array>;
  #buffer = Buffer.alloc(0);

  constructor(data: AsyncIterator<Uint8Array>) {
    this.#data = data;
  }

  /** Bytes that have been read from the stream, but not yet returned as an entry of the file list. */
  get rest(): Uint8Array {
    return this.#buffer;
  }

  /** Returns the next NUL-terminated entry of the file list, or undefined at the end of the data. */
  async next(): Promise<string | undefined> {
    let end;
    while ((end = this.#buffer.subarray(0, MAX_ENTRY_BYTES + 1).indexOf(0)) < 0) {
      if (this.#buffer.length > MAX_ENTRY_BYTES) throw new RuntimeError("failed", "a path is too long");
      const { done, value } = await this.#data.next();
      if (done) return undefined;
      this.#buffer = Buffer.concat([this.#buffer, value]);
    }
    const entry = this.#buffer.toString("latin1", 0, end);
    this.#buffer = this.#buffer.subarray(end + 1);
    return entry;
  }
}

/** Runs a command with files of the directory `path` as its last arguments. */
async function runOn(
  files: Iterable<string> | AsyncIterable<string>,
  command: string[],
  { path, root, signal }: { path: string; root: string; signal: AbortSignal },
): Promise<void> {
  await using xargs = new FileHelper("xargs", ["--null", "--no-run-if-empty", ...command, "--"], {
    writable: [root],
    signal,
  });
  const failure = await xargs.feed(async function* () {
    const prefix = Buffer.from(`${path}/`).toString("latin1");
    let paths = "";
    for await (const file of files) {
      paths += `${prefix}${file}\0`;
      if (paths.length < CHUNK_BYTES) continue;
      yield Buffer.from(paths, "latin1");
      paths = "";
    }
    yield Buffer.from(paths, "latin1");
  }());
  if (failure !== undefined) throw failure;
  await xargs.end();
}

/** Returns a path without its last component; empty for the root. */
export function parentOf(path: string): string {
  return path.slice(0, Math.max(0, path.lastIndexOf("/")));
}
