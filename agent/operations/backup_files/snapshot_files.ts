/**
 * Lists and reads a path of a restic snapshot, as streams. The errors thrown here contain only the reason,
 * without the failed action.
 *
 * restic's exit code is not enough to detect failures: `ls` succeeds for a missing path, and `dump` succeeds
 * for a directory that it could only partly read (tools/upstream-bugs/restic-dump-omits-unreadable-folders.sh).
 *
 * @module
 */
import { posix } from "node:path";
import type { BackupFile } from "../../../proto/gen/hypercore/v1/backup_files_pb.ts";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { snapshotArgument } from "../../storage/backups/repository.ts";
import type { ReadableSnapshot } from "../../storage/backups/restic.ts";
import { entryBytes, packEntries, type TarEntry, unpackEntries } from "../../../runtime/lib/tar_entries.ts";

/** Directory within a snapshot that contains the volume's files. */
const DATA = "/data";
/**
 * restic writes each line, header and small file separately. A pause after a small chunk lets its pipe fill, so that
 * the agent does not wake up for each write.
 */
const SMALL_CHUNK = { bytes: 8 << 10, pauseMs: 1 };
const ARCHIVED_TYPES = ["file", "dir", "symlink"];
/**
 * The setuid, setgid and sticky bits, each as a pair: the bit in Go's file modes (which restic prints), and
 * the bit in chmod(2).
 */
const SPECIAL_BITS = [[1 << 23, 0o4000], [1 << 22, 0o2000], [1 << 20, 0o1000]];

/** A file of any type in a snapshot; see the message `BackupFile`. */
export interface SnapshotFile {
  /** Absolute path in the snapshot. */
  path: string;
  type: BackupFile["type"];
  sizeBytes: number;
  mode: number;
  uid: number;
  gid: number;
  modifiedAtMs: number;
}

/** A file or directory to read from a snapshot. */
export interface Selection {
  snapshot: Pick<ReadableSnapshot, "id" | "read">;
  /** Absolute path in the volume. */
  path: string;
  signal: AbortSignal;
}

/**
 * Yields the entries of the selected directory, or the selected file itself. Throws `not-found`, and the
 * errors of the backup repository.
 */
export async function* listFiles(selection: Selection): AsyncGenerator<SnapshotFile> {
  const own = snapshotPath(selection);
  for await (const file of filesAt(selection, [])) {
    if (file.path !== own || file.type !== "dir") yield file;
  }
}

/**
 * Returns a tar archive of the selected file or directory, and the archive's approximate size. The top-level
 * entry is called `name`. Pipes and devices are left out.
 *
 * Throws like {@linkcode listFiles}, and `precondition` if the selected path cannot be archived, such as a
 * symbolic link. Reading the archive throws if it is incomplete.
 */
export async function openArchive(
  selection: Selection,
  name: string,
): Promise<{ isFolder: boolean; sizeBytes: number; archive: AsyncIterable<Uint8Array<ArrayBuffer>> }> {
  const contents = await survey(selection);
  return {
    isFolder: contents.top.type === "dir",
    sizeBytes: contents.sizeBytes,
    archive: packEntries(entriesOf(selection, { contents, name })),
  };
}

/** The files that a tar archive made from a backup is expected to contain. */
interface Contents {
  top: SnapshotFile;
  /** Number of files and directories in the archive, including the top one (`top`). */
  count: number;
  sizeBytes: number;
  /**
   * Paths of the pipes and devices directly in the archived directory `top`. They must be left out, because
   * restic dumps them as empty regular files.
   */
  omitted: ReadonlySet<string>;
}

async function survey(selection: Selection): Promise<Contents> {
  let top: SnapshotFile | undefined;
  let count = 0;
  let sizeBytes = 0;
  const omitted = new Set<string>();
  for await (const file of filesAt(selection, ["--recursive"])) {
    top ??= file;
    if (top.type !== "file" && top.type !== "dir") {
      const reason = top.type === "symlink"
        ? "it is a symbolic link; name its target, or the directory that contains it"
        : "it is a pipe or a device";
      throw new RuntimeError("precondition", reason);
    }
    if (file.path.includes("\ufffd")) {
      const name = posix.relative(DATA, file.path);
      throw new RuntimeError(
        "precondition",
        `the name "${name}" is not UTF-8; restore the whole volume instead`,
      );
    }
    sizeBytes += entryBytes(file.sizeBytes);
    if (ARCHIVED_TYPES.includes(file.type)) count++;
    else if (posix.dirname(file.path) === top.path) omitted.add(file.path);
  }
  return { top: top!, count, sizeBytes, omitted };
}

async function* entriesOf(
  selection: Selection,
  { contents: { top, count, omitted }, name }: { contents: Contents; name: string },
): AsyncGenerator<TarEntry> {
  // `restic dump` outputs the content of a file, or a tar archive of a directory's entries with their full
  // paths.
  const dump = outputOf(selection, ["dump"]);
  if (top.type === "file") return yield { ...top, path: name, type: "file", content: dump };
  yield { ...top, path: name, type: "directory", content: [] };
  let missing = count - 1;
  for await (const entry of unpackEntries(dump)) {
    const path = posix.resolve("/", entry.path);
    if (omitted.has(path) || !path.startsWith(`${top.path}/`)) continue;
    missing--;
    yield { ...entry, path: name + path.slice(top.path.length) };
  }
  if (missing !== 0) throw new RuntimeError("failed", `restic could not read ${missing} of its files`);
}

/** Yields the selected file or directory, followed by the entries that `restic ls` finds in it. */
async function* filesAt(selection: Selection, flags: readonly string[]): AsyncGenerator<SnapshotFile> {
  let hasSnapshot = false;
  let hasFile = false;
  for await (const line of linesOf(outputOf(selection, ["ls", "--json", ...flags]))) {
    const { path, type, size = 0, mode = 0, uid, gid, mtime } = JSON.parse(line);
    hasSnapshot = true;
    if (path === undefined) continue;
    hasFile = true;
    const bits = SPECIAL_BITS.reduce((sum, [go, unix]) => mode & go ? sum | unix : sum, mode & 0o777);
    yield { path, type, sizeBytes: size, mode: bits, uid, gid, modifiedAtMs: Date.parse(mtime) };
  }
  if (!hasSnapshot) throw new RuntimeError("not-found", "that backup is gone; choose another with --at");
  if (hasFile) return;
  const reason =
    'the backup has no such file or directory; "hypercore backup list" lists a directory, and --at selects an older backup';
  throw new RuntimeError("not-found", reason);
}

/**
 * Runs a restic command for the selected path, and yields its output. restic is paused while the reader is
 * busy, and is stopped when the reader stops.
 */
async function* outputOf(selection: Selection, command: readonly string[]): AsyncGenerator<Uint8Array> {
  const { snapshot, signal } = selection;
  const args = [...command, "--no-lock", snapshotArgument(snapshot.id), snapshotPath(selection)];
  const { readable, writable } = new TransformStream<Uint8Array, Uint8Array>();
  const writer = writable.getWriter();
  const left = new AbortController();
  using scope = new AbortScope([signal, left.signal]);
  const onStdout = async (chunk: Uint8Array): Promise<void> => {
    await writer.write(chunk);
    if (chunk.length < SMALL_CHUNK.bytes) await sleep(SMALL_CHUNK.pauseMs);
  };
  const ended = snapshot.read(args, { onStdout, signal: scope.signal })
    .then(() => writer.close()).catch((error) => writer.abort(error));
  try {
    yield* readable;
  } finally {
    left.abort();
    await ended;
  }
}

function snapshotPath({ path }: Selection): string {
  return posix.resolve(DATA + posix.resolve("/", path));
}

async function* linesOf(output: AsyncIterable<Uint8Array>): AsyncGenerator<string> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const chunk of output) {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split("\n");
    rest = lines.pop()!;
    yield* lines;
  }
}
