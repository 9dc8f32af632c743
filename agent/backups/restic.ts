import { AbortScope } from "../../runtime/abort_scope.ts";
import { RuntimeError } from "../../runtime/errors.ts";
import { type RunCommand, runCommand } from "../../runtime/network/command.ts";
import { reasonOf } from "../../runtime/reason.ts";
import { digHoles } from "../../runtime/volumes/dig_holes.ts";
import { RESTIC_TIMEOUT_MS } from "./limits.ts";
import { ResticGateway, type ResticGatewayOptions } from "./restic_gateway.ts";

/** Timeout of `restic version`, milliseconds. */
const VERSION_TIMEOUT_MS = 10_000;

/** Options of {@linkcode Restic.run}. */
export interface ResticRun extends ResticGatewayOptions {
  /** Name of the repository. Each repository has its own cache directory. */
  repository: string;
  password: string;
  /** Working directory of the process. */
  cwd?: string;
  signal?: AbortSignal;
}

/** Result of {@linkcode Restic.run}. */
export interface ResticResult {
  /** Whether restic could read all files. */
  isComplete: boolean;
  /** Ids of the snapshots that this run has written. */
  snapshots: readonly string[];
  /** Standard output of restic. */
  output: string;
}

/** Exit code of `restic backup` if some files could not be read. */
const EXIT_INCOMPLETE = 3;

/** Runs the backup program restic (Debian's package), which encrypts, deduplicates and compresses backups. */
export class Restic {
  readonly #cacheDir: string;
  readonly #run: RunCommand;
  #isInstalled = false;

  /** `cacheDir` is the directory of restic's cache, which can be deleted at any time. */
  constructor(cacheDir: string, run: RunCommand = runCommand) {
    this.#cacheDir = cacheDir;
    this.#run = run;
  }

  /** Throws `precondition` if restic is not installed on this node. */
  async require(): Promise<void> {
    if (this.#isInstalled) return;
    try {
      await this.#run({ program: "restic", args: ["version"], timeoutMs: VERSION_TIMEOUT_MS });
    } catch (cause) {
      if (!(cause instanceof RuntimeError && cause.code === "precondition")) throw cause;
      throw new RuntimeError("precondition", "Cannot back up volumes: restic is not installed on this node", {
        cause,
      });
    }
    this.#isInstalled = true;
  }

  /** Returns the size of a snapshot's files, bytes. */
  async sizeOf(snapshot: string, options: ResticRun): Promise<number> {
    const { output } = await this.run(["stats", "--no-lock", "--json", snapshot], options);
    return JSON.parse(output).total_size;
  }

  /** Restores a snapshot into `target`, which must be empty: restic does not separate the hard links of existing files. */
  async restore(snapshot: string, { target, ...options }: ResticRun & { target: string }): Promise<void> {
    // Without a lock, because a stale lock of a failed node would block the restore.
    await this.run(["restore", "--no-lock", "--target", target, snapshot], options);
    await digHoles(target, options.signal);
  }

  /** Runs a restic command on a repository. Throws `failed` with the error message of restic. */
  async run(args: readonly string[], options: ResticRun): Promise<ResticResult> {
    await using gateway = new ResticGateway(options);
    using scope = new AbortScope([options.signal, gateway.broken]);
    const { code, stdout: output, stderr } = await this.#run({
      program: "restic",
      args: ["--quiet", ...args],
      env: {
        RESTIC_REPOSITORY: gateway.url,
        RESTIC_PASSWORD: options.password,
        RESTIC_CACHE_DIR: `${this.#cacheDir}/${options.repository}`,
        // Leaves CPU time to the workloads.
        GOMAXPROCS: "2",
      },
      cwd: options.cwd,
      timeoutMs: RESTIC_TIMEOUT_MS,
      signal: scope.signal,
    }).catch((error) => {
      throw gateway.broken.aborted ? failure(args, reasonOf(gateway.broken.reason)) : error;
    });
    const isComplete = code === 0;
    if (!isComplete && (code !== EXIT_INCOMPLETE || args[0] !== "backup")) {
      throw failure(args, lastLine(stderr));
    }
    return { isComplete, snapshots: gateway.snapshots, output };
  }

  /** Removes the cached snapshots of a repository, so that restic reads them from the repository again. */
  async forgetSnapshots(repository: string): Promise<void> {
    const cache = `${this.#cacheDir}/${repository}`;
    const ignoreMissing = (error: unknown) => {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
      return [];
    };
    // There are several directories if the repository was created again, after the loss of its node.
    for (const { name, isDirectory } of await Array.fromAsync(Deno.readDir(cache)).catch(ignoreMissing)) {
      if (!isDirectory) continue;
      await Deno.remove(`${cache}/${name}/snapshots`, { recursive: true }).catch(ignoreMissing);
    }
  }

  /** Removes the caches of all repositories except those in `needed`. */
  async cleanCache(needed: ReadonlySet<string>): Promise<void> {
    try {
      for await (const { name } of Deno.readDir(this.#cacheDir)) {
        if (!needed.has(name)) await Deno.remove(`${this.#cacheDir}/${name}`, { recursive: true });
      }
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
  }
}

function failure([command]: readonly string[], reason: string): RuntimeError {
  return new RuntimeError("failed", `Cannot run "restic ${command}": ${reason}`);
}

function lastLine(text: string): string {
  return text.trim().split("\n").at(-1) || "it has ended without a message";
}
