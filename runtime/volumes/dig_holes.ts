import { FileHelper } from "./file_helper.ts";

/** Size of the smallest file that {@linkcode digHoles} examines, bytes. Each file costs several processes. */
export const MIN_SPARSE_BYTES = 1 << 20;

/**
 * Shell script that frees the blocks of zeros in the files $1…. That changes a file's time and drops its capabilities, so the empty
 * file $0 keeps them meanwhile. A file system without holes is no error.
 */
const DIG = `keep() { cp --attributes-only --preserve=timestamps,xattr -- "$@"; }
for file; do keep "$file" "$0" && { fallocate --dig-holes -- "$file"; keep "$0" "$file"; } && rm -- "$0" || exit; done`;

/** Turns the blocks of zeros in a directory's large files into holes. No other program may use the directory. */
export async function digHoles(path: string, signal = new AbortController().signal): Promise<void> {
  const large = ["-type", "f", "-size", `+${MIN_SPARSE_BYTES - 1}c`];
  const dig = ["-exec", "sh", "-c", DIG, `${path}/.${crypto.randomUUID()}`, "{}", "+"];
  await using find = new FileHelper("find", [path, "-ignore_readdir_race", ...large, ...dig], {
    writable: [path],
    signal,
  });
  await find.end();
}
