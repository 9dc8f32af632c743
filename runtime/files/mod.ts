/**
 * Files in containers: copies from and to running containers ({@linkcode ContainerFiles}),
 * and files that exist only in memory, such as secrets (`ram_files.ts`).
 * `file_references.ts` opens paths safely although a container can change them.
 */

import { type EngineContext, findContainer, findTask, isAlive } from "../container/context.ts";
import { isProcessOf } from "../container/processes.ts";
import { decodeJson, decodeRecord } from "../container/record.ts";
import { originalSpec } from "../container/task_namespace.ts";
import { AbortScope } from "../lib/async.ts";
import { helperEnvironment, killChild } from "../lib/command.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { syncFileSystem } from "../lib/files.ts";
import type { FileAccess } from "./file_access.ts";
import { type FileReference, FileReferences, PathError } from "./file_references.ts";

/** Maximum length of a path, as in the kernel. */
const MAX_PATH_LENGTH = 4095;
/** Options of tar that exclude the kernel's file systems from an archive of a container's root directory. */
const KERNEL_FILES = ["proc", "sys", "dev"].map((name) => `--exclude=./${name}/*`);

/** The root directory of a running container. */
interface Root extends FileReference {
  place: Omit<TarPlace, "directory">;
  /** Whether the container can write to a directory of the node. */
  writesToNode: boolean;
}

/**
 * Copies files from and to running containers. Prevents path traversal even if a container changes its files meanwhile: the
 * kernel resolves each path within the container's root, and a sandboxed `tar` works in the resulting directory.
 */
export class ContainerFiles implements FileAccess, Disposable {
  readonly #context: Pick<EngineContext, "client" | "folders">;
  readonly #references = new FileReferences();

  constructor(context: Pick<EngineContext, "client" | "folders">) {
    this.#context = context;
  }

  async typeOf(id: string, path: string): Promise<"directory" | "file" | undefined> {
    using root = await this.#enter(id, path);
    try {
      using file = this.#references.open(root, path);
      const { isDirectory, isFile } = await Deno.stat(file.path);
      // A copied file would replace a device such as /dev/null.
      if (!isDirectory && !isFile) throw new RuntimeError("precondition", "it is no regular file");
      return isDirectory ? "directory" : "file";
    } catch (error) {
      if (error instanceof PathError && error.code === "not-found") return undefined;
      throw failure("write to", id, { path, error });
    }
  }

  async *read(
    id: string,
    path: string,
    { signal }: { signal?: AbortSignal } = {},
  ): AsyncGenerator<Uint8Array<ArrayBuffer>> {
    using root = await this.#enter(id, path);
    const { parent, name } = splitPath(path);
    // A slash at the end of a path follows a symbolic link to a directory.
    const isFollowed = name !== "." && path.endsWith("/");
    try {
      using directory = this.#references.open(root, `${isFollowed ? path : parent}/.`);
      if (name !== "." && !isFollowed) await requireFile(directory, name);
      const selected = isFollowed
        ? [`--transform=s,^\\.,${name.replace(/[\\&,]/g, "\\$&")},S`, "--add-file=."]
        : [`--add-file=${name}`];
      const excluded = parent === "/" && name === "." ? ["--anchored", ...KERNEL_FILES] : [];
      const args = ["--create", "--file=-", "--sparse", "--numeric-owner", ...excluded, ...selected];
      await using tar = new ConfinedTar(args, { ...root.place, directory: directory.path, signal });
      yield* tar.output;
      const reason = await tar.finish();
      if (reason !== undefined) throw new Error(reason);
    } catch (error) {
      throw failure("read", id, { path, error, signal });
    }
  }

  async write(
    id: string,
    path: string,
    { archive, signal }: { archive: AsyncIterable<Uint8Array>; signal?: AbortSignal },
  ): Promise<void> {
    using root = await this.#enter(id, path);
    try {
      using directory = this.#references.open(root, `${path}/.`);
      const args = ["--extract", "--file=-", "--numeric-owner", "--same-owner"];
      // The first option omits the setuid, setgid and sticky bits, and with the umask 0 no others.
      args.push(root.writesToNode ? "--no-same-permissions" : "--same-permissions");
      // Existing directories keep their owner and mode, and links to directories are followed within the container.
      args.push("--no-overwrite-dir", "--keep-directory-symlink");
      const umask = root.writesToNode ? "0" : undefined;
      await using tar = new ConfinedTar(args, { ...root.place, directory: directory.path, umask, signal });
      await tar.feed(archive);
      const reason = await tar.finish();
      if (reason !== undefined) throw new Error(reason);
      // Not file by file, because the container can change the tree meanwhile.
      await syncFileSystem(directory.path, signal);
    } catch (error) {
      throw failure("write to", id, { path, error, signal });
    }
  }

  [Symbol.dispose](): void {
    this.#references[Symbol.dispose]();
  }

  /** Checks a path and the state of the container, and opens the container's root directory. Throws RuntimeError. */
  async #enter(id: string, path: string): Promise<Root> {
    if (!path.startsWith("/") || path.length > MAX_PATH_LENGTH || path.includes("\0")) {
      throw new RuntimeError("invalid", `Cannot use "${path.slice(0, 256)}": it is no absolute path`);
    }
    await requireTar();
    const container = await findContainer(this.#context, id);
    const record = container && decodeRecord(container);
    if (record?.phase !== "ready") {
      throw new RuntimeError("not-found", `Cannot copy files of container "${id}": not found`);
    }
    if (record.options.runtime.name !== "runc") {
      const reason =
        `its runtime "${record.options.runtime.name}" gives no access to them; use exec with tar`;
      throw new RuntimeError("precondition", `Cannot copy files of container "${id}": ${reason}`);
    }
    const task = await findTask(this.#context, id);
    if (task === undefined || !isAlive(task)) {
      throw new RuntimeError("precondition", `Cannot copy files of container "${id}": it is not running`);
    }
    const folders = this.#context.folders.of(
      originalSpec(decodeJson(container!.spec!) as Record<string, unknown>),
    );
    const writesToNode = folders.some(({ options }) => !options.includes("ro"));
    return { ...await this.#openRoot(id, task.pid), writesToNode };
  }

  async #openRoot(id: string, pid: number): Promise<Omit<Root, "writesToNode">> {
    try {
      using stack = new DisposableStack();
      const root = stack.use(this.#references.openPath(`/proc/${pid}/root`));
      const users = stack.use(this.#references.openPath(`/proc/${pid}/ns/user`));
      const isOwn = await Deno.readLink(users.path) === await Deno.readLink("/proc/self/ns/user");
      // Checked after opening, because the process may have ended and its pid may have been reused.
      if (await isProcessOf(id, pid)) {
        const opened = stack.move();
        return {
          ...root,
          place: isOwn ? {} : { userNamespace: users.path },
          [Symbol.dispose]: () => opened.dispose(),
        };
      }
    } catch {
      // There is no such process any more.
    }
    throw new RuntimeError("precondition", `Cannot copy files of container "${id}": it has ended`);
  }
}

/**
 * Splits a path into its parent directory and its last component, `name`. For the root and for a path that ends with "." or "..",
 * `name` is "." and `parent` is the directory itself.
 */
function splitPath(path: string): { parent: string; name: string } {
  const parts = path.split("/").filter((part) => part !== "");
  const name = parts.at(-1);
  if (name === undefined || name === "." || name === "..") {
    return { parent: `/${(name === "." ? parts.slice(0, -1) : parts).join("/")}`, name: "." };
  }
  return { parent: `/${parts.slice(0, -1).join("/")}`, name };
}

async function requireFile(directory: FileReference, name: string): Promise<void> {
  await Deno.lstat(`${directory.path}/${name}`).catch((error) => {
    if (error instanceof Deno.errors.NotFound) throw new PathError(name, 2);
    throw error;
  });
}

/** Converts an error to a RuntimeError whose message names the path and the workload. */
function failure(
  verb: string,
  id: string,
  { path, error, signal }: { path: string; error: unknown; signal?: AbortSignal },
): RuntimeError {
  const what = `Cannot ${verb} "${path}" of workload "${id}"`;
  if (signal?.aborted) return new RuntimeError("canceled", `${what}: canceled`, { cause: error });
  const code = error instanceof RuntimeError ? error.code : "failed";
  const text = reasonOf(error);
  const reason = error instanceof PathError ? text.slice(text.lastIndexOf('": ') + 3) : text;
  return new RuntimeError(code, `${what}: ${reason}`, { cause: error });
}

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
class ConfinedTar implements AsyncDisposable {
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

  readonly #kill = () => killChild(this.#child);
}

/** Throws `precondition` if this machine lacks a program that {@linkcode ConfinedTar} needs. */
async function requireTar(): Promise<void> {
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
