import { isProcessOf } from "../../kernel/processes.ts";
import { AbortScope, untilAborted } from "../../lib/async.ts";
import { inLargeChunks } from "../../lib/chunks.ts";
import { helperEnvironment, killChild } from "../../lib/command.ts";
import { cannot, RuntimeError } from "../../lib/errors.ts";
import { syncFileSystem } from "../../lib/files.ts";
import { memoryCgroupOf, requireSpace } from "./container_memory.ts";
import { checkTar, type ContainerRoot, MAX_ERROR_BYTES } from "./container_root.ts";
import { type ForeignFile, openRoot, PathError } from "../../trees/foreign_trees.ts";
import { holdPath } from "../../trees/held_paths.ts";
import { WITHOUT_GROUPS, WITHOUT_SETUID } from "../../volumes/set_id_guard.ts";
import { FSYNC_SCRIPT } from "../../trees/perl_calls.ts";

const TAR = "/bin/tar";
const [ENOENT, EXDEV] = [2, 18];
/**
 * Shell code that is prepended to scripts that run in the file access sandbox. It redefines `sync FILE` and
 * `mv -fT FROM TO` as plain system calls made through Perl. The `mv` of the Rust coreutils (uutils) would
 * fail here, because the sandbox's working directory is outside its root directory. The Perl code is piped
 * in, because `perl -e` needs /dev/null, which the sandbox lacks.
 */
const PRELUDE = String.raw`PATH=/bin
sync() { printf %s '${FSYNC_SCRIPT}' | perl - "$1"; }
mv() { printf %s 'rename($ARGV[0], $ARGV[1]) or die "$!\n"' | perl - "$2" "$3"; }`;

/**
 * Opens the root directory of a container that runs on the host's kernel. `pid` is the container's init
 * process. Prevents path traversal even if the container changes its files concurrently: the kernel resolves
 * each path within that root, and a sandboxed `tar` works in the resulting directory. Throws `precondition`.
 */
export async function openHostRoot(
  id: string,
  pid: number,
): Promise<ContainerRoot> {
  await requireTar();
  try {
    using stack = new DisposableStack();
    const root = stack.use(openRoot(`/proc/${pid}/root`));
    const users = stack.use(openRoot(`/proc/${pid}/ns/user`));
    const mounts = stack.adopt(openRoot(`/proc/${pid}/ns/mnt`), (file) => file.disposeInBackground());
    const isOwn = await Deno.readLink(users.path) === await Deno.readLink("/proc/self/ns/user");
    const cgroup = await memoryCgroupOf(pid);
    // Verify that the pid still belongs to the container only now, after its files in /proc have been opened.
    // The process may have exited in the meantime, and another process may have got its pid.
    if (await isProcessOf(id, pid)) {
      const namespaces = { user: isOwn ? undefined : users.path, mount: mounts.path };
      return hostRoot(root, { namespaces, cgroup, opened: stack.move() });
    }
  } catch {
    // The process no longer exists.
  }
  throw cannot(`copy files of container "${id}"`, "precondition", "it has exited");
}

/**
 * Returns a container root whose paths are resolved within `top`. Disposing the root disposes `opened`. Programs
 * that write files run in `cgroup`.
 */
export function hostRoot(
  top: ForeignFile,
  { namespaces, cgroup, opened }: { namespaces?: Namespaces; cgroup?: string; opened: Disposable },
): ContainerRoot {
  return {
    async stat(path) {
      using file = await holdPath(path, { top });
      return { isDirectory: file.isDirectory, isFile: file.isFile };
    },
    async *pack(path, { args, name, isExact, signal }) {
      using directory = await holdPath(`${path}/.`, { top, entry: name, signal });
      if (directory.entryErrno === ENOENT) throw new PathError(name, ENOENT);
      await using tar = new ConfinedProgram([TAR, ...args], {
        namespaces,
        directory: directory.path,
        signal,
      });
      yield* tar.output;
      checkTar(TAR, await tar.ended(), { isExact });
    },
    async unpack(path, { args, archive, umask, dropsSetId, signal }) {
      using directory = await holdPath(`${path}/.`, { top, signal });
      await using tar = new ConfinedProgram([TAR, ...args], {
        namespaces,
        directory: directory.path,
        cgroup,
        umask,
        dropsSetId,
        signal,
      });
      await untilAborted(tar.feed(archive), signal);
      checkTar(TAR, await tar.ended());
      // Sync the whole file system instead of each extracted file. Opening the files by path would be unsafe,
      // because the container can change the tree concurrently.
      await syncFileSystem(directory.path, signal);
    },
    async run(path, { script, args, replaces, input, sizeBytes, signal }) {
      using directory = await holdPath(`${path}/.`, { top, entry: replaces, signal });
      // The kernel would refuse to replace a mount point too, but only after the whole upload. The script reports
      // any other problem with the entry.
      if (directory.entryErrno === EXDEV) throw new RuntimeError("precondition", "it is a mount point");
      if (cgroup !== undefined) await requireSpace(directory.path, { cgroup, sizeBytes });
      const command = ["/bin/sh", "-c", `${PRELUDE}\n${script}`, "sh", ...args];
      await using shell = new ConfinedProgram(command, {
        namespaces,
        cgroup,
        directory: directory.path,
        signal,
      });
      // Ignore write errors. A script may exit without reading its input, and any other failure also makes
      // the script exit.
      shell.feed(input).catch(() => {});
      return await shell.ended();
    },
    [Symbol.dispose]: () => opened[Symbol.dispose](),
  };
}

/**
 * Shell script that runs a command in a directory of a container, without access to the host's files except /usr. The command's
 * root directory is a read-only mount of the host's /usr, so absolute symbolic links in the container resolve below it. `..` cannot
 * leave the container's root. Requires a new mount namespace. $0 is the umask.
 */
const CONFINE =
  /* sh */ 'mount --bind /usr /usr && mount -o remount,bind,ro /usr && umask "$0" && exec nsenter --root=/usr "$@"';
/**
 * Shell script that runs a command in the cgroup $0. If the cgroup runs out of memory, the kernel kills this
 * command first.
 */
const CHARGE = /* sh */ 'echo 1000 >/proc/self/oom_score_adj && echo $$ >"$0/cgroup.procs" && exec "$@"';
/**
 * Capability bounding set of `tar`. With these capabilities, `tar` can access all files of the container, but cannot create devices
 * or exceed a quota.
 */
const CAPABILITIES = "-all,+chown,+dac_override,+fowner,+fsetid";

/** Paths of the namespaces of a container that a program enters. */
interface Namespaces {
  user?: string;
  /**
   * The container's mount namespace. A program must enter it before replacing files: the kernel refuses to
   * replace a mount point only if the mount is in the caller's own namespace. From outside, the replacement
   * would succeed and remove the container's mount.
   */
  mount?: string;
}

/**
 * The working directory, namespaces and other process settings with which a {@linkcode ConfinedProgram} runs.
 */
interface Place {
  /** Working directory of the program. */
  directory: string;
  namespaces?: Namespaces;
  /** Directory of the cgroup that is charged for the program's memory. Defaults to the agent's cgroup. */
  cgroup?: string;
  /** The umask, in octal; 022 by default. */
  umask?: string;
  /**
   * Whether the program is prevented from setting setuid and setgid bits; see {@linkcode WITHOUT_SETUID} and
   * {@linkcode WITHOUT_GROUPS}.
   */
  dropsSetId?: boolean;
  signal?: AbortSignal;
}

/**
 * A host program in a sandbox. It can access only the files of one container, with at most the privileges of
 * the container's root.
 */
class ConfinedProgram implements AsyncDisposable {
  readonly #child: Deno.ChildProcess;
  readonly #scope: AbortScope;
  readonly #errors: Promise<string>;

  constructor(
    command: readonly string[],
    { directory, namespaces, cgroup, umask = "022", dropsSetId, signal }: Place,
  ) {
    this.#scope = new AbortScope([signal]);
    // nsenter of util-linux 2.41 requires at least one namespace, so default to the current mount namespace.
    const { user, mount = "/proc/self/ns/mnt" } = namespaces ?? {};
    this.#child = new Deno.Command("unshare", {
      args: [
        ...["--mount", "--", ...cgroup === undefined ? [] : ["sh", "-c", CHARGE, cgroup]],
        ...dropsSetId ? WITHOUT_SETUID : [],
        ...["sh", "-c", CONFINE, umask],
        ...user === undefined ? [] : [`--user=${user}`],
        ...[`--mount=${mount}`, `--wd=${directory}`, "--"],
        ...[
          "/bin/setpriv",
          "--no-new-privs",
          `--bounding-set=${CAPABILITIES}${dropsSetId ? ",-fsetid" : ""}`,
        ],
        ...dropsSetId ? WITHOUT_GROUPS : [],
        ...command,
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
    return inLargeChunks(this.#child.stdout, { fills: true });
  }

  /** Writes the standard input, with backpressure. */
  async feed(input: AsyncIterable<Uint8Array>): Promise<void> {
    const writer = this.#child.stdin.getWriter();
    try {
      for await (const data of input) await writer.write(data);
      await writer.close();
    } catch (error) {
      await writer.abort().catch(() => {}); // the pipe may be closed
      // A broken pipe means that the program exited without reading all of its input. `ended` returns the
      // reason.
      if (!(error instanceof Deno.errors.BrokenPipe)) throw error;
    }
  }

  /**
   * Waits until the program has exited, and returns its exit code and error output. Throws if it was
   * canceled.
   */
  async ended(): Promise<{ code: number; errors: string }> {
    const [{ code }, errors] = await Promise.all([this.#child.status, this.#errors]);
    this.#scope.signal.throwIfAborted();
    return { code, errors };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#kill();
    this.#scope[Symbol.dispose]();
    await Promise.all([
      this.#child.status,
      this.#errors,
      this.#child.stdout.locked ? undefined : this.#child.stdout.cancel(),
      this.#child.stdin.locked ? undefined : this.#child.stdin.abort().catch(() => {}), // rejects if the process has already exited
    ]);
  }

  readonly #kill = () => killChild(this.#child);
}

/**
 * Throws `precondition` if this machine lacks `tar`, `setpriv` or `perl`, which {@linkcode ConfinedProgram}
 * needs to copy files.
 */
export async function requireTar(): Promise<void> {
  for (const name of ["tar", "setpriv", "perl"]) {
    await Deno.stat(`/usr/bin/${name}`).catch((error) => {
      throw cannot("copy files", "precondition", `the node has no /usr/bin/${name}`, { cause: error });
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
