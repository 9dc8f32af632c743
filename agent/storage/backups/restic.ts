import { AbortScope } from "../../../runtime/lib/async.ts";
import { type CommandRequest, type RunCommand, runCommand } from "../../../runtime/lib/command.ts";
import { isDiskFull, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { ignoreMissing, removeAll } from "../../../runtime/lib/files.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { digHoles } from "../../../runtime/volumes/holes.ts";
import { type Access, type Command, sandboxed } from "../../../runtime/volumes/sandbox.ts";
import { RESTIC_IDLE_MS } from "./limits.ts";
import {
  type ByteRange,
  FILE_TYPES,
  type FileName,
  parseFileName,
  type RepositoryFiles,
  snapshotArgument,
  volumeOf,
} from "./repository.ts";
import { ResticProcesses } from "./restic_processes.ts";
import { STATUS_ENV, watchBackup, watchRestore } from "./restic_progress.ts";
import { requireRestic, type ResticFeatures } from "./restic_version.ts";
import { SessionKeys } from "./session_keys.ts";
import { restoredSize, sparseRestore } from "./sparse_files.ts";
import type { OnProgress } from "../../../runtime/lib/progress.ts";

/** Exit code of `restic backup` if some files could not be read. */
const EXIT_INCOMPLETE = 3;
const LIST_TYPE = "application/vnd.x.restic.rest.v2";
/** Codes of transient errors, after which restic may retry. */
const TRANSIENT: readonly RuntimeError["code"][] = ["unavailable", "timeout"];
/**
 * How long transient errors in accessing a backup repository may continue before they count as permanent, in
 * milliseconds.
 */
const OUTAGE_MS = 30_000;
const STATUS: Partial<Record<RuntimeError["code"], number>> = {
  "not-found": 404,
  invalid: 400,
  exhausted: 507,
};

/**
 * Environment variables for the Go runtime that limit restic's CPU and memory use, to leave resources for the
 * workloads.
 */
export const FRUGAL_ENV = { GOMAXPROCS: `${Math.min(2, navigator.hardwareConcurrency)}`, GOGC: "20" };
/**
 * `restic init` benchmarks several key derivations of 32 MiB each. This memory limit makes Go free each one
 * before the next. It is too low for large backups.
 */
const INIT_ENV = { GOMEMLIMIT: "40MiB" };
/** The failure reason to report if something other than the agent has killed restic. */
export const KILLED = "restic was killed, probably because this node's memory was full";

/** The node on which restic runs. */
export interface ResticNode {
  /** Shares the node's memory among its restic processes. Absent if restic does not run under an agent. */
  resticProcesses?: ResticProcesses;
}

export interface ResticRun extends ResticGatewayOptions, Pick<CommandRequest, "onStdout"> {
  /** Name of the repository. Each repository has its own cache directory. */
  repository: string;
  password: string;
  /** Receives the progress of `backup` and `restore`. If set, the command's output is not returned. */
  onProgress?: OnProgress;
  /** Working directory of the process. */
  cwd?: string;
  /** The only files that restic can reach, besides its cache. */
  access?: Access;
  /** Whether the caller has reserved the memory for the process. Otherwise the run first waits for free memory. */
  isReserved?: boolean;
  signal?: AbortSignal;
}

export interface ResticResult {
  /** Whether restic could read all files. */
  isComplete: boolean;
  /** Ids of the snapshots that this run of restic has written. */
  snapshots: readonly string[];
  /** Standard output of restic. */
  output: string;
}

/** The backup of a volume, on a node or offsite, from which single files can be read. */
export interface ReadableSnapshot {
  /** Id of restic's snapshot. */
  id: string;
  /** Name of the volume. */
  volume: string;
  /** Time of the backed-up data, in milliseconds since the epoch. */
  atMs: number;
  /** Name of the node that stores the backup. Absent for an offsite backup. */
  node?: string;
  /** Runs a read-only restic command on the backup's repository. Throws if the command fails. */
  read(args: readonly string[], options: Required<Pick<ResticRun, "onStdout" | "signal">>): Promise<unknown>;
}

/**
 * A failure of restic, with the code `failed`. If restic was stopped because of an error from the
 * repository's node, that error is the `cause`.
 */
export class ResticError extends RuntimeError {
  /** restic's standard error output. Empty if the error has a `cause`. */
  readonly stderr: string;

  constructor(
    [command]: readonly string[],
    { reason, stderr = "", cause }: { reason: string; stderr?: string; cause?: unknown },
  ) {
    super("failed", reason, { action: `run "${commandLine`restic ${command}`}"`, cause });
    this.stderr = stderr;
  }
}

/** Runs the backup program restic (Debian's package), which encrypts, deduplicates and compresses backups. */
export class Restic {
  readonly processes: ResticProcesses;
  readonly #cacheDir: string;
  readonly #run: RunCommand;
  readonly #sessionKeys = new SessionKeys();
  #features: ResticFeatures | undefined;

  /**
   * Creates a runner for restic commands. `cacheDir` is the directory of restic's cache, which can be deleted
   * at any time.
   */
  constructor(
    cacheDir: string,
    { run = runCommand, resticProcesses = new ResticProcesses() }: ResticNode & { run?: RunCommand } = {},
  ) {
    this.processes = resticProcesses;
    this.#cacheDir = cacheDir;
    this.#run = run;
  }

  /** Throws `precondition` if restic is not installed on this node, or is too old. */
  async require(): Promise<void> {
    this.#features ??= await requireRestic(this.#run);
  }

  /** Returns the disk space needed to restore a snapshot, in bytes. */
  sizeOf(snapshot: string, options: ResticRun): Promise<number> {
    return restoredSize(snapshot, (args, onStdout) => this.run(args, { ...options, onStdout }));
  }

  /**
   * Restores the directory `data` of a snapshot into `target`. The target must be empty, because restic does
   * not break up the hard links of existing files.
   */
  async restore(snapshot: string, { target, ...options }: ResticRun & { target: string }): Promise<void> {
    const data = await makeDataDirectory(target);
    const access = { writable: [data] };
    // Use `--no-lock`, because a stale lock from a failed node would block the restore.
    await this.run(["restore", "--no-lock", "--target", target, snapshotArgument(snapshot)], {
      ...options,
      access,
    });
    await digHoles(data, options.signal);
  }

  /** Runs a restic command on a repository. Throws {@linkcode ResticError} if it fails. */
  async run(args: readonly string[], options: ResticRun): Promise<ResticResult> {
    const { repository, files, password, isReserved, signal } = options;
    using _reservation = isReserved ? undefined : await this.processes.reserve({ signal });
    if (args[0] === "init") return await this.#spawn(args, options);
    const readMasterKey = async (): Promise<string> => {
      const stored = { repository, files, password, signal, reportedAs: args };
      return (await this.#spawn(["cat", "--no-lock", "masterkey"], stored)).output;
    };
    const session = await this.#sessionKeys.open({ files, password }, { readMasterKey, signal });
    return await this.#spawn(args, { ...options, ...session });
  }

  /** Runs one restic process. `reportedAs` is the command that an error names. */
  async #spawn(
    args: readonly string[],
    { reportedAs = args, ...options }: ResticRun & { reportedAs?: readonly string[] },
  ): Promise<ResticResult> {
    const { access, cwd } = options;
    const cache = this.#cacheOf(options.repository);
    const confine = (more: readonly string[]) =>
      confinedRestic({ program: "restic", args: ["--quiet", ...args, ...more] }, { ...access, cwd, cache });
    const confined = args[0] === "restore"
      ? await sparseRestore(confine, this.#features ??= await requireRestic(this.#run))
      : await confine([]);
    const watch = options.onProgress &&
      (args[0] === "backup" ? watchBackup : watchRestore)(options.onProgress);
    await using gateway = new ResticGateway(options);
    using scope = new AbortScope([options.signal, gateway.broken]);
    const { code, stdout: output, stderr, signal: endedBy } = await this.#run({
      ...this.processes.withOomKillPriority(confined),
      onStdout: options.onStdout,
      env: {
        RESTIC_REPOSITORY: gateway.url,
        RESTIC_PASSWORD: options.password,
        RESTIC_CACHE_DIR: cache,
        ...FRUGAL_ENV,
        ...args[0] === "init" && INIT_ENV,
        ...watch && STATUS_ENV,
      },
      ...watch,
      cwd,
      timeoutMs: Infinity,
      idleMs: RESTIC_IDLE_MS,
      keepsLastErrors: true,
      signal: scope.signal,
    }).catch((error) => {
      const cause = gateway.broken.reason;
      throw gateway.broken.aborted ? new ResticError(reportedAs, { reason: reasonOf(cause), cause }) : error;
    });
    const isComplete = code === 0;
    if (!isComplete && (code !== EXIT_INCOMPLETE || args[0] !== "backup")) {
      const text = plainErrors(stderr);
      throw new ResticError(reportedAs, {
        reason: endedBy === "SIGKILL" ? KILLED : lastLine(text),
        stderr: text,
      });
    }
    return { isComplete, snapshots: gateway.snapshots, output };
  }

  /** Removes the cached snapshots of a repository, so that restic reads them from the repository again. */
  async forgetSnapshots(repository: string): Promise<void> {
    const cache = this.#cacheOf(repository);
    // There are several cache directories if the repository was recreated after the loss of its node.
    for (const { name, isDirectory } of await entriesOf(cache)) {
      if (isDirectory) await removeAll(`${cache}/${name}/snapshots`);
    }
  }

  /** Removes the cache of a repository. */
  async forgetAll(repository: string): Promise<void> {
    await removeAll(this.#cacheOf(repository));
  }

  /** Removes the caches of all repositories except those in `needed`. */
  async cleanCache(needed: ReadonlySet<string>): Promise<void> {
    for (const { name } of await entriesOf(this.#cacheDir)) {
      if (!needed.has(name)) await removeAll(`${this.#cacheDir}/${name}`);
    }
  }

  /** Returns the directory of a repository's cache. Throws `invalid` for a malformed name, which may come from another node's record. */
  #cacheOf(repository: string): string {
    volumeOf(repository);
    return `${this.#cacheDir}/${repository}`;
  }
}

/**
 * Returns a command that runs restic in a sandbox, with access only to its cache and the given readable and
 * writable paths.
 */
export async function confinedRestic(
  command: Command,
  { cache, readable, writable = [], cwd }: Access & { cache: string },
): Promise<Command> {
  // If the disk is too full to create the cache directory, restic uses a cache in the sandbox's memory.
  const caches = await Deno.mkdir(cache, { recursive: true, mode: 0o700 }).then(() => [cache], (error) => {
    if (!isDiskFull(error)) throw error;
    return [];
  });
  return sandboxed(command, { readable, writable: [...writable, ...caches], cwd, isOnNetwork: true });
}

/**
 * Creates the `data` directory for a volume that is restored into `dir`, and returns its path. restic may
 * write only there, so that a snapshot cannot replace the directory with a symbolic link, or change the
 * volume's metadata files.
 */
export async function makeDataDirectory(dir: string): Promise<string> {
  await Deno.mkdir(`${dir}/data`, { recursive: true, mode: 0o700 });
  return `${dir}/data`;
}

interface ResticGatewayOptions {
  files: RepositoryFiles;
  /** Called when restic requests a snapshot. The response is delayed until the returned promise resolves. */
  onSnapshotRead?: (name: string) => Promise<void>;
  /** Called when restic lists the index files, which it does once it has opened and locked the repository. */
  onIndexListed?: () => void;
}

/**
 * Serves one repository to one restic process over HTTP on loopback, with restic's REST protocol. The path in the URL is secret,
 * because other users of the host can connect to loopback too.
 */
class ResticGateway implements AsyncDisposable {
  /** Value of restic's option `--repo`. */
  readonly url: string;
  /** Ids of the snapshots that restic has written, in this order. */
  readonly snapshots: string[] = [];
  readonly #options: ResticGatewayOptions;
  readonly #path = `/${crypto.randomUUID()}/`;
  readonly #finished: Promise<void>;
  readonly #closing = new AbortController();
  readonly #broken = new AbortController();
  /** Monotonic time of the first error since the last successful request, in milliseconds; undefined if there was none. */
  #failingSinceMs: number | undefined;

  constructor(options: ResticGatewayOptions) {
    this.#options = options;
    const server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, signal: this.#closing.signal, onListen: () => {} },
      (request) => this.#respond(request),
    );
    this.url = `rest:http://127.0.0.1:${server.addr.port}${this.#path}`;
    // The server fails if it cannot accept a connection, for example without free file descriptors.
    this.#finished = server.finished.catch((error) => this.#broken.abort(error));
  }

  /**
   * Signal to stop the restic process, which would otherwise retry for 15 minutes. Aborts after a server failure, after a permanent
   * error of the repository, or after transient errors for {@linkcode OUTAGE_MS}.
   */
  get broken(): AbortSignal {
    return this.#broken.signal;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#finished;
  }

  async #respond(request: Request): Promise<Response> {
    const { pathname, searchParams } = new URL(request.url);
    if (!pathname.startsWith(this.#path)) return new Response(null, { status: 404 });
    const path = pathname.slice(this.#path.length);
    try {
      // Creating a repository requires no action: its directories are created with the first files.
      if (path === "" && searchParams.has("create")) return new Response();
      const type = FILE_TYPES.find((each) => path === `${each}/`);
      if (type !== undefined) return await this.#list(type, request.signal);
      const [kind, name = ""] = path.split("/");
      const response = await this.#file(request, parseFileName({ type: kind, name }));
      this.#failingSinceMs = undefined;
      return response;
    } catch (error) {
      const code = error instanceof RuntimeError ? error.code : "failed";
      const isLost = request.method === "GET" && /^(data|index|snapshots)\//.test(path);
      if (code !== "not-found" || isLost) this.#failed(code, error);
      return new Response(reasonOf(error), { status: STATUS[code] ?? 500 });
    }
  }

  #failed(code: RuntimeError["code"], error: unknown): void {
    const nowMs = performance.now();
    this.#failingSinceMs ??= nowMs;
    if (TRANSIENT.includes(code) && nowMs - this.#failingSinceMs < OUTAGE_MS) return;
    this.#broken.abort(error);
  }

  async #list(type: FileName["type"], signal: AbortSignal): Promise<Response> {
    if (type === "index") this.#options.onIndexListed?.();
    const files = await Array.fromAsync(
      this.#options.files.list(type, signal),
      ({ name, size }) => ({ name, size }),
    );
    return new Response(JSON.stringify(files), { headers: { "content-type": LIST_TYPE } });
  }

  /**
   * Reads a byte range of a repository file for restic. Stops restic if the file ends too early, because
   * restic would take the short response for a network error, and retry.
   */
  async *#read(file: FileName, range: ByteRange, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    let missing = range.length ?? 0;
    for await (const chunk of this.#options.files.read(file, range, signal)) {
      missing -= chunk.length;
      yield chunk;
    }
    if (missing <= 0) return;
    this.#broken.abort(
      new RuntimeError("failed", `the repository's file "${file.type}/${file.name}" is truncated`),
    );
  }

  async #file(request: Request, file: FileName): Promise<Response> {
    const { files, onSnapshotRead } = this.#options;
    const { signal } = request;
    switch (request.method) {
      case "HEAD": {
        for await (const each of files.list(file.type, signal)) {
          if (each.name !== file.name) continue;
          return new Response(null, { headers: { "content-length": String(each.size) } });
        }
        return new Response(null, { status: 404 });
      }
      case "GET": {
        if (file.type === "snapshots") await onSnapshotRead?.(file.name);
        const [, from, to] = /^bytes=([0-9]+)-([0-9]*)$/.exec(request.headers.get("range") ?? "") ?? [];
        const offset = Number(from ?? 0);
        const range = { offset, ...(to && { length: Number(to) - offset + 1 }) };
        const chunks = this.#read(file, range, signal);
        // Reads the first chunk before responding, because the status is 404 if the file is missing.
        const first = await chunks.next();
        const body = first.done ? null : ReadableStream.from(startingWith(first.value, chunks));
        // Send Content-Length with a partial response. restic 0.18 rejects the response without it, although
        // 0.14 does not.
        // See tools/upstream-bugs/restic-restore-refuses-chunked-ranges.sh.
        const headers = to ? { "content-length": String(range.length) } : undefined;
        return new Response(body, { status: from === undefined ? 200 : 206, headers });
      }
      case "POST": {
        const size = Number(request.headers.get("content-length") ?? NaN);
        if (!Number.isSafeInteger(size)) return new Response(null, { status: 411 });
        await files.write({ ...file, size }, request.body ?? ReadableStream.from([]), signal);
        if (file.type === "snapshots") this.snapshots.push(file.name);
        return new Response();
      }
      case "DELETE":
        await files.remove(file, signal);
        return new Response();
      default:
        return new Response(null, { status: 405 });
    }
  }
}

async function* startingWith<T>(first: T, rest: AsyncIterator<T>): AsyncGenerator<T> {
  try {
    yield first;
    for (let next = await rest.next(); !next.done; next = await rest.next()) yield next.value;
  } finally {
    await rest.return?.();
  }
}

async function entriesOf(dir: string): Promise<Deno.DirEntry[]> {
  return await Array.fromAsync(Deno.readDir(dir)).catch(ignoreMissing) ?? [];
}

/**
 * Returns restic's error output as plain text. With `--json`, restic 0.18 and later print their final error as
 * a JSON object on one line.
 */
export function plainErrors(stderr: string): string {
  return stderr.replace(/^\{"message_type":"exit_error",.*\}$/gm, (line) => {
    try {
      return String(JSON.parse(line).message);
    } catch {
      return line; // another program, such as ssh, has written into the line
    }
  });
}

function lastLine(text: string): string {
  return text.trim().split("\n").at(-1) || "restic exited without a message";
}
