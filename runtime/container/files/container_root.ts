import { RuntimeError } from "../../lib/errors.ts";

/**
 * Access to the files of containers. The files of a stopped container can only be read. Paths are absolute
 * paths in the container. A container cannot cause path traversal to files of the host, not even by changing
 * symbolic links concurrently.
 */
export interface FileAccess {
  /**
   * Returns whether the destination of a copy is a directory or a file, following symbolic links. Returns
   * undefined if the path does not exist. Throws `precondition` for a special file such as a device.
   */
  typeOf(id: string, path: string): Promise<"directory" | "file" | undefined>;
  /**
   * Yields a tar archive of a file or directory. The entry names begin with the last component of the path,
   * or with "." if the path is "/" or ends with "/.". Symbolic links are archived as links, unless the path
   * ends with "/".
   */
  read(id: string, path: string, options?: { signal?: AbortSignal }): AsyncIterable<Uint8Array<ArrayBuffer>>;
  /**
   * Extracts a tar archive into an existing directory. Never replaces a mount point. After a failure, some of
   * the files may exist.
   */
  write(
    id: string,
    path: string,
    options: { archive: AsyncIterable<Uint8Array>; signal?: AbortSignal },
  ): Promise<void>;
  /**
   * Yields the content of a regular file in one or more parts, following symbolic links. Throws `invalid` for
   * a path with `..`, and `not-found`. Throws `precondition` if the file is not regular, is shorter than its
   * reported size, or exceeds {@linkcode MAX_FILE_BYTES}.
   */
  get(id: string, path: string, options?: { signal?: AbortSignal }): AsyncIterable<FilePart>;
  /**
   * Creates or replaces a regular file in an existing directory, atomically and durably. A new file belongs
   * to the container's user and has the mode 644. A replaced file keeps its owner and permissions.
   *
   * Throws `invalid` for a path with `..`, `not-found`, `exhausted` if the file does not fit on the disk or
   * into memory, and `precondition` for a symbolic link, a mount point, a file that is not regular, or a
   * read-only file system.
   */
  put(id: string, path: string, upload: FileUpload): Promise<void>;
}

/**
 * Maximum size of a file that is downloaded or uploaded individually, in bytes. For a larger file, `/files`
 * responds with 413 or 409.
 */
export const MAX_FILE_BYTES = 1 << 30;

/** A part of a file's content. */
export interface FilePart {
  /** Size of the whole file. */
  sizeBytes: number;
  data: Uint8Array<ArrayBuffer>;
}

/** The new content of a file. The upload is discarded if `data` fails or ends before `sizeBytes`. */
export interface FileUpload {
  sizeBytes: number;
  data: AsyncIterable<Uint8Array>;
  signal?: AbortSignal;
}

/**
 * A shell script to run in a container's directory. `args` become $1, $2 and so on. `input` must not throw.
 * `signal` kills the script.
 */
export interface Script {
  script: string;
  args: readonly string[];
  /** Name of the directory entry that the script replaces. The entry must not be a mount point. */
  replaces: string;
  input: AsyncIterable<Uint8Array>;
  /** Size of the file that the script writes, in bytes. */
  sizeBytes: number;
  signal: AbortSignal;
}

/** The root directory of a container. Its methods throw a `PathError` for a path that they cannot resolve. */
export interface ContainerRoot extends Disposable {
  /** Returns the type of a file, following symbolic links. */
  stat(path: string): Promise<{ isDirectory: boolean; isFile: boolean }>;
  /**
   * Runs GNU tar with `args` in a directory, and yields its output. The entry `name` must exist in the
   * directory. With `isExact`, throws if tar had to pad a file with zeros; see {@linkcode checkTar}.
   */
  pack(
    directory: string,
    options: { args: readonly string[]; name: string; isExact?: boolean; signal?: AbortSignal },
  ): AsyncIterable<Uint8Array<ArrayBuffer>>;
  /** Passes an archive to GNU tar with `args` in a directory, and syncs the result. `umask` is in octal. */
  unpack(
    directory: string,
    options: {
      args: readonly string[];
      archive: AsyncIterable<Uint8Array>;
      umask: string;
      /**
       * Whether to prevent tar from setting setuid and setgid bits. In a virtual machine, the VMM's seccomp
       * filter already does this.
       */
      dropsSetId?: boolean;
      signal?: AbortSignal;
    },
  ): Promise<void>;
  /**
   * Runs a script in a directory, with the same privileges as tar and without any program of the image.
   * Returns the exit code and the error output.
   */
  run(directory: string, script: Script): Promise<{ code: number; errors: string }>;
}

/** Maximum length of tar's error output that is kept, in bytes. */
export const MAX_ERROR_BYTES = 4096;

/**
 * Throws an Error with the reason if a command that runs tar has failed. `program` is the path of tar. With
 * `isExact`, also throws `precondition` if tar has padded a file with zeros.
 */
export function checkTar(
  program: string,
  { code, errors }: { code: number; errors: string },
  { isExact = false } = {},
): void {
  if (isExact && /padding with zeros$/m.test(errors)) {
    throw new RuntimeError(
      "precondition",
      'it shrank while being read, or is a virtual file such as those in /proc; read it with "hypercore exec"',
    );
  }
  const lines = errors.split("\n").filter((line) => line !== "");
  // GNU tar exits with 1 if files changed while it read them, which is not a failure. Other programs in the
  // command can also exit with 1, so accept that code only if all messages start with tar's name.
  if (code === 0 || (code === 1 && lines.every((line) => line.startsWith(`${program}: `)))) return;
  const reason = lines[0]?.replace(`${program}: `, "") ?? `tar exited with code ${code}`;
  // tar reports only "File exists" if it could not remove the old entry, so the error lists the possible
  // reasons.
  const kept = /^(.*): Cannot open: File exists$/.exec(reason)?.[1];
  if (kept === undefined) throw new Error(reason);
  throw new RuntimeError(
    "precondition",
    `"${kept}" cannot be replaced, because it is a mount point, read-only, or a directory with files; ` +
      `to overwrite the content of a mounted file, run: hypercore exec -i WORKLOAD sh -c 'cat >PATH' <FILE`,
  );
}
