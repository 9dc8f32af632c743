import { RuntimeError } from "../lib/errors.ts";

/**
 * Access to the files of containers; one that has ended can only be read.
 * Paths are absolute paths in the container. A container cannot cause path traversal
 * to files of the host, not even by changing symbolic links concurrently.
 */
export interface FileAccess {
  /**
   * Returns the type of a copy's target, following symbolic links; undefined if it does not exist. Throws `precondition` for a special
   * file such as a device.
   */
  typeOf(id: string, path: string): Promise<"directory" | "file" | undefined>;
  /**
   * Yields a tar archive of a file or directory. The names of its entries begin with the last component of the path. If the path is
   * "/" or ends with "/.", they begin with ".". Symbolic links are archived as links, unless the path ends with "/".
   */
  read(id: string, path: string, options?: { signal?: AbortSignal }): AsyncIterable<Uint8Array<ArrayBuffer>>;
  /** Extracts a tar archive into an existing directory, but replaces no mount point. After a failure, some of the files may exist. */
  write(
    id: string,
    path: string,
    options: { archive: AsyncIterable<Uint8Array>; signal?: AbortSignal },
  ): Promise<void>;
  /**
   * Yields a regular file in at least one part, following symbolic links. Throws `invalid` for a path with `..`, `not-found`, and
   * `precondition` for another kind of file, one that is shorter than its size, or more than {@linkcode MAX_FILE_BYTES}.
   */
  get(id: string, path: string, options?: { signal?: AbortSignal }): AsyncIterable<FilePart>;
  /**
   * Creates or replaces a regular file in an existing directory, atomically and durably. A new file belongs to the container's user and
   * has the mode 644; a replaced one keeps its owner and permissions. Throws `invalid` for a path with `..`, `not-found`, `exhausted` if
   * the file does not fit on its disk or into the memory, and `precondition` for a symbolic link, a mount point, another kind of file, or a read-only file system.
   */
  put(id: string, path: string, upload: FileUpload): Promise<void>;
}

/** Maximum size of a file that is read or written as a single one, bytes. For a larger one, `/files` answers with 413 or 409. */
export const MAX_FILE_BYTES = 1 << 30;

/** A part of a file's content. */
export interface FilePart {
  /** Size of the whole file. */
  sizeBytes: number;
  data: Uint8Array<ArrayBuffer>;
}

/** The new content of a file. It is discarded if `data` fails or ends before `sizeBytes`. */
export interface FileUpload {
  sizeBytes: number;
  data: AsyncIterable<Uint8Array>;
  signal?: AbortSignal;
}

/** A shell script, with the arguments from $1 on. Its `input` must not throw. `signal` kills it. */
export interface Script {
  script: string;
  args: readonly string[];
  /** Name of the directory's entry that it replaces, which must not be a mount point. */
  replaces: string;
  input: AsyncIterable<Uint8Array>;
  /** How much it writes. */
  sizeBytes: number;
  signal: AbortSignal;
}

/** The root directory of a container. Its methods throw a `PathError` for a path that they cannot resolve. */
export interface ContainerRoot extends Disposable {
  /** Follows symbolic links. */
  stat(path: string): Promise<{ isDirectory: boolean; isFile: boolean }>;
  /** Yields the output of GNU tar with `args` in a directory, in which `name` must exist. For `isExact`, see {@linkcode checkTar}. */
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
      /** Whether tar must not be able to set setuid and setgid bits. The filter of a VMM sees to that by itself. */
      dropsSetId?: boolean;
      signal?: AbortSignal;
    },
  ): Promise<void>;
  /** Runs a script in a directory, with the privileges of tar and programs that are not the image's. Returns its error output. */
  run(directory: string, script: Script): Promise<{ code: number; errors: string }>;
}

/** Maximum length of the stored error output of tar, bytes. */
export const MAX_ERROR_BYTES = 4096;

/**
 * Throws an Error with the reason if a command has failed that runs tar by the path `program`. With `isExact`, it throws `precondition` if
 * tar has filled a file with zeros.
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
  // tar exits with 1 if files changed while it read them. The message prefix distinguishes this from a failure of another program
  // in the command.
  if (code === 0 || (code === 1 && lines.every((line) => line.startsWith(`${program}: `)))) return;
  const reason = lines[0]?.replace(`${program}: `, "") ?? `tar exited with code ${code}`;
  // tar does not say why it could not remove the old entry.
  const kept = /^(.*): Cannot open: File exists$/.exec(reason)?.[1];
  if (kept === undefined) throw new Error(reason);
  throw new RuntimeError(
    "precondition",
    `"${kept}" cannot be replaced, because it is a mount point, read-only, or a directory with files; ` +
      `to overwrite the content of a mounted file, run: hypercore exec -i WORKLOAD sh -c 'cat >PATH' <FILE`,
  );
}
