import { Buffer } from "node:buffer";
import { AbortScope } from "../lib/async.ts";
import { type RunCommand, runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { syncFileSystem } from "../lib/files.ts";
import { FileHelper } from "./file_helper.ts";
import type { Access } from "./sandbox.ts";
import { UnsyncedChanges } from "./sync_changes.ts";

/** Options that sender and receiver must share. Each transferred file is verified by its digest. */
const COMMON = ["--checksum-choice=xxh128", "--numeric-ids", "--inplace"];
/**
 * Options of the sending rsync. They are exactly those that an rsync with the options {@linkcode RECEIVER} would pass to its sender
 * through a remote shell.
 */
const SENDER = ["--server", "--sender", "-lHogDtpXrSe.LsfxCIvu", ...COMMON];
/** Options that keep all metadata. With incremental recursion, rsync may never finish if a file with several names is deleted during the pass. */
export const EXACT_COPY = [
  "-aHXS",
  // ACLs are copied as the attributes that they are. With `--acls` of rsync 3.5.0, the group of a new sticky directory can lose its permissions.
  "--filter=+x system.posix_acl_*",
  "--filter=-x system.*",
  "--no-inc-recursive",
  "--modify-window=-1",
  ...COMMON,
];
const RECEIVER = ["--blocking-io", "--delete", ...EXACT_COPY];
/** Options for both ends of a compressed transfer. rsync sends holes as zeros, which the fastest regular level of zstd removes. */
const COMPRESSED = ["--compress-choice=zstd", "--compress-level=1"];

/**
 * Command that the receiving rsync starts instead of a remote shell. It relays rsync's data through descriptors 3 and 4, the
 * standard input and output of the script {@linkcode RECEIVE}.
 */
const RELAY = "sh -c 'exec 5<&0; cat <&5 >&4 & exec cat <&3'";
const RECEIVE = /* sh */ 'exec 3<&0 4>&1 </dev/null >/dev/null; exec rsync "$@"';

/** Exit code of rsync if it has copied all files but those that were deleted meanwhile. */
export const VANISHED = 24;
/**
 * Exit codes of rsync if files changed during the transfer: some could not be read (23), or have vanished (24). If those had several
 * names, rsync copies all other files and then reports a protocol error (2).
 */
export const CHANGED = [2, 23, VANISHED];
/** Exit code of the receiving rsync if the sender's has ended early. That also happens, rarely, while files change. */
export const BROKEN_OFF = 12;
/** Number of attempts of a pass that breaks off while the workload runs. */
export const LIVE_ATTEMPTS = 3;
/** Timeout of `rsync --version`, milliseconds. */
const VERSION_MS = 60_000;

/** A run of rsync: while the workload runs, after it has stopped, or once more after that, without comparing any content. */
type Pass = "live" | "final" | "attributes";

/** Byte stream between the sender and the receiver of a pass. */
export interface PassStream {
  data(): AsyncIterable<Uint8Array>;
  send(data: AsyncIterable<Uint8Array>): Promise<void>;
}

/** What the receiver asks of the sender in one pass. */
export interface PassRequest {
  /** Time from which changes are listed, milliseconds since the epoch by the sender's clock; zero in the first pass. */
  sinceMs: number;
  /** Whether the workload has stopped. */
  isFinal: boolean;
  /** Whether the files are compressed. The rsync of both nodes must be able to; see {@linkcode requireRsync}. */
  isCompressed: boolean;
}

/**
 * Asks the sender for a pass, which lasts until `signal` aborts. Yields once: the stream, and the
 * sender's time before it called {@linkcode sendFiles}, in milliseconds since the epoch. Ends when the sender has finished.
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

/** Sends one pass to a {@linkcode FileReceiver} on another node: the list of changes since `sinceMs`, then the files. */
export async function sendFiles(
  path: string,
  peer: PassStream,
  { sinceMs, isFinal, isCompressed, signal }: PassRequest & { signal: AbortSignal },
): Promise<void> {
  // Only the first write to a memory-mapped page updates the file's times. After the flush, the next write updates them again.
  // No write follows the final pass, in which the flush would only make the stopped workload wait for other programs.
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
 * Makes a directory equal to one on another node, in several passes: with owners, modes, times, links, extended attributes and
 * holes. The first pass compares the content of all files that the directory already has, whatever their origin.
 */
export class FileReceiver {
  readonly #path: string;
  readonly #open: OpenPass;
  readonly #isCompressed: boolean;
  readonly #changes = new ChangedFiles();
  /** Whether the changes of the current pass are marked in the copy. Only then can another pass continue after a failure. */
  #isMarked = false;
  /** Whether the whole copy is on the disk. */
  #isSynced = false;

  constructor(path: string, open: OpenPass, { isCompressed = false } = {}) {
    this.#path = path;
    this.#open = open;
    this.#isCompressed = isCompressed;
  }

  /**
   * Runs one pass. Throws `exhausted` if the disk is full. With `isFinal`, also throws if files changed during the pass, and
   * returns only when the copy is on the disk. After a failure, a new receiver must continue.
   */
  async receive({ isFinal, signal }: { isFinal: boolean; signal: AbortSignal }): Promise<void> {
    const unsynced = isFinal && this.#isSynced ? new UnsyncedChanges(this.#path) : undefined;
    this.#isSynced = false;
    if (isFinal) await this.#receiveFinal(signal);
    else await this.#receiveLive(signal);
    // Each pass while the workload runs is synced whole, so that the final pass has only its own changes to sync.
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
    // New directories and special files inherit their parent's default ACL, which rsync removes only when it finds them again.
    if (this.#changes.mayCreateNonRegular) await this.#attempt("attributes", { signal });
  }

  /** Runs rsync once. Returns false if the pass has broken off and may be repeated. */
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

  /** Sends the output of the local rsync, and yields that of the sender's. rsync waits for it before it looks at the copy. */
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
      stream.send(output).catch(() => {}); // the process reports it
      const data = stream.data()[Symbol.asyncIterator]();
      const rest = await this.#changes.read(data, { senderMs, askedMs, answeredMs: performance.now() });
      if (rest === undefined) continue; // the end of the call, or rsync, reports it
      if (pass !== "attributes") await this.#changes.distrust(this.#path, { signal });
      this.#isMarked = true;
      yield rest;
      yield* { [Symbol.asyncIterator]: () => data };
    }
  }
}

/** Maximum number of entries that a receiver keeps of a list of changes. With a longer list, it compares all files. */
export const MAX_CHANGES = 2_000_000;
/** Maximum length of an entry of a list, bytes. Far longer than the paths that rsync can copy. */
export const MAX_ENTRY_BYTES = 65_536;
/** Coarsest expected resolution of file timestamps, and tolerated step of the sender's clock, milliseconds. */
const TIME_STEP_MS = 1_000;
/** Modification time that is set on a received file, so that rsync does not skip it as unchanged. */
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
 * Tracks which files of a copy may differ from the sender's, over the passes of one transfer.
 *
 * rsync skips a file if its size and modification time are the same on both sides. But programs set these times, rename files that
 * have the same, or write to memory-mapped pages. So the sender lists its changes by the inode change time (ctime), which no program
 * can set. Renaming a directory does not change the ctime of its files, so the inode numbers of directories are compared too.
 *
 * One sequence is not noticed: during a pass a directory is exchanged with another that has the same file names, and before the next
 * pass it is exchanged back and gains or loses an entry. Only a snapshot of the file system could exclude that.
 *
 * Paths are Latin-1 strings, because file names can contain any bytes.
 */
export class ChangedFiles {
  readonly #maxChanges: number;
  /** Start of the last pass with a complete list: by the sender's clock, and by this process's monotonic clock. */
  #last: PassStart | undefined;
  /** Inode numbers of the sender's directories in the last pass, by path. */
  #inodes = new Map<string, string>();
  #hasAllDirectories = false;
  #hasSpecialFiles = false;
  #lacksDirectories = false;
  #changedFiles = new Set<string>();
  /** Directories that have had the same path since the last pass. The root is the empty path. */
  #steadyDirectories = new Set<string>();

  constructor({ maxChanges = MAX_CHANGES } = {}) {
    this.#maxChanges = maxChanges;
  }

  /** Time from which the sender must list changes, milliseconds since the epoch by its clock; zero in the first pass. */
  get sinceMs(): number {
    return this.#last === undefined ? 0 : this.#last.senderMs - 2 * TIME_STEP_MS;
  }

  /** Whether the latest list has covered all directories. */
  get isComplete(): boolean {
    return this.#hasAllDirectories;
  }

  /** Whether the pass that {@linkcode distrust} has prepared may create directories, FIFOs, sockets or devices. */
  get mayCreateNonRegular(): boolean {
    return !this.#hasAllDirectories || this.#lacksDirectories || this.#hasSpecialFiles;
  }

  /**
   * Reads the sender's list for a new pass from `data`. Returns the bytes that follow it in the last chunk that was read; undefined
   * if the data ends before the list.
   */
  async read(data: AsyncIterator<Uint8Array>, start: PassStart): Promise<Uint8Array | undefined> {
    const [last, former, { sinceMs }] = [this.#last, this.#inodes, this];
    // After the sender's clock was set back, changed files can have a ctime before `sinceMs`.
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
      else if (entry.startsWith("f ")) this.#changedFiles.add(entry.slice(2));
      else {
        const [, inode, ctime, mtime, path] = /^d (\S+) (\S+) (\S+) (.*)$/s.exec(entry) ?? [];
        if (path === undefined) throw new RuntimeError("failed", "the list of changed files is damaged");
        this.#inodes.set(path, inode);
        // A directory that was renamed and renamed back has its former inode, but a new ctime without a new mtime.
        const isRenamed = former.get(path) !== inode || (Number(ctime) * 1_000 > sinceMs && ctime !== mtime);
        if (!isRenamed && this.#steadyDirectories.has(parentOf(path))) this.#steadyDirectories.add(path);
      }
    }
  }

  /**
   * Makes the next rsync pass compare the content of all files in the copy `path` that may differ. Such files keep only one of
   * their names: rsync creates hard links, but never separates them, and would write one file's content into another.
   *
   * The sender's paths are only looked up, never opened, because they could lead through the symbolic links in the copy. Links in `path`
   * itself lead nowhere outside `root`.
   */
  async distrust(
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
    // rsync can fail if it must replace a directory by a hard link.
    if (this.#hasAllDirectories && goneDirectories.length > 0) {
      await runOn(goneDirectories, ["rm", "--recursive"], { path, root, signal });
    }
    if (!hasLinks) return;
    // find reads the link count when it visits a name, so the last name of each file stays.
    const linked = ["!", "-type", "d", "-links", "+1", "!", "-newermt", NEVER];
    await using unlink = new FileHelper("find", [path, ...linked, "-delete"], { writable: [root], signal });
    await unlink.end();
  }
}

/** Time at which the sender began a pass. */
export interface PassStart {
  /** Milliseconds since the epoch, by the sender's clock. */
  senderMs: number;
  /** Times of `performance.now()` before and after the sender read its clock. */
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

  /** Bytes that were read, but not returned yet. */
  get rest(): Uint8Array {
    return this.#buffer;
  }

  /** Returns the next entry; undefined at the end of the data. */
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
    const prefix = Buffer.from(`${path}/`);
    for await (const file of files) yield Buffer.concat([prefix, Buffer.from(`${file}\0`, "latin1")]);
  }());
  if (failure !== undefined) throw failure;
  await xargs.end();
}

/** Returns a path without its last component; empty for the root. */
export function parentOf(path: string): string {
  return path.slice(0, Math.max(0, path.lastIndexOf("/")));
}
