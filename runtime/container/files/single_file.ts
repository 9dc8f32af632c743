/**
 * Reads and replaces one regular file of a container, as bytes instead of an archive. Needs no program from
 * the container's image.
 */

import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
// @ts-types="@types/tar-stream"
import { extract } from "tar-stream";
import { type FilePart, type FileUpload, MAX_FILE_BYTES } from "../../contract/file_access.ts";
import { AbortScope, untilAborted } from "../../lib/async.ts";
import { cannot, isDiskFull, RuntimeError } from "../../lib/errors.ts";
import type { ContainerRoot } from "./container_root.ts";

/** Maximum number of symbolic links that a read follows at the end of a path. */
const MAX_LINKS = 8;
/**
 * Time that the script of a failed upload gets to remove its temporary file before it is killed, in
 * milliseconds.
 */
const CLEAN_UP_MS = 30_000;

/**
 * Shell script that atomically replaces the file $1 with stdin, which must have $3 bytes. $2 is the name of
 * the temporary file, and $4 the owner if the file is new. The script works with the host's programs and with
 * BusyBox, and prints the reason for a failure as its last line.
 *
 * The mode for chmod is written with five digits, which makes chmod clear the setgid bit of a directory too.
 * That matters if a workload swaps the temporary file for a directory.
 */
const REPLACE = /* sh */ `file=./$1 draft=./$2 size=$3 owner=$4 mode=00644
refuse() { echo "$1" >&2; exit 1; }
[ ! -L "$file" ] || refuse "it is a symbolic link; name its target"
if [ -e "$file" ]; then
  [ -f "$file" ] || refuse "it is not a regular file"
  old=$(stat -c '%u:%g %a' "$file") || exit
  owner=\${old% *} mode=$(printf %05o $((0\${old#* } & 0777)))
fi
umask 077; set -C
cat >"$draft" && { [ "$(stat -c %s "$draft")" = "$size" ] || { echo "the upload is incomplete" >&2; false; }; } &&
  chown -h "$owner" "$draft" && chmod "$mode" "$draft" && sync "$draft" && mv -fT "$draft" "$file" && sync . && exit
[ ! -e "$draft" ] || rm -f "$draft"
exit 1`;

/** Throws `invalid` unless a path is absolute, ends with the name of a file, and has no `..`. */
export function checkFilePath(path: string): void {
  const parts = path.split("/");
  if (parts[0] === "" && !parts.includes("..") && !["", "."].includes(parts.at(-1)!)) return;
  const reason = 'the absolute path of a file in the workload is needed, without ".."';
  throw cannot(`use "${path.slice(0, 256)}"`, "invalid", reason);
}

/**
 * Reads one file from a container, following symbolic links. Implements `FileAccess.get`. Error messages
 * contain only the reason, without the path.
 */
export async function* getFile(
  root: ContainerRoot,
  { path, signal }: { path: string; signal?: AbortSignal },
): AsyncGenerator<FilePart> {
  for (let links = 0; links <= MAX_LINKS; links++) {
    const { parent, name } = split(path);
    const args = ["--create", "--file=-", "--no-recursion", "--no-unquote", `--add-file=./${name}`];
    const target = yield* onlyEntry(root.pack(parent, { args, name: name || ".", isExact: true, signal }));
    if (target === undefined) return;
    path = target.startsWith("/") ? target : `${parent}/${target}`;
  }
  throw new RuntimeError("precondition", `it leads through more than ${MAX_LINKS} symbolic links`);
}

/**
 * Yields the content of an archive's first entry, or returns the target if the entry is a symbolic link. The
 * last part is yielded only after the archive has ended without an error, because tar pads anything that it
 * cannot read with zeros.
 */
async function* onlyEntry(archive: AsyncIterable<Uint8Array>): AsyncGenerator<FilePart, string | undefined> {
  const tar = extract();
  const flow = pipeline(
    Readable.from(archive, { objectMode: false }),
    tar as unknown as NodeJS.WritableStream,
  );
  // The error can be ignored here, because the loops below throw it too.
  const ended = flow.catch(() => {});
  try {
    let last: FilePart | undefined;
    for await (const entry of tar) {
      const { type, size: sizeBytes = 0, linkname } = entry.header;
      if (type === "symlink") return linkname ?? "";
      if (type !== "file" || last !== undefined) throw notRegular();
      if (!(sizeBytes >= 0 && sizeBytes <= MAX_FILE_BYTES)) {
        throw new RuntimeError(
          "precondition",
          `it has more than ${MAX_FILE_BYTES} bytes; use "hypercore cp"`,
        );
      }
      last = { sizeBytes, data: new Uint8Array() };
      for await (const data of entry as unknown as AsyncIterable<Uint8Array<ArrayBuffer>>) {
        if (last.data.length > 0) yield last;
        last = { sizeBytes, data };
      }
    }
    await flow;
    // An empty archive means that the file is a socket, which tar skips.
    if (last === undefined) throw notRegular();
    yield last;
  } finally {
    tar.destroy();
    await ended;
  }
}

function notRegular(): RuntimeError {
  return new RuntimeError("precondition", "it is not a regular file");
}

/**
 * Writes one regular file into a container. `owner` is `UID:GID`. Error messages contain only the reason,
 * without the path. Implements `FileAccess.put`.
 */
export async function putFile(
  root: ContainerRoot,
  { path, owner, sizeBytes, data, signal }: FileUpload & { path: string; owner: string },
): Promise<void> {
  const { parent, name } = split(path);
  // On failure, close the script's input instead of killing it. The script then finds the upload incomplete,
  // and removes its temporary file.
  const failed = new AbortController();
  const overdue = new AbortController();
  using scope = new AbortScope([signal, failed.signal]);
  scope.signal.throwIfAborted();
  let timer: ReturnType<typeof setTimeout> | undefined;
  scope.signal.addEventListener("abort", () => timer = setTimeout(() => overdue.abort(), CLEAN_UP_MS));
  async function* input() {
    const chunks = data[Symbol.asyncIterator]();
    try {
      for (let left = sizeBytes; left > 0;) {
        const next = await untilAborted(chunks.next(), scope.signal);
        if (next.done || (left -= next.value.length) < 0) {
          throw new RuntimeError("invalid", `the upload does not have the announced ${sizeBytes} bytes`);
        }
        yield next.value;
      }
    } catch (error) {
      failed.abort(error);
    }
  }
  try {
    const args = [name, `.upload-${crypto.randomUUID()}`, String(sizeBytes), owner];
    const { code, errors } = await root.run(parent, {
      script: REPLACE,
      args,
      replaces: name,
      input: input(),
      sizeBytes,
      signal: overdue.signal,
    });
    if (code === 0) return;
    scope.signal.throwIfAborted();
    const reason = errors.trim().split("\n").at(-1)!.split(": ").at(-1) || `exit code ${code}`;
    throw new RuntimeError(isDiskFull(reason) ? "exhausted" : "precondition", reason);
  } finally {
    clearTimeout(timer);
  }
}

/** Splits an absolute path at its last slash. */
function split(path: string): { parent: string; name: string } {
  const at = path.lastIndexOf("/");
  return { parent: path.slice(0, at) || "/", name: path.slice(at + 1) };
}
