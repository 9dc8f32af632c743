import { AbortScope } from "../lib/async.ts";
import { helperEnvironment } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";

/**
 * Shell script that runs a command in a directory of a container, without access to the host's files except /usr. The command's
 * root directory is a read-only mount of the host's /usr, so absolute symbolic links in the container resolve below it. `..` cannot
 * leave the container's root. Requires a new mount namespace. $0 is the umask.
 */
const CONFINE =
  'mount --bind /usr /usr && mount -o remount,bind,ro /usr && umask "$0" && exec nsenter --root=/usr "$@"';
/**
 * Capability bounding set of `tar`. With these capabilities, `tar` can access all files of the container, but cannot create devices
 * or exceed a quota.
 */
const CAPABILITIES = "-all,+chown,+dac_override,+fowner,+fsetid";
/** Maximum length of the stored error output of tar, bytes. */
const MAX_ERROR_BYTES = 4096;

/** Execution environment of {@linkcode ConfinedTar}. */
export interface TarPlace {
  /** Working directory. */
  directory: string;
  /** Path of the user namespace in which tar runs. By default, it runs in the namespace of this process. */
  userNamespace?: string;
  /** The umask of tar, in octal; 022 by default. */
  umask?: string;
  signal?: AbortSignal;
}

/** GNU tar in a sandbox: it can access only the files of one container, with at most the privileges of the container's root. */
export class ConfinedTar implements AsyncDisposable {
  readonly #child: Deno.ChildProcess;
  readonly #scope: AbortScope;
  readonly #errors: Promise<string>;

  constructor(args: readonly string[], { directory, userNamespace, umask = "022", signal }: TarPlace) {
    this.#scope = new AbortScope([signal]);
    this.#child = new Deno.Command("unshare", {
      args: [
        ...["--mount", "--", "sh", "-c", CONFINE, umask],
        ...[...userNamespace === undefined ? [] : [`--user=${userNamespace}`], `--wd=${directory}`, "--"],
        ...["/bin/setpriv", "--no-new-privs", `--bounding-set=${CAPABILITIES}`, "/bin/tar", ...args],
      ],
      env: { ...helperEnvironment(), LC_ALL: "C" },
      clearEnv: true,
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    this.#errors = firstBytes(this.#child.stderr);
    this.#scope.signal.addEventListener("abort", this.#kill, { once: true });
    if (this.#scope.signal.aborted) this.#kill();
  }

  get output(): ReadableStream<Uint8Array<ArrayBuffer>> {
    return this.#child.stdout;
  }

  /** Writes an archive to tar's standard input, with backpressure. */
  async feed(archive: AsyncIterable<Uint8Array>): Promise<void> {
    const writer = this.#child.stdin.getWriter();
    try {
      for await (const data of archive) await writer.write(data);
      await writer.close();
    } catch (error) {
      await writer.abort().catch(() => {}); // the pipe may be closed
      // tar has ended without reading all of its input; `finish` returns the reason.
      if (!(error instanceof Deno.errors.BrokenPipe)) throw error;
    }
  }

  /** Waits until tar has ended. Returns an error message if it failed, otherwise undefined. */
  async finish(): Promise<string | undefined> {
    const [{ code }, errors] = await Promise.all([this.#child.status, this.#errors]);
    this.#scope.signal.throwIfAborted();
    const lines = errors.split("\n").filter((line) => line !== "");
    // tar exits with 1 if files changed while it read them. The message prefix distinguishes this from a failure of another program
    // in the command.
    const isDone = code === 0 || (code === 1 && lines.every((line) => line.startsWith("/bin/tar: ")));
    if (isDone) return undefined;
    return lines[0]?.replace(/^\/bin\/tar: /, "") ?? `tar ended with ${code}`;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#kill();
    this.#scope[Symbol.dispose]();
    await Promise.all([
      this.#child.status,
      this.#errors,
      this.#child.stdout.locked ? undefined : this.#child.stdout.cancel(),
      this.#child.stdin.locked ? undefined : this.#child.stdin.abort().catch(() => {}), // the process has ended
    ]);
  }

  readonly #kill = () => {
    try {
      this.#child.kill("SIGKILL");
    } catch (error) {
      // The process has ended.
      if (!(error instanceof TypeError) && !(error instanceof Deno.errors.NotFound)) throw error;
    }
  };
}

/** Throws `precondition` if this machine lacks a program that {@linkcode ConfinedTar} needs. */
export async function requireTar(): Promise<void> {
  for (const name of ["tar", "setpriv"]) {
    await Deno.stat(`/usr/bin/${name}`).catch((error) => {
      throw new RuntimeError("precondition", `Cannot copy files: the node has no /usr/bin/${name}`, {
        cause: error,
      });
    });
  }
}

async function firstBytes(stream: ReadableStream<Uint8Array>): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  for await (const chunk of stream) {
    if (text.length < MAX_ERROR_BYTES) text += decoder.decode(chunk, { stream: true });
  }
  return text.slice(0, MAX_ERROR_BYTES);
}
