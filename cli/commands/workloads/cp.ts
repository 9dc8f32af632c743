import { FileService } from "../../../proto/gen/hypercore/v1/files_pb.ts";
import { CHUNK_BYTES } from "../../../runtime/lib/chunks.ts";
import { ignoreMissing } from "../../../runtime/lib/files.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { expandNames } from "../../client/names.ts";
import { fileProblem } from "../../compose/local_files.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { extract, type ExtractOptions, pack } from "../../file_transfer/local_tar.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { writeArchive } from "../../output/archive.ts";
import { printable } from "../../output/mod.ts";
import { type CopyEndpoint, parsePlace } from "../../parse/place.ts";
import { resolveNames } from "../../current_project/mod.ts";

export interface CopyOptions extends ClientOptions {
  /** Whether to keep the owners and permissions of files. */
  archive?: true;
}

/** Parameters of a transfer by `hypercore cp`. */
export interface Copy {
  api: Api;
  io: Io;
  keepsOwners: boolean;
  signal: AbortSignal;
}

/**
 * Runs `hypercore cp SOURCE TARGET`. Copies files between a workload (`ID:/path`) and this machine. The local side is a path, or
 * `-` for a tar archive on standard input or output.
 */
export async function cp(source: string, target: string, options: CopyOptions, io: Io): Promise<number> {
  const [from, to] = [parsePlace(source), parsePlace(target)];
  if ((from === undefined) === (to === undefined)) {
    throw new UsageError("either the source or the target must be in a workload, such as web:/etc/hosts");
  }
  const place = (from ?? to)!;
  [place.id] = await resolveNames([place.id], { options, io });
  using interrupt = untilInterrupted(io);
  const { signal } = interrupt;
  const copy = { api: connectApi(options, io), io, keepsOwners: options.archive === true, signal };
  try {
    if (from !== undefined) await download(from, target, copy);
    else {
      const ids = await receiversOf(place.id, copy);
      if (source === "-" && ids.length > 1) {
        throw new LocalError(`standard input can go to one replica only, such as ${place.id}.1`);
      }
      for (const id of ids) await upload(source, { ...place, id }, copy);
    }
    if (source !== "-" && target !== "-") await printDone(`Copied ${source} to ${target}.`, io);
    return exitCode.ok;
  } catch (error) {
    if (signal.aborted) return exitCode.interrupted;
    const action = `Cannot copy "${printable(source)}" to "${printable(target)}"`;
    if (error instanceof LocalError) {
      throw new CommandError(`${action}: ${error.message}`, exitCode.failed, { cause: error });
    }
    throw apiError(action, copy.api, error);
  }
}

/** Returns the workloads to copy to. As in Compose, a service name means all its replicas. */
async function receiversOf(name: string, { api, signal }: Copy): Promise<string[]> {
  const { workloads = [] } = name.includes("/") ? await expandNames(api, [name], signal) : {};
  return workloads.length > 1 ? workloads.map(({ id }) => id) : [name];
}

/** Failure of a local file operation, in contrast to an error of the agent. */
export class LocalError extends Error {}

async function download(
  { id, path }: CopyEndpoint,
  target: string,
  { api, io, keepsOwners, signal }: Copy,
): Promise<void> {
  // Use a generator, so that the call to the agent begins only when the archive is first read.
  async function* archive() {
    yield* api.client(FileService).read({ id, path }, { signal, timeoutMs: 0 });
  }
  if (target === "-") return await writeArchive(archive(), io);
  const place = await local(localTarget(target));
  await withExtracted(archive(), { directory: place.directory, keepsOwners, signal }, async (draft) => {
    const name = lastPart(path);
    const isFile = name !== "." && !(await local(Deno.lstat(`${draft}/${name}`))).isDirectory;
    if (isFile && place.type === "nothing" && target.endsWith("/")) {
      throw new LocalError(`there is no directory "${target}"`);
    }
    await local(placeFiles(draft, name, place));
  });
}

/** Extracts an archive into a temporary directory in `directory`, lets `use` take files from there, and removes the rest. */
export async function withExtracted(
  archive: AsyncIterable<{ data: Uint8Array }>,
  { directory, ...options }: ExtractOptions & { directory: string },
  use: (draft: string) => Promise<void>,
): Promise<void> {
  const draft = await local(Deno.makeTempDir({ dir: directory, prefix: ".hypercore-cp-" }));
  try {
    await extract(archive, draft, options).finally(() =>
      Deno.uid() === 0 ? undefined : local(makeWritable(draft))
    );
    await use(draft);
  } finally {
    await Deno.remove(draft, { recursive: true }).catch(() => {}); // This fails harmlessly if the temporary directory itself was renamed to the target.
  }
}

async function upload(
  source: string,
  { id, path }: CopyEndpoint,
  { api, io, keepsOwners, signal }: Copy,
): Promise<void> {
  const write = (directory: string, archive: AsyncIterable<Uint8Array<ArrayBuffer>>) =>
    api.client(FileService).write(messages({ id, path: directory }, archive), { signal, timeoutMs: 0 });
  if (source === "-") {
    await write(path, io.stdin() as ReadableStream<Uint8Array<ArrayBuffer>>);
    return;
  }
  // A symbolic link is copied as a link, unless the path ends with a slash.
  const { isDirectory } = await local(source.endsWith("/") ? Deno.stat(source) : Deno.lstat(source));
  const { type } = await api.client(FileService).stat({ id, path }, { signal, timeoutMs: 0 });
  if (type === "file" && isDirectory) throw new LocalError("the target is a file");
  if (type === "" && !isDirectory && path.endsWith("/")) {
    throw new LocalError(`there is no directory "${path}"`);
  }
  const [, parent, last] = /^(.*\/)([^/]+)\/*$/s.exec(path) ?? ["", "/", "."];
  const [directory, name] = type === "directory" ? [path, lastPart(source)] : [parent, last];
  await write(directory, pack(source, { name, isDirectory, keepsOwners, signal }));
}

/** Yields the request messages of an upload: first the target, then the archive in chunks. */
export async function* messages(start: CopyEndpoint, archive: AsyncIterable<Uint8Array<ArrayBuffer>>) {
  yield { request: { case: "start" as const, value: start } };
  for await (const data of archive) {
    for (let at = 0; at < data.length; at += CHUNK_BYTES) {
      yield { request: { case: "data" as const, value: data.subarray(at, at + CHUNK_BYTES) } };
    }
  }
}

/**
 * Returns the last component of a path. For paths without a name, such as `/` and `..`, returns ".", which selects the directory's
 * content.
 */
export function lastPart(path: string): string {
  const name = path.split("/").filter((part) => part !== "").at(-1);
  return name === undefined || name === ".." ? "." : name;
}

/** Awaits an operation on local files. Throws an Error with only the reason. */
export async function local<T>(work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    throw new LocalError(fileProblem(error), { cause: error });
  }
}

/** Local target of copied files, by the rules of `docker cp`. */
interface LocalTarget {
  /**
   * The local path to copy to. If the given path is a symbolic link to a file, this is the path of that file.
   */
  path: string;
  /** Type of the existing file at `path`. */
  type: "directory" | "file" | "nothing";
  /**
   * Parent of the temporary directory for extracted files. On the target's file system, so that the files can be renamed into
   * place.
   */
  directory: string;
}

/**
 * Returns the target for files that are copied to a local path. Throws an Error if the parent directory does not exist, or if the
 * target is a special file: a copied file would replace a device such as `/dev/null`.
 */
export async function localTarget(given: string): Promise<LocalTarget> {
  const type = await typeOf(given);
  if (type === "directory") return { path: given, type, directory: given };
  const path = type === "file" ? await Deno.realPath(given) : given;
  const directory = /^(.*\/)?[^/]+\/*$/s.exec(path)?.[1] ?? ".";
  if (await typeOf(directory) !== "directory") throw new Error(`there is no directory "${directory}"`);
  return { path: path.replace(/\/+$/, ""), type, directory };
}

/**
 * Gives the current user write access to an extracted directory and its subdirectories. Only root can move or remove files in
 * read-only directories, such as `/usr/lib` of many images.
 */
export async function makeWritable(directory: string): Promise<void> {
  const mode = (await Deno.lstat(directory)).mode! & 0o777;
  if ((mode & 0o700) !== 0o700) await Deno.chmod(directory, mode | 0o700);
  for await (const { name, isDirectory } of Deno.readDir(directory)) {
    if (isDirectory) await makeWritable(`${directory}/${name}`);
  }
}

/**
 * Moves extracted files from the temporary directory `draft` to their target. `name` is the copied file or directory in `draft`, or
 * "." for all its content.
 *
 * Merges directories that already exist at the target, but does not follow symbolic links in them. Throws an Error with the reason.
 */
async function placeFiles(draft: string, name: string, { path, type }: LocalTarget): Promise<void> {
  const source = name === "." ? draft : `${draft}/${name}`;
  const { isDirectory } = await Deno.lstat(source);
  if (type === "directory") {
    return await (name === "." ? mergeAll(draft, path) : merge(source, `${path}/${name}`));
  }
  if (type === "file" && isDirectory) throw new Error(`"${path}" is a file`);
  await Deno.rename(source, path);
}

/** Moves a file or directory to `target`, and merges directories. Follows no link at or below `target`. */
export async function merge(source: string, target: string): Promise<void> {
  const { isDirectory } = await Deno.lstat(source);
  const present = await Deno.lstat(target).catch(ignoreMissing);
  if (present !== undefined && !present.isSymlink && present.isDirectory !== isDirectory) {
    throw new Error(`"${target}" is ${present.isDirectory ? "a directory" : "a file"}`);
  }
  if (present === undefined || !isDirectory) return await Deno.rename(source, target);
  if (present.isSymlink) throw new Error(`"${target}" is a symbolic link`);
  await mergeAll(source, target);
}

async function mergeAll(source: string, target: string): Promise<void> {
  for await (const { name } of Deno.readDir(source)) await merge(`${source}/${name}`, `${target}/${name}`);
}

async function typeOf(path: string): Promise<LocalTarget["type"]> {
  const found = await Deno.stat(path).catch(ignoreMissing);
  if (found === undefined) return "nothing";
  if (found.isDirectory) return "directory";
  if (found.isFile) return "file";
  throw new Error(`"${path}" is not a regular file`);
}
