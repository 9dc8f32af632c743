/** Lists and replaces files of a volume that is in use. All of it runs in the sandbox, so its symbolic links lead nowhere else. */

import type { FolderFile } from "../../proto/gen/hypercore/v1/folder_pb.ts";
import { FileHelper } from "./file_helper.ts";
import { isInPlace } from "./setuid_files.ts";

/** Directory in the volume for received files. There they are on the same mount, so putting them in place copies nothing. */
const STAGE = "./.hypercore-update";

/** Returns a script that runs `find` on those paths of the standard input that exist. */
const find = (actions: string) =>
  `xargs -0r sh -c 'for p; do if [ -e "$p" ] || [ -L "$p" ]; then printf "%s\\0" "$p"; fi; done' sh |
xargs -0r sh -c 'find "$@" -ignore_readdir_race -path ${STAGE} -prune -o ${actions}' sh`;
const LIST = find(String.raw`-type f,d,l -printf "%p\0%y\0%m\0%s\0%C@\0%T@\0%l\0"`);
const HASH = find("-type f -exec sha256sum --zero {} +");

/** Extracts the standard input. What exists keeps its owner, and a directory its mode, because services often set those. */
const receive = (tar: string) =>
  /* sh */ `rm -rf ${STAGE}; mkdir ${STAGE}; cd ${STAGE} || exit
${tar} --extract --same-owner --numeric-owner --ignore-zeros --file=-
find . ! -type l -exec sh -ec 'for p; do
  if [ -e "../$p" ]; then chown --reference="../$p" "$p"; fi
  if [ -d "../$p" ] && [ -d "$p" ]; then chmod --reference="../$p" "$p"; fi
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

/** Returns what exists at and below the paths in `dir`. The `content` of files is empty. */
export async function listFiles(
  dir: VolumeFolder,
  { paths, signal }: PathOptions,
): Promise<(Omit<FolderFile, "$typeName"> & { sizeBytes: number })[]> {
  const fields = await run(LIST, { dir, input: pathList(paths), signal });
  return Array.from({ length: fields.length / 7 }, (_, at) => {
    const [path, type, mode, size, changed, modified, content] = fields.slice(at * 7, at * 7 + 7);
    return {
      path: path.slice(2),
      type,
      mode: type === "f" ? parseInt(mode, 8) & 0o777 : 0,
      stamp: type === "d" ? "" : `${size} ${changed}`,
      sizeBytes: Number(size),
      modifiedMs: Math.floor(Number(modified) * 1000),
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
  // The first omits the setuid, setgid and sticky bits.
  const tar = isInPlace(dir.root) ? "umask 0; tar --no-same-permissions" : "tar --preserve-permissions";
  await run(receive(tar), { dir, input: archive, signal });
}

/** Deletes `paths`, and puts the received files in place. The caller syncs them. */
export async function applyReceived(dir: VolumeFolder, { paths, signal }: PathOptions): Promise<void> {
  await run(APPLY, { dir, input: pathList(paths.toSorted().reverse()), signal });
}

/** Sets the permissions of files. The caller syncs them. */
export async function changeModes(
  dir: VolumeFolder,
  { modes, signal }: { modes: readonly { path: string; mode: number }[]; signal: AbortSignal },
): Promise<void> {
  for (const [mode, files] of Map.groupBy(modes, ({ mode }) => mode & 0o777)) {
    await run(`xargs -0r chmod ${mode.toString(8)}`, {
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

export async function discardReceived(dir: VolumeFolder): Promise<void> {
  await run(`rm -rf ${STAGE}`, { dir, input: pathList([]), signal: new AbortController().signal });
}

/** Runs a shell script in `dir`, with `others` as its arguments. Returns the fields of its output, each of which ends with a zero byte. */
async function run(
  script: string,
  { dir, others = [], input, signal }: {
    dir: VolumeFolder;
    others?: string[];
    input: AsyncIterable<Uint8Array>;
    signal: AbortSignal;
  },
): Promise<string[]> {
  const args = [
    "-ec",
    `[ -e "$0" ] || mkdir -p "$0"; cd "$0"\n${script}`,
    `${dir.root}/${dir.subpath}`,
    ...others,
  ];
  await using shell = new FileHelper("sh", args, {
    writable: [dir.root, ...others],
    makesNoDevices: isInPlace(dir.root),
    signal,
  });
  const [failure, output] = await Promise.all([
    shell.feed(input),
    new Response(shell.output).text(),
    shell.end(),
  ]);
  if (failure !== undefined) throw failure;
  return output.split("\0").slice(0, -1);
}

/** The prefix keeps a path from being read as an option. */
async function* pathList(paths: readonly string[]): AsyncGenerator<Uint8Array> {
  yield new TextEncoder().encode(paths.map((path) => path === "." ? ".\0" : `./${path}\0`).join(""));
}
