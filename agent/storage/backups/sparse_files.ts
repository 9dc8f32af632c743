/**
 * Restores sparse files without the space for their holes. A snapshot does not record holes: restic cuts each long run of zeros into
 * blobs of its smallest size, which all have the same id. So this works for the backups of every release.
 *
 * @module
 */
import { createHash } from "node:crypto";
import type { Command } from "../../../runtime/volumes/sandbox.ts";
import { snapshotArgument } from "./repository.ts";
import script from "./skip_zeros.pl" with { type: "text" };

/** Size of restic's smallest blob (`chunker.MinSize`), bytes. */
const ZERO_BLOB_BYTES = 512 << 10;
/** Total length of a snapshot's files below which their zeros are not worth counting, bytes. */
const MIN_COUNTED_BYTES = 16 << 20;
/** Numbers of the system calls seccomp, prctl, fallocate and pwrite64. */
const SYSTEM_CALLS = Deno.build.arch === "aarch64" ? [277, 167, 47, 68] : [317, 157, 285, 18];

/** Runs a restic command that only reads a repository, and passes on its output. Throws if the command fails. */
export type ReadRepository = (
  args: readonly string[],
  onStdout: (chunk: Uint8Array) => void,
) => Promise<unknown>;

/**
 * Returns the disk space that the restore of a snapshot needs, bytes: the length of its files without their blobs of zeros. Up to a
 * blob's size at each end of a hole counts as data.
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
  const zeroBlob = createHash("sha256").update(new Uint8Array(ZERO_BLOB_BYTES)).digest("hex");
  const zeroBytesByPath = new Map<string, number>();
  await read(
    [...find, "--blob", zeroBlob],
    onMatches("object_type", ({ path }) => {
      zeroBytesByPath.set(path, (zeroBytesByPath.get(path) ?? 0) + ZERO_BLOB_BYTES);
    }),
  );
  if (zeroBytesByPath.size === 0) return lengthBytes;

  // `stats` counts a file with several names once, and `find` once for each name.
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
 * Returns the command for `restic restore` into an empty directory that writes no blobs of zeros. `confine` gets the further options of
 * restic, and returns its command. restic 0.14 has no `--sparse`, and allocates each file whole, so a filter skips those system calls.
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

/** Reads the output of `restic find --json`, which is one line of any length. Each match is a flat object that begins with `firstKey`. */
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
