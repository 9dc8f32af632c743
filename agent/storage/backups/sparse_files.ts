/**
 * Restores sparse files without allocating space for their holes. A restic snapshot does not record holes.
 * But restic cuts each long run of zeros into blobs of its minimum size, which all have the same id, and
 * holes are recognized by that id. Nothing special is needed at backup time, so this works for backups made
 * by any release.
 *
 * @module
 */
import type { Command } from "../../../runtime/volumes/sandbox.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { snapshotArgument } from "./repository.ts";
import script from "./skip_zeros.pl" with { type: "text" };

/** Size of restic's smallest blob (`chunker.MinSize`), in bytes. */
const ZERO_BLOB_BYTES = 512 << 10;
/**
 * Minimum total size of a snapshot's files for which the estimate of the restored size subtracts blocks of
 * zeros, in bytes. For smaller snapshots, that is not worth the effort.
 */
const MIN_COUNTED_BYTES = 16 << 20;
/** Numbers of the system calls seccomp, prctl, fallocate and pwrite64. */
const SYSTEM_CALLS = Deno.build.arch === "aarch64" ? [277, 167, 47, 68] : [317, 157, 285, 18];

/** Runs a restic command that only reads a repository, and passes on its output. Throws if the command fails. */
export type ReadRepository = (
  args: readonly string[],
  onStdout: (chunk: Uint8Array) => void,
) => Promise<unknown>;

/**
 * Returns the disk space needed to restore a snapshot, in bytes: the length of its files minus their blobs of
 * zeros. Up to one blob at each end of a hole counts as data.
 */
export async function restoredSize(snapshot: string, read: ReadRepository): Promise<number> {
  const id = snapshotArgument(snapshot);
  let stats = "";
  await read(
    ["stats", "--no-lock", "--json", id],
    (chunk) => void (stats += new TextDecoder().decode(chunk)),
  );
  const lengthBytes: number = JSON.parse(stats).total_size;
  if (lengthBytes < MIN_COUNTED_BYTES) return lengthBytes;

  const find = ["find", "--no-lock", "--json", "--snapshot", id];
  const zeroBlob = sha256Hex(new Uint8Array(ZERO_BLOB_BYTES));
  const zeroBytesByPath = new Map<string, number>();
  await read(
    [...find, "--blob", zeroBlob],
    onMatches("object_type", ({ path }) => {
      zeroBytesByPath.set(path, (zeroBytesByPath.get(path) ?? 0) + ZERO_BLOB_BYTES);
    }),
  );
  if (zeroBytesByPath.size === 0) return lengthBytes;

  // Sum up the bytes of zeros in all files. restic's `find` lists a hard-linked file once per name, while its
  // `stats` counts it once, so divide each file's share by its number of links.
  let zeroBytes = 0;
  await read(
    [...find, "*"],
    onMatches("path", ({ path, links = 1 }) => {
      zeroBytes += (zeroBytesByPath.get(path) ?? 0) / links;
      zeroBytesByPath.delete(path);
    }),
  );
  return Math.max(0, Math.ceil(lengthBytes - zeroBytes));
}

/**
 * Returns a `restic restore` command, for an empty directory, that does not write blobs of zeros. `confine`
 * takes additional restic options and returns the sandboxed command. restic 0.14 has no `--sparse` and
 * preallocates each file, so there a seccomp filter skips those system calls.
 */
export async function sparseRestore(
  confine: (options: readonly string[]) => Promise<Command>,
  { hasSparseOption }: { hasSparseOption: boolean },
): Promise<Command> {
  if (hasSparseOption) return await confine(["--sparse"]);
  const { program, args } = await confine([]);
  const numbers = [...SYSTEM_CALLS, ZERO_BLOB_BYTES].map(String);
  return { program: "perl", args: ["-e", script, "--", ...numbers, program, ...args] };
}

/**
 * Parses the output of `restic find --json` incrementally, because it is a single line of any length. Each
 * match is a flat object that begins with `firstKey`.
 */
function onMatches(
  firstKey: string,
  onMatch: (match: { path: string; links?: number }) => void,
): (chunk: Uint8Array) => void {
  const start = `{"${firstKey}":`;
  const object = new RegExp(String.raw`\{"${firstKey}":(?:"(?:[^"\\]|\\.)*"|[^"}])*\}`, "g");
  const decoder = new TextDecoder();
  let rest = "";
  return (chunk) => {
    const text = rest + decoder.decode(chunk, { stream: true });
    let end = 0;
    for (const { 0: json, index } of text.matchAll(object)) {
      onMatch(JSON.parse(json));
      end = index + json.length;
    }
    const next = text.indexOf(start, end);
    rest = text.slice(next < 0 ? Math.max(end, text.length - start.length) : next);
  };
}
