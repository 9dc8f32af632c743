import { RuntimeError } from "../../lib/errors.ts";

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
