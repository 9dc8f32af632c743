/** Lists and replaces files of a volume that is in use. All of it runs in the sandbox, so its symbolic links lead nowhere else. */

import type { FolderFile } from "../../proto/gen/hypercore/v1/folder_pb.ts";
import { FileHelper } from "./file_helper.ts";
import { COPY_SETGID } from "./setuid_files.ts";
import { NO_GROUP } from "./set_id_guard.ts";

/** Directory in the volume for received files. There they are on the same mount, so putting them in place copies nothing. */
const STAGE = "./.hypercore-update";

const ENTER = /* sh */ `if [ -L "$0" ]; then echo "its folder is a symbolic link" >&2; exit 1; fi
[ -e "$0" ] || mkdir -p "$0"; cd "$0" || exit`;

/** Returns a script that runs `find` on those paths of the standard input that exist. */
const find = (actions: string, options = "") =>
  `xargs -0r sh -c 'for p; do if [ -e "$p" ] || [ -L "$p" ]; then printf "%s\\0" "$p"; fi; done' sh |
xargs -0r sh -c 'find "$@" ${options} -ignore_readdir_race -path ${STAGE} -prune -o ${actions}' sh`;
const LIST = String.raw`-type f,d,l -printf "%p\0%y\0%m\0%s\0%C@\0%l\0"`;
const HASH = find("-type f -exec sha256sum --zero {} +");

/** Extracts the standard input without setuid, setgid and sticky bits, since the volume may be in place by its end. */
const RECEIVE = /* sh */ `cd ${STAGE} || exit
umask 0; tar --extract --no-same-permissions --same-owner --numeric-owner --ignore-zeros --file=-`;

/**
 * What exists keeps its owner, and a directory its mode, because services often set those. With `/.`, no file that replaces a directory gets
 * that mode.
 */
const KEEP_ACCESS = /* sh */ `cd ${STAGE} || exit
find . -type d -gid ${NO_GROUP} -exec chgrp -h 0 {} +
find . ! -type l -exec sh -ec 'for p; do
  if [ -e "../$p" ]; then chown --reference="../$p" "$p"; fi
  if [ -d "../$p" ] && [ -d "$p" ]; then chmod --reference="../$p" "$p/."; fi
done' sh {} +`;

/** Deletes the files and empty directories of the standard input, and links the received files into place. */
const APPLY = /* sh */ String.raw`xargs -0r sh -c 'find "$@" -maxdepth 0 \( ! -type d -o -empty \) -delete' sh
cp --archive --link --remove-destination ${STAGE}/. .`;

/** A folder of a volume. It is created if it is missing, as by a mount. */
export interface VolumeFolder {
  /** Data directory of the volume, which no workload can replace. */
  root: string;
  /** Relative to `root`; empty for that itself. */
  subpath: string;
}

interface PathOptions {
  /** Relative to the folder. */
  paths: readonly string[];
  signal: AbortSignal;
}

/** Returns what exists at and, unless `isShallow`, below the paths in `dir`. The `content` of files is empty. */
export async function listFiles(
  dir: VolumeFolder,
  { paths, isShallow, signal }: PathOptions & { isShallow?: boolean },
): Promise<(Omit<FolderFile, "$typeName"> & { sizeBytes: number })[]> {
  const fields = await run(find(LIST, isShallow ? "-maxdepth 0" : ""), {
    dir,
    input: pathList(paths),
    signal,
  });
  return Array.from({ length: fields.length / 6 }, (_, at) => {
    const [path, type, mode, size, changed, content] = fields.slice(at * 6, at * 6 + 6);
    return {
      path: path.slice(2),
      type,
      mode: type === "f" ? parseInt(mode, 8) & 0o777 : 0,
      stamp: type === "d" ? "" : `${size} ${changed}`,
      sizeBytes: Number(size),
      content,
    };
  }).filter(({ path }) => path !== "");
}

/** Returns the SHA-256 of the files at and below the paths, in hexadecimal, by path. */
export async function hashFiles(
  dir: VolumeFolder,
  { paths, signal }: PathOptions,
): Promise<Map<string, string>> {
  const lines = await run(HASH, { dir, input: pathList(paths), signal });
  return new Map(lines.map((line) => [line.slice(line.indexOf("/") + 1), line.slice(0, 64)]));
}

/** Stores the files of a tar archive beside those of the volume. End with {@linkcode discardReceived}, also after a failure. */
export async function receiveFiles(
  dir: VolumeFolder,
  { archive, signal }: { archive: AsyncIterable<Uint8Array>; signal: AbortSignal },
): Promise<void> {
  await run(`rm -rf ${STAGE}; mkdir ${STAGE}`, { dir, signal });
  await run(RECEIVE, { dir, input: archive, dropsSetId: true, signal });
  await run(KEEP_ACCESS, { dir, signal });
}

/** Deletes `paths`, and puts the received files in place. The caller syncs them. */
export async function applyReceived(dir: VolumeFolder, { paths, signal }: PathOptions): Promise<void> {
  try {
    await run(APPLY, { dir, input: pathList(paths.toSorted().reverse()), dropsSetId: true, signal });
  } finally {
    await run(`cd ${STAGE}; set -- ..; ${COPY_SETGID}`, { dir, signal: new AbortController().signal });
  }
}

/** Sets the permissions of files. The caller syncs them. */
export async function changeModes(
  dir: VolumeFolder,
  { modes, signal }: { modes: readonly { path: string; mode: number }[]; signal: AbortSignal },
): Promise<void> {
  for (const [mode, files] of Map.groupBy(modes, ({ mode }) => mode & 0o777)) {
    // With fewer than five digits, chmod repeats the setgid bit of a directory that it has seen at the path.
    await run(`xargs -0r chmod ${mode.toString(8).padStart(5, "0")}`, {
      dir,
      input: pathList(files.map(({ path }) => path)),
      signal,
    });
  }
}

/** Copies files with their parent directories, owners and attributes to the new directory `target`. The caller syncs them. */
export async function copyFiles(
  dir: VolumeFolder,
  { paths, target, signal }: PathOptions & { target: string },
): Promise<void> {
  await Deno.mkdir(target, { mode: 0o755 });
  await run('xargs -0r cp --archive --parents --reflink=auto -t "$1"', {
    dir,
    others: [target],
    input: pathList(paths),
    signal,
  });
}

/** Returns a tar archive of exactly these paths; undefined if it is larger than `maxBytes`. */
export async function archiveFiles(
  dir: VolumeFolder,
  { paths, maxBytes, signal }: PathOptions & { maxBytes: number },
): Promise<Uint8Array | undefined> {
  const script = "tar --create --numeric-owner --no-recursion --hard-dereference --null --files-from=-";
  await using shell = startShell(script, { dir, signal });
  const fed = shell.feed(pathList(paths));
  const pieces: Uint8Array[] = [];
  let sizeBytes = 0;
  for await (const piece of shell.output) {
    if ((sizeBytes += piece.length) > maxBytes) return undefined;
    pieces.push(piece);
  }
  await Promise.all([fed, shell.end()]);
  return Buffer.concat(pieces);
}

/** Returns the folder in which {@linkcode receiveFiles} stores the files. */
export function receivedFolder({ root, subpath }: VolumeFolder): VolumeFolder {
  return { root, subpath: `${subpath}/${STAGE}` };
}

/** Deletes the received files at and below `paths`; all by default. */
export async function discardReceived(dir: VolumeFolder, paths?: readonly string[]): Promise<void> {
  const input = pathList(paths?.map((path) => `${STAGE}/${path}`) ?? [STAGE]);
  await run("xargs -0r rm -rf", { dir, input, signal: new AbortController().signal });
}

interface ShellOptions {
  dir: VolumeFolder;
  /** Further directories, which are the script's arguments. */
  others?: string[];
  dropsSetId?: boolean;
  signal: AbortSignal;
}

/** Runs a shell script in `dir`. Returns the fields of its output, each of which ends with a zero byte. */
async function run(
  script: string,
  { input = pathList([]), ...options }: ShellOptions & { input?: AsyncIterable<Uint8Array> },
): Promise<string[]> {
  await using shell = startShell(script, options);
  const [failure, output] = await Promise.all([
    shell.feed(input),
    new Response(shell.output).text(),
    shell.end(),
  ]);
  if (failure !== undefined) throw failure;
  return output.split("\0").slice(0, -1);
}

function startShell(script: string, { dir, others = [], dropsSetId, signal }: ShellOptions): FileHelper {
  const args = [
    "-ec",
    `${ENTER}\n${script}`,
    `${dir.root}/${dir.subpath}`,
    ...others,
  ];
  return new FileHelper("sh", args, {
    writable: [dir.root, ...others],
    makesNoDevices: true,
    dropsSetId,
    signal,
  });
}

/** The prefix keeps a path from being read as an option. */
async function* pathList(paths: readonly string[]): AsyncGenerator<Uint8Array> {
  yield new TextEncoder().encode(paths.map((path) => path === "." ? ".\0" : `./${path}\0`).join(""));
}
