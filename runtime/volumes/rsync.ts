import { AbortScope } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { syncFileSystem } from "../lib/files.ts";
import { ChangedFiles, listChanges } from "./changed_files.ts";
import { FileHelper } from "./file_helper.ts";

/** Options that sender and receiver must share. Each transferred file is verified by its digest. */
const COMMON = ["--checksum-choice=xxh128", "--numeric-ids", "--inplace"];
/**
 * Options of the sending rsync. They are exactly those that an rsync with the options {@linkcode RECEIVER} would pass to its sender
 * through a remote shell.
 */
const SENDER = ["--server", "--sender", "-lHogDtpXrSe.LsfxCIvu", ...COMMON];
/** With incremental recursion, rsync may never finish if a file with several names is deleted during the pass. */
const RECEIVER = [
  "--blocking-io",
  "-aHXS",
  // ACLs are copied as the attributes that they are. With `--acls`, the group of a new sticky directory can lose its permissions.
  "--filter=+x system.posix_acl_*",
  "--filter=-x system.*",
  "--no-inc-recursive",
  "--delete",
  "--modify-window=-1",
  ...COMMON,
];

/**
 * Command that the receiving rsync starts instead of a remote shell. It relays rsync's data through descriptors 3 and 4, the
 * standard input and output of the script {@linkcode RECEIVE}.
 */
const RELAY = "sh -c 'exec 5<&0; cat <&5 >&4 & exec cat <&3'";
const RECEIVE = 'exec 3<&0 4>&1 </dev/null >/dev/null; exec rsync "$@"';

/**
 * Exit codes of rsync if files changed during the transfer: some could not be read (23), or have vanished (24). If those had several
 * names, rsync copies all other files and then reports a protocol error (2).
 */
const CHANGED = [2, 23, 24];
/** Exit code of the receiving rsync if the sender's has ended early. That also happens, rarely, while files change. */
const BROKEN_OFF = 12;
/** Number of attempts of a pass that breaks off while the workload runs. */
const LIVE_ATTEMPTS = 3;
/** Timeout of `rsync --version`, milliseconds. */
const VERSION_MS = 60_000;

/** A run of rsync: while the workload runs, after it has stopped, or once more after that, without comparing any content. */
type Pass = "live" | "final" | "attributes";

/** Byte stream between the sender and the receiver of a pass. */
export interface PassStream {
  data(): AsyncIterable<Uint8Array>;
  send(data: AsyncIterable<Uint8Array>): Promise<void>;
}

/**
 * Asks the sender for a pass with the changes since `sinceMs`, which lasts until `signal` aborts. Yields once: the stream, and the
 * sender's time before it called {@linkcode sendFiles}, in milliseconds since the epoch. Ends when the sender has finished.
 */
export type OpenPass = (
  sinceMs: number,
  signal: AbortSignal,
) => AsyncIterable<{ stream: PassStream; startedAtMs: number }>;

/** Throws `precondition` if rsync is not installed. */
export async function requireRsync(): Promise<void> {
  await runCommand({ program: "rsync", args: ["--version"], timeoutMs: VERSION_MS });
}

/** Sends one pass to a {@linkcode FileReceiver} on another node: the list of changes since `sinceMs`, then the files. */
export async function sendFiles(
  path: string,
  peer: PassStream,
  { sinceMs, signal }: { sinceMs: number; signal: AbortSignal },
): Promise<void> {
  // Only the first write to a memory-mapped page updates the file's times. After the flush, the next write updates them again.
  await syncFileSystem(path, signal);
  await using process = new FileHelper("rsync", [...SENDER, ".", `${path}/`], { readable: [path], signal });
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
  readonly #changes = new ChangedFiles();
  /** Whether the changes of the current pass are marked in the copy. Only then can another pass continue after a failure. */
  #isMarked = false;

  constructor(path: string, open: OpenPass) {
    this.#path = path;
    this.#open = open;
  }

  /**
   * Runs one pass. Throws `exhausted` if the disk is full. With `isFinal`, also throws if files changed during the pass, and
   * returns only when the copy is on the disk. After a failure, a new receiver must continue.
   */
  async receive({ isFinal, signal }: { isFinal: boolean; signal: AbortSignal }): Promise<void> {
    if (!isFinal) {
      for (let left = LIVE_ATTEMPTS - 1;; left--) {
        if (await this.#attempt("live", { canRepeat: left > 0, signal })) return;
      }
    }
    await this.#attempt("final", { signal });
    // New directories and special files inherit their parent's default ACL, which rsync removes only when it finds them again.
    if (this.#changes.mayCreateNonRegular) await this.#attempt("attributes", { signal });
    await syncFileSystem(this.#path, signal);
  }

  /** Runs rsync once. Returns false if the pass has broken off and may be repeated. */
  async #attempt(
    pass: Pass,
    { canRepeat = false, signal }: { canRepeat?: boolean; signal: AbortSignal },
  ): Promise<boolean> {
    this.#isMarked = false;
    const args = ["-c", RECEIVE, "sh", ...RECEIVER, "--rsh", RELAY, "source:/", `${this.#path}/`];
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
    for await (const { stream, startedAtMs: senderMs } of this.#open(this.#changes.sinceMs, signal)) {
      stream.send(output).catch(() => {}); // the process reports it
      const data = stream.data()[Symbol.asyncIterator]();
      const rest = await this.#changes.read(data, { senderMs, askedMs, answeredMs: performance.now() });
      if (rest === undefined) continue; // the end of the call, or rsync, reports it
      if (pass !== "attributes") await this.#changes.distrust(this.#path, signal);
      this.#isMarked = true;
      yield rest;
      yield* { [Symbol.asyncIterator]: () => data };
    }
  }
}
